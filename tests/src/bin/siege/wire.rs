//! A minimal component client that parses only the siege's own stanzas.

use std::mem;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use memchr::memmem;
use parking_lot::Mutex;
use socket2::{SockFilter, SockRef};
use switchyard_tests::authenticate;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::bounces::Class;

const CHUNK: usize = 64 * 1024;
/// In the text of the stream error for a hung component.
pub(crate) const HUNG: &str = "did not reply to pings";

/// The read half of a component. Parses as little XML as possible, to leave the CPU to the nodes.
#[derive(Debug)]
pub(crate) struct StanzaReader {
    reader: OwnedReadHalf,
    bytes: Vec<u8>,
    /// How many of `bytes` have been returned.
    consumed: usize,
    pub(crate) replies: Replies,
}

/// Replies to the node's pings, which the component has yet to write.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replies(Arc<Mutex<String>>);

/// The complete stanzas of one read.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) messages: Vec<Message>,
    pub(crate) iqs: Vec<String>,
    pub(crate) presences: Vec<String>,
}

/// A numbered message, or its bounce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) round: u64,
    pub(crate) flow: usize,
    pub(crate) number: usize,
    pub(crate) error: Option<Class>,
}

/// A loopback address that no other copy has. Nodes tell copies apart by it (contract B1, C2).
pub(crate) fn new_source() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let [_, x, y, z] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    Ipv4Addr::new(127, 1 + x % 254, y, z)
}

/// Listens on a free loopback port.
pub(crate) fn listen() -> Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    Ok(socket.listen(1024)?)
}

pub(crate) async fn dial(source: Ipv4Addr, address: SocketAddr) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((source, 0).into())?;
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects, and returns once the component is registered.
pub(crate) async fn connect(
    source: Ipv4Addr,
    address: SocketAddr,
    domain: &str,
) -> Result<(StanzaReader, OwnedWriteHalf)> {
    open(dial(source, address).await?, domain).await
}

pub(crate) async fn open(
    mut stream: TcpStream,
    domain: &str,
) -> Result<(StanzaReader, OwnedWriteHalf)> {
    let bytes = authenticate(&mut stream, domain).await?.rest;
    let (reader, writer) = stream.into_split();
    let reader = StanzaReader {
        reader,
        bytes,
        consumed: 0,
        replies: Replies::default(),
    };
    Ok((reader, writer))
}

/// Makes the socket drop all incoming packets, and reset the connection when it is closed.
pub(crate) fn drop_packets(socket: &TcpStream) -> Result<()> {
    const BPF_RET: u16 = 6;
    let socket = SockRef::from(socket);
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket.attach_filter(&[SockFilter::new(BPF_RET, 0, 0, 0)])?)
}

impl StanzaReader {
    /// The next stanzas, or `None` if the stream has closed cleanly.
    pub(crate) async fn read_batch(&mut self) -> Result<Option<Batch>> {
        loop {
            let before = self.consumed;
            let batch = self.whole_stanzas()?;
            if self.consumed > before {
                return Ok(Some(batch));
            }
            if memmem::find(&self.bytes[self.consumed..], b"</stream:stream>").is_some() {
                return Ok(None);
            }
            self.read().await?;
        }
    }

    /// Refuses further input, as a closed socket does. Returns the messages that TCP has accepted.
    pub(crate) async fn take_unread(&mut self) -> Vec<Message> {
        // This fails only if the connection has already ended.
        let _ = SockRef::from(self.reader.as_ref()).shutdown(std::net::Shutdown::Read);
        let mut unread = Vec::new();
        while let Ok(Some(batch)) = self.read_batch().await {
            unread.extend(batch.messages);
        }
        unread
    }

    /// What follows the last stanza, such as a stream error.
    pub(crate) fn rest(&self) -> String {
        String::from_utf8_lossy(&self.bytes[self.consumed..]).into_owned()
    }

    fn whole_stanzas(&mut self) -> Result<Batch> {
        let mut batch = Batch::default();
        while let rest = &self.bytes[self.consumed..]
            && let Some(length) = stanza_length(rest)
        {
            let stanza = str::from_utf8(&rest[..length])?.trim_start();
            self.consumed += length;
            match reply_to_ping(stanza) {
                Some(reply) => self.replies.0.lock().push_str(&reply),
                None => batch.push(stanza)?,
            }
        }
        Ok(batch)
    }

    async fn read(&mut self) -> Result<()> {
        self.bytes.drain(..mem::take(&mut self.consumed));
        self.bytes.reserve(CHUNK);
        if self.reader.read_buf(&mut self.bytes).await? == 0 {
            bail!("the connection ended before the stream did");
        }
        Ok(())
    }
}

impl Replies {
    pub(crate) fn take(&self) -> String {
        mem::take(&mut self.0.lock())
    }
}

impl Batch {
    pub(crate) fn push(&mut self, stanza: &str) -> Result<()> {
        if stanza.starts_with("<iq") {
            self.iqs.push(stanza.to_owned());
        } else if stanza.starts_with("<presence") {
            self.presences.push(stanza.to_owned());
        } else if !is_session_check(stanza) {
            let message = Message::read(stanza).with_context(|| format!("what is {stanza}"))?;
            self.messages.push(message);
        }
        Ok(())
    }
}

impl Message {
    fn read(message: &str) -> Option<Self> {
        let (tag, _) = message.split_once('>')?;
        let mut numbers = attribute(tag, "id")?.split('.');
        Some(Self {
            round: numbers.next()?.parse().ok()?,
            flow: numbers.next()?.parse().ok()?,
            number: numbers.next()?.parse().ok()?,
            error: (attribute(tag, "type") == Some("error")).then(|| Class::of(message)),
        })
    }
}

/// A client that is online ignores a session check (contract J3).
fn is_session_check(message: &str) -> bool {
    ["type", "id"].map(|name| attribute(message, name))
        == ["groupchat", "switchyard-rejoin"].map(Some)
}

/// The length of the stanza at the start of `bytes`, if it is complete.
fn stanza_length(bytes: &[u8]) -> Option<usize> {
    let end = match bytes.trim_ascii_start().get(..2)? {
        b"<m" => "</message>",
        b"<i" => "</iq>",
        b"<p" => "</presence>",
        _ => return None,
    };
    let tag = memchr::memchr(b'>', bytes)?;
    match bytes[tag - 1] {
        b'/' => Some(tag + 1),
        _ => Some(memmem::find(bytes, end.as_bytes())? + end.len()),
    }
}

pub(crate) fn reply_to_ping(stanza: &str) -> Option<String> {
    if !stanza.starts_with("<iq") || !stanza.contains("urn:xmpp:ping") {
        return None;
    }
    let [id, from, to] = ["id", "to", "from"].map(|it| attribute(stanza, it));
    Some(format!(
        "<iq type='result' id='{}' from='{}' to='{}'/>",
        id?, from?, to?
    ))
}

pub(crate) fn attribute<'a>(tag: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = tag.split_once(&format!(" {name}="))?;
    rest.get(1..)?.split(['\'', '"']).next()
}
