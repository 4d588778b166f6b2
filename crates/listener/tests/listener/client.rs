//! A component on a raw socket.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use sha1::{Digest, Sha1};
use switchyard_listener::Stanza;
use switchyard_listener::xml::{Framer, Limits, Outcome, StreamHeader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Instant, timeout};

/// A test that waits this long has failed.
const HANG: Duration = Duration::from_secs(60);

pub(crate) const SECRET: &str = "secret";

pub(crate) struct Client {
    reading: OwnedReadHalf,
    /// `None` after it was split off.
    writing: Option<OwnedWriteHalf>,
    framer: Framer,
    buffer: BytesMut,
    elements: Vec<Stanza>,
    since: Instant,
}

/// What a server sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    Element(String),
    /// `</stream:stream>`
    End,
    /// The server has closed its side.
    Eof,
}

pub(crate) fn header(to: &str) -> String {
    format!(
        "<stream:stream xmlns='jabber:component:accept' \
         xmlns:stream='http://etherx.jabber.org/streams' to='{to}'>"
    )
}

pub(crate) fn handshake(id: &str, secret: &str) -> String {
    let digest = hex::encode(Sha1::digest(format!("{id}{secret}")));
    format!("<handshake>{digest}</handshake>")
}

pub(crate) fn message(from: &str, to: &str, number: usize) -> String {
    format!("<message from='{from}' to='{to}' id='{number}'><body>Hello</body></message>")
}

/// The number that [`message`] put into a stanza, which a bounce keeps.
pub(crate) fn number(element: &str) -> usize {
    let (_, rest) = element.split_once(" id='").expect("a numbered stanza");
    let (number, _) = rest.split_once('\'').expect("an attribute has an end");
    number.parse().expect("a number")
}

impl Client {
    pub(crate) async fn dial(address: SocketAddr) -> Self {
        let limits = Limits {
            max_stanza_size: u32::MAX,
            ..Limits::default()
        };
        let (reading, writing) = TcpStream::connect(address).await.unwrap().into_split();
        Self {
            reading,
            writing: Some(writing),
            framer: Framer::new(limits),
            buffer: BytesMut::new(),
            elements: Vec::new(),
            since: Instant::now(),
        }
    }

    /// Exchanges headers.
    pub(crate) async fn open(address: SocketAddr, to: &str) -> (Self, StreamHeader) {
        let mut client = Self::dial(address).await;
        client.send(&header(to)).await;
        let header = client.header().await;
        (client, header)
    }

    /// Registers `domain`.
    pub(crate) async fn connect(address: SocketAddr, domain: &str) -> Self {
        let mut client = Self::attempt(address, domain, SECRET).await;
        assert_eq!(client.element().await, "<handshake/>");
        client
    }

    /// Sends the handshake for `domain`, without waiting for the response.
    pub(crate) async fn attempt(address: SocketAddr, domain: &str, secret: &str) -> Self {
        let (mut client, header) = Self::open(address, domain).await;
        client.send(&handshake(&header.id.unwrap(), secret)).await;
        client
    }

    pub(crate) async fn send(&mut self, text: impl AsRef<[u8]>) {
        let writing = self.writing.as_mut().expect("not split off");
        let sending = writing.write_all(text.as_ref());
        timeout(HANG, sending)
            .await
            .expect("the server reads")
            .unwrap();
    }

    pub(crate) async fn header(&mut self) -> StreamHeader {
        loop {
            if let Some(header) = self.framer.read_header(&self.buffer).unwrap() {
                self.buffer.advance(header.len);
                return header;
            }
            assert_ne!(self.read().await, 0, "a header is expected");
        }
    }

    /// Reads the stream features as text, because the framer rejects them.
    pub(crate) async fn features(&mut self) -> String {
        const END: &str = "</stream:features>";
        loop {
            let text = String::from_utf8_lossy(&self.buffer).into_owned();
            if let Some((features, _)) = text.split_once(END) {
                self.buffer.advance(features.len() + END.len());
                return features.to_owned();
            }
            assert_ne!(self.read().await, 0, "features are expected");
        }
    }

    pub(crate) async fn next(&mut self) -> Event {
        // The timeout covers the whole event, because keepalives would reset that of a read.
        let event = timeout(HANG, self.read_event());
        event.await.expect("the server answers")
    }

