//! Opens connections: to the server of an uplink, and to the peer port of its holder.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::{DialError, HostDial, HostError, HostStream, Joining};
use switchyard_registry::{NodeId, Registry};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How long it may take until the server has accepted the connection.
const NEGOTIATION: Duration = Duration::from_secs(10);
/// The delay before another TCP connection is tried beside a pending one.
const STAGGER: Duration = Duration::from_secs(1);
/// The delay before each check of a peer port. It lets a link reconnect through a relay if a firewall rejects the
/// direct route.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The TLS settings for the next connection, replaced when certificates are renewed.
pub(super) type ClientTls = Arc<Mutex<Option<(Arc<ClientConfig>, ServerName<'static>)>>>;

pub(super) async fn server(
    address: String,
    joining: Joining,
    tls: ClientTls,
) -> Result<HostStream, HostError> {
    let deadline = Instant::now() + NEGOTIATION;
    let socket = timeout_at(deadline, connect(&address)).await;
    let socket = socket.map_err(|_| DialError::TimedOut)?;
    let socket = socket.map_err(|error| DialError::Lost(error.to_string()))?;
    let tls = tls.lock().clone();
    HostStream::connect(
        socket,
        HostDial {
            joining,
            tls,
            deadline,
        },
    )
    .await
}

/// TCP repeats an unanswered SYN at growing intervals, so a single attempt would notice a rebooted host late.
async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(TcpStream::connect(address));
        if let Ok(Some(outcome)) = timeout(STAGGER, attempts.next()).await {
            return outcome;
        }
    }
}

/// Waits until the peer port of `node` refuses a connection. A timeout proves nothing, so the lease decides then.
pub(super) async fn until_refused(registry: Registry, node: NodeId) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Some(node) = registry.routes().node(node)
            && let Ok(Err(error)) = timeout(CHECK_TIMEOUT, TcpStream::connect(&*node.address)).await
            && error.kind() == ErrorKind::ConnectionRefused
        {
            return;
        }
    }
}
