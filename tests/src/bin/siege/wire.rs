//! The siege's sockets, and the sorting of what its components read.

use std::mem;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use socket2::{SockFilter, SockRef};
use switchyard_tests::client::{AsyncReader, log_in, reason, response};
use switchyard_tests::{Element, SECRET};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::bounces::Class;

/// In the text of the stream error for a hung component.
pub(crate) const HUNG: &str = "did not reply to pings";

/// The read half of a component.
#[derive(Debug)]
pub(crate) struct StanzaReader {
    reader: AsyncReader<OwnedReadHalf>,
    /// The condition and text of the stream error, or else empty.
    pub(crate) error: String,
    pub(crate) replies: Replies,
}

/// Replies to the node's pings, which the component has yet to write.
#[derive(Debug, Clone, Default)]
pub(crate) struct Replies(Arc<Mutex<String>>);

/// The complete stanzas of one read.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) messages: Vec<Message>,
    pub(crate) iqs: Vec<Element>,
    pub(crate) presences: Vec<Element>,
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
    stream: TcpStream,
    domain: &str,
) -> Result<(StanzaReader, OwnedWriteHalf)> {
    let (reader, writer) = log_in(stream.into_split(), domain, SECRET).await?;
    let reader = StanzaReader {
        reader,
        error: String::new(),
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
        let first = match self.reader.next().await {
            Err(_) if self.reader.is_closed() => return Ok(None),
            first => first?,
        };
        let mut batch = Batch::default();
        for element in [first].into_iter().chain(self.reader.take_parsed()) {
            if element.name == "error" {
                self.error = reason(&element);
            } else if let Some(reply) = reply_to_ping(&element) {
                self.replies.0.lock().push_str(&reply);
            } else {
                batch.push(element)?;
            }
        }
        Ok(Some(batch))
    }

    /// Refuses further input, as a closed socket does. Returns the messages that TCP has accepted.
    pub(crate) async fn take_unread(&mut self) -> Vec<Message> {
        // This fails only if the connection has already ended.
        let _ = SockRef::from(self.reader.socket().as_ref()).shutdown(std::net::Shutdown::Read);
        let mut unread = Vec::new();
        while let Ok(Some(batch)) = self.read_batch().await {
            unread.extend(batch.messages);
        }
        unread
    }
}

impl Replies {
    pub(crate) fn take(&self) -> String {
        mem::take(&mut self.0.lock())
    }
}

impl Batch {
    pub(crate) fn push(&mut self, stanza: Element) -> Result<()> {
        if stanza.name == "iq" {
            self.iqs.push(stanza);
        } else if stanza.name == "presence" {
            self.presences.push(stanza);
        } else if !is_session_check(&stanza) {
            let message = Message::read(&stanza).with_context(|| format!("what is {stanza}"))?;
            self.messages.push(message);
        }
        Ok(())
    }
}

impl Message {
    fn read(message: &Element) -> Option<Self> {
        let mut numbers = message.attribute("id").split('.');
        Some(Self {
            round: numbers.next()?.parse().ok()?,
            flow: numbers.next()?.parse().ok()?,
            number: numbers.next()?.parse().ok()?,
            error: (message.attribute("type") == "error").then(|| Class::of(&message.to_string())),
        })
    }
}

/// A client that is online ignores a session check (contract J6).
fn is_session_check(message: &Element) -> bool {
    ["type", "id"].map(|name| message.attribute(name)) == ["groupchat", "switchyard-rejoin"]
}

fn reply_to_ping(stanza: &Element) -> Option<String> {
    let is_ping = stanza.name == "iq" && stanza.child("ping").is_some();
    is_ping.then(|| response(stanza, "result", ""))
}
