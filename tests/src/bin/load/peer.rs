//! A mock remote server.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context, Result, ensure};
use memchr::memmem;
use parking_lot::Mutex;
use switchyard_listener::tls::provider;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::pair::{Arrivals, Counter};
use super::tls;

/// A minimal server for many domains. It requires TLS, accepts every dialback key, and counts the
/// stanzas that it receives.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// The number of authenticated streams.
    pub(crate) opened: Arc<AtomicUsize>,
    /// Where to report arrivals, by domain.
    waiting: Arc<Mutex<HashMap<String, Arrivals>>>,
}

/// An upper bound on the input before the first stanza.
const HEADER: usize = 8 * 1024;

impl Peer {
    /// Starts the server on its own thread, which runs until the program exits.
    pub(crate) fn start(address: SocketAddr) -> Result<Self> {
        let (cert, key) = tls::self_signed("*.peer.example")?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], PrivateKeyDer::Pkcs8(key))?;
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let (opened, waiting) = (Arc::default(), Arc::default());
        let peer = Self {
            address,
            opened: Arc::clone(&opened),
            waiting: Arc::clone(&waiting),
        };
        let runtime = Builder::new_current_thread().enable_all().build()?;
        thread::spawn(move || {
            runtime.block_on(async move {
                let listener = TcpListener::from_std(listener)?;
                loop {
                    let (socket, _) = listener.accept().await?;
                    let (acceptor, opened) = (acceptor.clone(), Arc::clone(&opened));
                    let waiting = Arc::clone(&waiting);
                    tokio::spawn(async move {
                        // A failure shows up as missing stanzas.
                        let _ended = serve(socket, acceptor, &opened, &waiting).await;
                    });
                }
                #[expect(unreachable_code, reason = "gives the block its type")]
                anyhow::Ok(())
            })
        });
        Ok(peer)
    }

    /// Reports stanzas for `domain` to `arrivals`.
    pub(crate) fn expect(&self, domain: String, arrivals: Arrivals) {
        self.waiting.lock().insert(domain, arrivals);
    }
}

async fn serve(
    mut socket: TcpStream,
    acceptor: TlsAcceptor,
    opened: &AtomicUsize,
    waiting: &Mutex<HashMap<String, Arrivals>>,
) -> Result<()> {
    socket.set_nodelay(true)?;
    let mut buffer = Vec::new();
    read_tag(&mut socket, &mut buffer, b"<stream:stream").await?;
    let starttls = "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'><required/></starttls>";
    socket.write_all(header(starttls).as_bytes()).await?;
    read_tag(&mut socket, &mut buffer, b"<starttls").await?;
    socket
        .write_all(b"<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>")
        .await?;
    let mut stream = acceptor.accept(socket).await?;
    buffer.clear();
    read_tag(&mut stream, &mut buffer, b"<stream:stream").await?;
    let dialback = "<dialback xmlns='urn:xmpp:features:dialback'><errors/></dialback>";
    stream.write_all(header(dialback).as_bytes()).await?;
    stream.flush().await?;
    let asked = read_tag(&mut stream, &mut buffer, b"<db:result").await?;
    let [from, to] = ["from", "to"].map(|name| attribute(&asked, name));
    let (from, to) = (from.context("no from")?, to.context("no to")?);
    let accepted = format!("<db:result from='{to}' to='{from}' type='valid'/>");
    stream.write_all(accepted.as_bytes()).await?;
    stream.flush().await?;
    opened.fetch_add(1, Ordering::Relaxed);
    let arrivals = waiting.lock().get(&to).cloned();
    let Some(arrivals) = arrivals else {
        // Just keep the stream open.
        while stream.read(&mut [0; 64]).await? > 0 {}
        return Ok(());
    };
    let mut counter = Counter::default();
    loop {
        let kept = counter.kept;
        let read = stream.read(&mut counter.buffer[kept..]).await?;
        ensure!(read > 0, "the stream has ended");
        arrivals.note(counter.count(read));
    }
}

fn header(features: &str) -> String {
    format!(
        "<?xml version='1.0'?><stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' \
         xmlns:stream='http://etherx.jabber.org/streams' from='peer.example' id='peer' version='1.0'>\
         <stream:features>{features}</stream:features>"
    )
}

/// Reads the next tag that begins with `start`, and discards what precedes it.
async fn read_tag(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    buffer: &mut Vec<u8>,
    start: &[u8],
) -> Result<String> {
    loop {
        if let Some(from) = memmem::find(buffer, start)
            && let Some(length) = memchr::memchr(b'>', &buffer[from..])
        {
            let tag = String::from_utf8_lossy(&buffer[from..=from + length]).into_owned();
            buffer.drain(..=from + length);
            return Ok(tag);
        }
        ensure!(buffer.len() < HEADER, "too much before a stanza");
        ensure!(stream.read_buf(buffer).await? > 0, "the stream has ended");
    }
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    let value = tag.split_once(&format!(" {name}="))?.1;
    let quote = value.chars().next()?;
    Some(value.get(1..)?.split(quote).next()?.to_owned())
}
