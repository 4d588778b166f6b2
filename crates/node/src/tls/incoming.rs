//! The accept loop of the peer and API ports.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::{BoxFuture, pending};
use switchyard_listener::system::{TcpListener, TcpStream};
use switchyard_listener::tls::{self, dns_names};
use switchyard_listener::{ConnectionLimiter, ConnectionPermit, LogLimit, accept_on};
use switchyard_registry::keepalive::Watchdog;
use switchyard_registry::{Caller, PeerStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;

use super::{GrpcConnection, LivePortTls, PortTls, explain_with, revocation};
use crate::process::watched;
use crate::task::spawn;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Established connections that may wait for the gRPC server.
const READY_QUEUE: usize = 16;

/// The limits on a port's concurrent connections. Above a limit, the source with the most
/// connections loses one: see [`ConnectionLimiter`].
#[derive(Debug, Clone)]
pub(crate) struct GrpcPortLimits {
    /// Connections on which a call has succeeded. Unauthenticated clients cannot use these up.
    pub(crate) authenticated: Arc<ConnectionLimiter>,
    /// All other connections.
    pub(crate) unauthenticated: usize,
}

/// The state that the accept loop shares with its handshake tasks.
#[derive(Clone)]
struct GrpcPort {
    /// Names the port in log lines.
    purpose: &'static str,
    /// How long a client may be silent.
    silence: Duration,
    tls: Option<LivePortTls>,
    unauthenticated: Arc<ConnectionLimiter>,
    authenticated: Arc<ConnectionLimiter>,
    ready: mpsc::Sender<io::Result<GrpcConnection>>,
    log: Arc<LogLimit>,
}

/// Accepts connections, and yields each after its TLS handshake, if any. Handshakes run
/// concurrently. The routes must be wrapped in [`welcome`](super::welcome). Dropping the stream
/// stops the loop.
///
/// Must be called within a tokio runtime.
pub(crate) fn incoming(
    listener: TcpListener,
    tls: Option<LivePortTls>,
    limits: GrpcPortLimits,
    silence: Duration,
    purpose: &'static str,
) -> impl Stream<Item = io::Result<GrpcConnection>> {
    let (ready, connections) = mpsc::channel(READY_QUEUE);
    let port = GrpcPort {
        purpose,
        silence,
        tls,
        unauthenticated: ConnectionLimiter::new(purpose, limits.unauthenticated),
        authenticated: limits.authenticated,
        ready,
        log: Arc::default(),
    };
    spawn(async move {
        let closed = port.ready.clone();
        tokio::select! {
            () = closed.closed() => {}
            () = port.accept(listener) => {}
        }
    });
    ReceiverStream::new(connections)
}

impl GrpcPort {
    async fn accept(&self, listener: TcpListener) {
        loop {
            let (stream, address) = accept_on(&listener, || ()).await;
            self.admit(stream, address).await;
        }
    }

    async fn admit(&self, stream: TcpStream, address: SocketAddr) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%address, %error, "Connection lost");
            return;
        }
        let permit = self.unauthenticated.admit(address.ip()).await;
        let stream = watched(stream, self.silence);
        let Some(tls) = &self.tls else {
            let caller = Caller {
                address: Some(address),
                names: None,
            };
            return self
                .enqueue(stream, Box::pin(pending()), caller, permit)
                .await;
        };
        // Mark the configuration as seen, so that the connection notices every later reload.
        let mut tls = tls.clone();
        let current = tls.borrow_and_update().clone();
        let port = self.clone();
        spawn(async move {
            let secured = tokio::select! {
                () = port.ready.closed() => return,
                () = permit.evicted() => return,
                secured = port.handshake(&current, stream, address) => secured,
            };
            if let Some((stream, caller)) = secured {
                let revoked = revocation(tls, stream.get_ref().1);
                port.enqueue(stream, revoked, caller, permit).await;
            }
        });
    }

    async fn handshake(
        &self,
        tls: &PortTls,
        stream: Watchdog<TcpStream>,
        address: SocketAddr,
    ) -> Option<(TlsStream<Watchdog<TcpStream>>, Caller)> {
        match timeout(
            HANDSHAKE_TIMEOUT,
            tls::accept(&tls.server, address.ip(), stream),
        )
        .await
        {
            Ok(Ok(stream)) => {
                let names = names(&stream);
                let caller = Caller {
                    address: Some(address),
                    names,
                };
                Some((stream, caller))
            }
            Ok(Err((error, _))) => {
                self.log_handshake_error(tls, address, &error);
                None
            }
            Err(_) => {
                self.warn(address, "the TLS handshake timed out");
                None
            }
        }
    }

    async fn enqueue(
        &self,
        stream: impl PeerStream + 'static,
        revoked: BoxFuture<'static, io::Error>,
        caller: Caller,
        permit: ConnectionPermit,
    ) {
        let authenticated = Arc::clone(&self.authenticated);
        let connection = GrpcConnection::new(stream, revoked, caller, permit, authenticated);
        // An error means that the server has ended.
        let _ = self.ready.send(Ok(connection)).await;
    }

    fn log_handshake_error(&self, tls: &PortTls, address: SocketAddr, error: &io::Error) {
        match error.kind() {
            // Probably a port check, which is not worth a warning.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                tracing::debug!(%address, %error, "Connection closed during the TLS handshake");
            }
            _ => self.warn(address, &explain_with(tls.trusts_secret, error)),
        }
    }

    fn warn(&self, address: SocketAddr, reason: &str) {
        let Some(suppressed) = self.log.admit() else {
            return;
        };
        let Self { purpose, .. } = self;
        tracing::warn!(
            event = "connection_refused",
            purpose,
            %address,
            reason,
            suppressed,
            "Connection refused"
        );
    }
}

