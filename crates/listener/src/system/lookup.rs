//! Host name lookups.

use std::io;
use std::net::SocketAddr;

use super::simulator::{Simulator, simulator};

/// The addresses of `host:port`. The host may be an IP address.
///
/// # Errors
///
/// When `address` is malformed, or the lookup fails.
pub async fn lookup_host(address: &str) -> io::Result<Vec<SocketAddr>> {
    match simulator() {
        None => Ok(tokio::net::lookup_host(address).await?.collect()),
        Some(simulator) => lookup_simulated(&*simulator, address),
    }
}

/// The errors have the same text as those of the standard library with glibc.
pub(super) fn lookup_simulated(
    simulator: &dyn Simulator,
    address: &str,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let invalid = |text| io::Error::new(io::ErrorKind::InvalidInput, text);
    let (host, port) = address
        .rsplit_once(':')
        .ok_or_else(|| invalid("invalid socket address"))?;
    let port = port.parse().map_err(|_| invalid("invalid port value"))?;
    let found = match host.parse() {
        Ok(ip) => vec![ip],
        Err(_) => simulator.resolve(host),
    };
    if found.is_empty() {
        return Err(io::Error::other(
            "failed to lookup address information: Name or service not known",
        ));
    }
    Ok(found.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
}
