//! Simulated host names, and the faults of their name servers and addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::history::note;
use super::machine::Machine;
use super::world::network;

/// How long glibc waits for a name server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

static ZONE: Mutex<BTreeMap<String, Vec<IpAddr>>> = Mutex::new(BTreeMap::new());
static SERVERS: Mutex<NameServers> = Mutex::new(NameServers::Working);

/// The condition of the two name servers that all machines use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameServers {
    /// A lookup takes no time.
    Working,
    /// A lookup succeeds after 5 seconds.
    FirstSilent,
    /// A lookup fails after 20 seconds.
    AllSilent,
}

/// Replaces the addresses of `host`. Without any, the name is unknown.
pub fn set_addresses(host: &str, addresses: impl IntoIterator<Item = IpAddr>) {
    let addresses = addresses.into_iter().collect();
    ZONE.lock().insert(host.to_owned(), addresses);
}

/// Applies to the lookups that start from now on.
pub fn set_name_servers(servers: NameServers) {
    note(format_args!("name servers: {servers:?}"));
    *SERVERS.lock() = servers;
}

/// An address that drops all packets to these ports.
///
/// # Errors
///
/// When a process listens on one of them on all addresses.
pub fn dead_address(ports: impl IntoIterator<Item = u16>) -> io::Result<IpAddr> {
    let (machine, ip) = (Machine::named("dead").id(), Ipv4Addr::new(127, 0, 9, 9));
    for port in ports {
        network().listen(machine, 0, SocketAddr::from((ip, port)))?;
    }
    network().power_off(machine);
    Ok(ip.into())
}

pub(super) async fn resolve(host: String) -> io::Result<Vec<IpAddr>> {
    if host == "localhost" {
        return Ok(vec![Ipv4Addr::LOCALHOST.into()]);
    }
    let servers = *SERVERS.lock();
    match servers {
        NameServers::Working => {}
        NameServers::FirstSilent => sleep(SERVER_TIMEOUT).await,
        NameServers::AllSilent => {
            sleep(SERVER_TIMEOUT * 4).await;
            return Err(io::Error::other("Temporary failure in name resolution"));
        }
    }
    Ok(ZONE.lock().get(&host).cloned().unwrap_or_default())
}
