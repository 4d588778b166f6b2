//! The client side of TLS between nodes.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures::future::BoxFuture;
use switchyard_listener::LogLimit;
use switchyard_registry::{Dialer, PeerAddress, PeerStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::{Interruptible, LivePortTls, PeerTls, explain_with, revocation};
use crate::process::PlainPeerDialer;
use crate::timers::PEER_CONNECT_TIMEOUT;

/// Connects to peers over TLS, and verifies that each is the expected node.
#[derive(Clone)]
pub(crate) struct TlsDialer {
    tls: watch::Receiver<PeerTls>,
    /// The port's view of the same configuration, used to close connections after a revocation.
    port: LivePortTls,
    log: Arc<LogLimit>,
}

impl TlsDialer {
    /// Each connection uses the value of `tls` that is current when it is opened.
    pub(crate) fn new(tls: watch::Receiver<PeerTls>, port: LivePortTls) -> Self {
        Self {
            tls,
            port,
            log: Arc::default(),
        }
    }

    fn warn(&self, peer: &PeerAddress, reason: &str) {
        if let Some(suppressed) = self.log.admit() {
            let PeerAddress { address, name } = peer;
            let expected = name.as_deref();
            tracing::warn!(
                event = "peer_tls_failed",
                %address, expected, reason, suppressed,
                "TLS handshake with a peer failed"
            );
        }
    }
}

impl fmt::Debug for TlsDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsDialer")
    }
}

impl Dialer for TlsDialer {
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        PlainPeerDialer.resolve(address)
    }

    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let (dialer, peer) = (self.clone(), peer.clone());
        Box::pin(async move {
            let stream = PlainPeerDialer.dial(&peer).await?;
            timeout(PEER_CONNECT_TIMEOUT, dialer.speak(stream, &peer)).await?
        })
    }

    fn speak(
        &self,
        stream: Box<dyn PeerStream>,
        peer: &PeerAddress,
    ) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let (dialer, peer) = (self.clone(), peer.clone());
        Box::pin(async move {
            let mut port = dialer.port.clone();
            port.mark_unchanged();
            let client = dialer.tls.borrow().client(peer.name.as_deref());
            let client = Arc::new(client.map_err(io::Error::other)?);
            // A placeholder: the verifier checks the node's name, not its host.
            let host = ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            let connecting = TlsConnector::from(client).connect(host, stream);
            match connecting.await {
                Ok(stream) => {
                    let revoked = revocation(port, stream.get_ref().1);
                    let stream = Interruptible::dialled(stream, revoked);
                    Ok(Box::new(stream) as Box<dyn PeerStream>)
                }
                Err(error) => {
                    let reason = explain_with(port.borrow().trusts_secret, &error);
                    dialer.warn(&peer, &reason);
                    Err(io::Error::new(error.kind(), reason))
                }
            }
        })
    }

    fn proves_names(&self) -> bool {
        true
    }

    fn uses_cluster_secret(&self) -> bool {
        self.port.borrow().trusts_secret
    }

    fn own_names(&self) -> Arc<[String]> {
        Arc::clone(self.tls.borrow().names())
    }
}
