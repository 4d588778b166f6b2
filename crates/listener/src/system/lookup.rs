//! Host name lookups, by the system's resolver. That follows `/etc/hosts`, `nsswitch.conf` and the
//! current `resolv.conf`.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;

use super::names::{NameCache, PendingLookup};
use super::simulator::{Simulator, simulator};

static NAMES: NameCache = NameCache::new();

/// How glibc, musl and macOS say that a name has no address. The standard library has no code for it.
const NO_SUCH_NAME: [&str; 4] = [
    "Name or service not known",
    "No address associated",
    "Name does not resolve",
    "nodename nor servname",
];

/// The addresses of `host:port`, or the previous ones while DNS is slow or fails. The host may be an
/// IP address. The first call for a name waits for the resolver, so it belongs outside timeouts.
///
/// # Errors
///
/// When no lookup has found an address yet. The kind is `NotFound` only if DNS says that there is none.
pub async fn lookup_host(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let simulator = simulator();
    let start = |lookup| match &simulator {
        None => start_real(lookup),
        Some(simulator) => drop(tokio::spawn(run_simulated(Arc::clone(simulator), lookup))),
    };
    names(simulator.as_ref()).resolve(address, start).await
}

/// The names of this process.
pub(super) fn names(simulator: Option<&Arc<dyn Simulator>>) -> &NameCache {
    simulator.map_or(&NAMES, |simulator| simulator.names())
}

/// Uses a thread of its own, because a runtime would wait for its blocking work before the process exits.
fn start_real(lookup: PendingLookup) {
    let lookup = Arc::new(lookup);
    let own = Arc::clone(&lookup);
    let run = move || finish(&own, own.name.to_socket_addrs().map(Vec::from_iter));
    if let Err(error) = thread::Builder::new().name("lookup".to_owned()).spawn(run) {
        finish(&lookup, Err(error));
    }
}

async fn run_simulated(simulator: Arc<dyn Simulator>, lookup: PendingLookup) {
    let found = async {
        let (host, port) = (lookup.name.rsplit_once(':')).ok_or(ErrorKind::InvalidInput)?;
        let port = port.parse().map_err(|_| ErrorKind::InvalidInput)?;
        let found = simulator.resolve(host).await?;
        Ok(found.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
    };
    finish(&lookup, found.await);
}

fn finish(lookup: &PendingLookup, found: io::Result<Vec<SocketAddr>>) {
    let host = lookup.name.rsplit_once(':').map_or("", |(host, _)| host);
    let is_unknown = |error: &io::Error| {
        let text = error.to_string();
        NO_SUCH_NAME.iter().any(|words| text.contains(words))
    };
    lookup.finish(match found {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        Err(error) if !is_unknown(&error) => Err(io::Error::other(format!(
            "DNS lookup of {host} failed: {error}"
        ))),
        _ => Err(io::Error::new(
            ErrorKind::NotFound,
            format!("DNS has no address for {host}"),
        )),
    });
}