    async fn read_event(&mut self) -> Event {
        loop {
            self.elements.clear();
            let progress = self
                .framer
                .read_elements(&self.buffer, 1, &mut self.elements);
            let bytes = self.buffer.split_to(progress.consumed);
            if let Some(element) = self.elements.first() {
                let text = String::from_utf8(element.span.of(&bytes).to_vec()).unwrap();
                if !text.starts_with("<iq type='get' id='switchyard-ping-") {
                    return Event::Element(text);
                }
                self.reply_to_ping(&text).await;
                continue;
            }
            match progress.outcome {
                Outcome::More | Outcome::Limit => {}
                Outcome::End => return Event::End,
                Outcome::Error(error) => panic!("the server's stream is broken: {error}"),
            }
            if self.read().await == 0 {
                return Event::Eof;
            }
        }
    }

    /// A client whose write half is elsewhere ignores pings.
    async fn reply_to_ping(&mut self, ping: &str) {
        let id = ping.split('\'').nth(3).expect("an id");
        if let Some(writing) = &mut self.writing {
            let reply = format!("<iq type='result' id='{id}'/>");
            let _stream_may_have_ended = writing.write_all(reply.as_bytes()).await;
        }
    }

    pub(crate) async fn element(&mut self) -> String {
        match self.next().await {
            Event::Element(element) => element,
            other => panic!("expected an element, got {other:?}"),
        }
    }

    /// Expects the stream to end, in an error of `condition` if one is given.
    pub(crate) async fn end(&mut self, condition: Option<&str>) {
        if let Some(condition) = condition {
            let error = self.element().await;
            let start = format!("<stream:error><{condition} xmlns=");
            assert!(error.starts_with(&start), "{condition}: {error}");
            assert!(error.contains("<text "), "{error}");
        }
        assert_eq!(self.next().await, Event::End);
        assert_eq!(self.read().await, 0, "the server closes its side");
    }

    /// Reads once into the buffer.
    pub(crate) async fn read(&mut self) -> usize {
        self.buffer.reserve(16 * 1024);
        let reading = self.reading.read_buf(&mut self.buffer);
        timeout(HANG, reading)
            .await
            .expect("the server answers")
            .unwrap()
    }

    /// Reads once; the connection may be broken.
    pub(crate) async fn try_read(&mut self) -> std::io::Result<usize> {
        let reading = self.reading.read_buf(&mut self.buffer);
        timeout(HANG, reading).await.expect("the server answers")
    }

    /// Splits off the write half, so that both directions can be used at once.
    pub(crate) fn split(mut self) -> (Self, OwnedWriteHalf) {
        let writing = self.writing.take().expect("not split off");
        (self, writing)
    }

    /// Stops sending without an end tag.
    pub(crate) async fn stop_sending(&mut self) {
        self.writing
            .take()
            .expect("not split off")
            .shutdown()
            .await
            .unwrap();
    }

    /// Closes the socket as a process that exits does, without a shutdown.
    pub(crate) fn close(self) {
        self.writing.expect("not split off").forget();
    }

    /// Breaks the connection with a reset.
    pub(crate) fn reset(self) {
        self.reading.as_ref().set_zero_linger().unwrap();
    }

    /// The bytes that wait in the kernel's receive buffer.
    #[cfg(target_os = "linux")]
    pub(crate) fn pending_bytes(&self) -> usize {
        rustix::io::ioctl_fionread(self.reading.as_ref()).unwrap() as usize
    }

    /// Makes the kernel drop every packet for this socket, like a host that is powered off.
    #[cfg(target_os = "linux")]
    pub(crate) fn set_silent(&self, is_silent: bool) {
        /// The BPF instruction that returns its operand as the length to accept.
        const RETURN: u16 = 0x06;
        let accepted = if is_silent { 0 } else { u32::MAX };
        let filter = [socket2::SockFilter::new(RETURN, 0, 0, accepted)];
        let socket = socket2::SockRef::from(self.reading.as_ref());
        socket.attach_filter(&filter).unwrap();
    }

    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// The buffered input that is not parsed yet.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.buffer
    }
}
