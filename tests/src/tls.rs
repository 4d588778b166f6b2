//! TLS for fixtures that speak plain text, and a probe for the certificate of a port.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use switchyard_listener::tls::{
    CertificateChain, CertificatePolicy, CipherSuites, DialTls, Identity, PrivateKey, ServerTls,
    TlsVersion,
};
use tokio::io::copy_bidirectional;
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ClientConnection;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use crate::TIMEOUT;
use crate::os::TcpStream;

/// Accepts direct TLS on loopback and forwards the plain text to another port.
#[derive(Debug)]
pub struct TlsProxy {
    /// Where it listens.
    pub address: SocketAddr,
    clients: Arc<Mutex<Vec<CertificateDer<'static>>>>,
    _runtime: Runtime,
}

impl TlsProxy {
    /// Serves the certificate and key in `file`, in front of `backend`.
    ///
    /// # Errors
    ///
    /// When the file is unusable, or no port is free.
    pub fn start(file: &Path, backend: SocketAddr) -> Result<Self> {
        let pem = fs::read(file)?;
        let tls = ServerTls {
            identity: Identity::new(
                CertificateChain::from_pem(&pem)?,
                PrivateKey::from_pem(&pem, None)?,
            )?,
            clients: None,
            versions: TlsVersion::ALL.to_vec(),
            ciphers: CipherSuites::default(),
            session_tickets: false,
            keep_secrets: false,
        };
        let acceptor = TlsAcceptor::from(tls.build_for_servers()?);
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_io()
            .build()?;
        let listener = runtime.block_on(tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;
        let clients = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&clients);
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (accepting, seen) = (acceptor.accept(socket), Arc::clone(&seen));
                tokio::spawn(async move {
                    let mut client = accepting.await?;
                    let chain = client.get_ref().1.peer_certificates().unwrap_or_default();
                    seen.lock().extend(chain.first().cloned());
                    let mut server = tokio::net::TcpStream::connect(backend).await?;
                    copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        Ok(Self {
            address,
            clients,
            _runtime: runtime,
        })
    }

    /// The certificates that clients have presented, one for each connection.
    #[must_use]
    pub fn clients(&self) -> Vec<CertificateDer<'static>> {
        self.clients.lock().clone()
    }
}

/// The first certificate in `file`.
///
/// # Errors
///
/// When there is none.
pub fn certificate(file: &Path) -> Result<CertificateDer<'static>> {
    Ok(CertificateDer::from_pem_file(file)?)
}

/// Checks that the direct TLS port at `address`, asked for `name`, presents `expected`.
///
/// # Errors
///
/// When it does not.
pub fn presents(address: SocketAddr, name: &str, expected: &CertificateDer<'_>) -> Result<()> {
    let tls = DialTls {
        wanted: CertificatePolicy::Any,
        versions: TlsVersion::ALL.to_vec(),
        ciphers: CipherSuites::default(),
    };
    let mut session = ClientConnection::new(
        Arc::new(tls.client(name, None)?),
        name.to_owned().try_into()?,
    )?;
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    // A port that requires a client certificate refuses only after it has presented its own.
    let outcome = session.complete_io(&mut socket);
    let chain = session
        .peer_certificates()
        .with_context(|| format!("{outcome:?}"))?;
    ensure!(
        chain.first() == Some(expected),
        "{address} presents another certificate for {name}"
    );
    Ok(())
}