/// Returns the DNS names in the client's verified certificate.
fn names(stream: &TlsStream<Watchdog<TcpStream>>) -> Option<Arc<[String]>> {
    let (_, session) = stream.get_ref();
    let own = session.peer_certificates()?.first()?;
    Some(dns_names(own).into())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::StreamExt;
    use switchyard_listener::tls::{CertificateChain, Identity, PrivateKey};
    use tokio::io::AsyncReadExt;
    use tokio::sync::watch;

    use super::*;
    use crate::tls::api_server;

    /// Idle clients are evicted well before the handshake timeout.
    #[tokio::test]
    async fn contract_g4_idle_handshakes_do_not_block_new_clients() {
        let own = rcgen::generate_simple_self_signed(["node1".to_owned()]).unwrap();
        let chain = CertificateChain::from_pem(own.cert.pem().as_bytes()).unwrap();
        let key = PrivateKey::from_pem(own.signing_key.serialize_pem().as_bytes(), None).unwrap();
        let port = api_server(Identity::new(chain, key).unwrap(), None).unwrap();
        let (_live, tls) = watch::channel(port);
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = GrpcPortLimits {
            authenticated: ConnectionLimiter::new("test", 2),
            unauthenticated: 3,
        };
        let _ready = incoming(listener, Some(tls), limits, HANDSHAKE_TIMEOUT, "test");
        let mut clients = Vec::new();
        for _ in 0..100 {
            clients.push(TcpStream::connect(address).await.unwrap());
        }
        let gone = async {
            for client in &mut clients[..98] {
                assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
            }
        };
        timeout(HANDSHAKE_TIMEOUT / 2, gone).await.unwrap();
    }

    #[tokio::test]
    async fn contract_g4_a_new_client_evicts_the_oldest_unauthenticated_one() {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = GrpcPortLimits {
            authenticated: ConnectionLimiter::new("test", 2),
            unauthenticated: 3,
        };
        let mut ready = pin!(incoming(listener, None, limits, HANDSHAKE_TIMEOUT, "test"));
        let mut clients = Vec::new();
        for _ in 0..100 {
            clients.push(TcpStream::connect(address).await.unwrap());
            // Read as the server would, until the connection is evicted.
            let mut connection = ready.next().await.unwrap().unwrap();
            tokio::spawn(async move { connection.read(&mut [0]).await });
        }
        for client in &mut clients[..98] {
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        }
    }
}
