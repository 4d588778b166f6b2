//! A minimal component client.

mod login;

use std::net::{SocketAddr, TcpStream as StdStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use self::login::authenticate;

/// A component on a raw socket, so that generating load costs little CPU.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) domain: String,
    /// The stream, after the handshake.
    pub(crate) stream: Stream,
    /// From `<handshake>` sent to `<handshake/>` received: the registration is committed.
    pub(crate) registered_in: Duration,
}

/// A component's transport.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    /// TLS over TCP. Kept open, not used.
    #[expect(dead_code, reason = "holds the connection")]
    Tls(Box<TlsStream<TcpStream>>),
}

/// The host name in the test certificate.
pub(crate) const HOST: &str = "localhost";

impl Client {
    /// Connects and authenticates with the fixture's password.
    pub(crate) async fn connect(address: SocketAddr, domain: String) -> Result<Self> {
        let mut stream = connect(address).await?;
        let registered_in = authenticate(&mut stream, &domain).await?;
        Ok(Self {
            domain,
            stream: Stream::Plain(stream),
            registered_in,
        })
    }

    /// Like [`Self::connect`], over TLS.
    pub(crate) async fn connect_tls(
        address: SocketAddr,
        domain: String,
        config: Arc<ClientConfig>,
    ) -> Result<Self> {
        let stream = connect(address).await?;
        let name = ServerName::try_from(HOST)?;
        let mut stream = TlsConnector::from(config).connect(name, stream).await?;
        let registered_in = authenticate(&mut stream, &domain).await?;
        Ok(Self {
            domain,
            stream: Stream::Tls(Box::new(stream)),
            registered_in,
        })
    }

    /// Converts to a blocking socket, for reader and writer threads.
    pub(crate) fn into_socket(self) -> Result<StdStream> {
        let Stream::Plain(stream) = self.stream else {
            anyhow::bail!("{} is connected through TLS", self.domain);
        };
        let socket = stream.into_std()?;
        socket.set_nonblocking(false)?;
        Ok(socket)
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
