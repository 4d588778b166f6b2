//! A blocking XEP-0114 client.

use std::io::{ErrorKind, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use super::HEADER;
use crate::os::{Instant, TcpStream, thread};
use crate::{Element, History, SECRET, StreamReader, TIMEOUT, eventually};

/// An XEP-0114 component on a raw socket. It sends exactly the bytes that it is given.
#[derive(Debug)]
pub struct Component {
    domain: String,
    sender: ComponentSender,
    receiver: ComponentReceiver,
}

/// The sending half of a [`Component`].
#[derive(Debug)]
pub struct ComponentSender {
    socket: TcpStream,
    /// Stanzas that the receiving half has read.
    received: Arc<AtomicU64>,
}

/// The receiving half of a [`Component`].
#[derive(Debug)]
pub struct ComponentReceiver {
    stream: StreamReader,
    received: Arc<AtomicU64>,
}

/// A stream whose headers are exchanged and whose handshake is still to come.
#[derive(Debug)]
pub struct Handshaking {
    component: Component,
    /// The server's stream header.
    pub header: Element,
}

// === impl Component ===

impl Component {
    /// Connects and authenticates. Returns once the component is registered.
    ///
    /// # Errors
    ///
    /// When any of it fails; the message of a stream error is part of the error.
    pub fn connect(address: SocketAddr, domain: &str) -> Result<Self> {
        Self::open(address, domain, "")?.authenticate(SECRET)
    }

    /// Connects as `<prefix>.HOST` of every served host (contract R4).
    ///
    /// # Errors
    ///
    /// As [`Self::connect`].
    pub fn connect_subdomain(address: SocketAddr, prefix: &str) -> Result<Self> {
        Self::open(address, prefix, " is_subdomain='true'")?.authenticate(SECRET)
    }

    /// Connects and exchanges stream headers. `attributes` are added to the header verbatim.
    ///
    /// # Errors
    ///
    /// When the connection fails or no header arrives.
    pub fn open(address: SocketAddr, domain: &str, attributes: &str) -> Result<Handshaking> {
        let socket = TcpStream::connect_timeout(&address, TIMEOUT)
            .with_context(|| format!("no component listener on {address}"))?;
        Self::open_on(socket, domain, attributes)
    }

    /// Like [`Self::connect`], from the loopback address 127.0.0.`host`.
    ///
    /// # Errors
    ///
    /// As [`Self::connect`].
    pub fn connect_from(host: u8, address: SocketAddr, domain: &str) -> Result<Self> {
        let socket = TcpStream::connect_from([127, 0, 0, host].into(), address, TIMEOUT)?;
        Self::open_on(socket, domain, "")?.authenticate(SECRET)
    }

    fn open_on(socket: TcpStream, domain: &str, attributes: &str) -> Result<Handshaking> {
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let stream = StreamReader::new(socket.try_clone()?);
        let received = Arc::default();
        let mut component = Self {
            domain: domain.to_owned(),
            sender: ComponentSender {
                socket,
                received: Arc::clone(&received),
            },
            receiver: ComponentReceiver { stream, received },
        };
        component.send(&format!("{HEADER} to='{domain}'{attributes}>"))?;
        let header = component.receiver.stream.header(TIMEOUT)?;
        Ok(Handshaking { component, header })
    }

    /// The domain that it asked for.
    #[must_use]
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Sends bytes, which need not be whole stanzas.
    ///
    /// # Errors
    ///
    /// When the connection is closed or the write times out.
    pub fn send(&mut self, xml: &str) -> Result<()> {
        self.sender.send(xml)
    }

    /// Sends a message from `x@OWN` to `to`, whose `id` is its body.
    ///
    /// # Errors
    ///
    /// When the connection is closed or the write times out.
    pub fn send_message(&mut self, to: &str, body: &str) -> Result<()> {
        let own = &self.domain;
        let message =
            format!("<message from='x@{own}' to='{to}' id='{body}'><body>{body}</body></message>");
        self.send(&message)
    }

    /// Finds a user of `sender` whose stanzas are routed to this instance (contract R2), even once
    /// the other instances are reachable.
    ///
    /// # Errors
    ///
    /// When there is none, or a connection fails.
    pub fn user_of(&mut self, sender: &mut Self) -> Result<String> {
        let own = self.domain.clone();
        let moment = Duration::from_millis(300);
        eventually("a user of this instance", TIMEOUT, || {
            for user in 0..64 {
                let from = format!("{user}@{}", sender.domain);
                sender.send(&format!("<message from='{from}' to='{own}'/>"))?;
            }
            let first = self.receive_within(moment)?.context("nobody's")?;
            while self.receive_within(moment)?.is_some() {}
            let user = first.attribute("from").to_owned();
            sender.send(&format!("<message from='{user}' to='{own}'/>"))?;
            let again = self.receive_within(moment)?;
            again.map(|_| user).context("only for a moment")
        })
    }

    /// The next stanza.
    ///
    /// # Errors
    ///
    /// When none comes for [`TIMEOUT`], or the stream has ended.
    pub fn receive(&mut self) -> Result<Element> {
        self.receiver.receive()
    }

    /// The next stanza, or `None` if none arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// When the stream has ended.
    pub fn receive_within(&mut self, timeout: Duration) -> Result<Option<Element>> {
        self.receiver.receive_within(timeout)
    }

    /// The next stanza, which has to be a message with that body and no error.
    ///
    /// # Errors
    ///
    /// When it is something else.
    pub fn receive_message(&mut self, body: &str) -> Result<Element> {
        let stanza = self.receive()?;
        let is_it = stanza.name == "message"
            && stanza.body() == body
            && stanza.attribute("type") != "error";
        ensure!(
            is_it,
            "not the message {body:?} but {}",
            String::from_utf8_lossy(&stanza.raw)
        );
        Ok(stanza)
    }

    /// The next stanza, which must be a bounce of stanza `id` with that condition and type
    /// (contract V6).
    ///
    /// # Errors
    ///
    /// When it is something else.
    pub fn receive_error(&mut self, id: &str, condition: &str, kind: &str) -> Result<Element> {
        let stanza = self.receive()?;
        let is_it =
            stanza.stanza_error() == Some((condition, kind)) && stanza.attribute("id") == id;
        let shown = String::from_utf8_lossy(&stanza.raw);
        ensure!(
            is_it,
            "not {condition} ({kind}) in answer to {id:?} but {shown}"
        );
        Ok(stanza)
    }

    /// Waits for a stream error with that condition, the closing tag and the end of the connection.
    /// Returns the error's text.
    ///
    /// # Errors
    ///
    /// When anything else comes.
    pub fn receive_stream_error(&mut self, condition: &str) -> Result<String> {
        self.receiver.receive_stream_error(condition)
    }

    /// Closes the stream cleanly, and waits for the server to close its own.
    ///
    /// # Errors
    ///
    /// When the server does not end its stream, or sends one more stanza.
    pub fn close(mut self) -> Result<()> {
        self.send("</stream:stream>")?;
        self.receiver.stream.end(TIMEOUT)
    }

    /// Closes the stream cleanly. Returns the stanzas that arrive before the server's closing tag.
    ///
    /// # Errors
    ///
    /// When the server does not end its stream.
    pub fn close_and_receive_rest(mut self) -> Result<Vec<Element>> {
        self.send("</stream:stream>")?;
        self.receiver.stream.rest(TIMEOUT)
    }

    /// The raw socket, for a test that ignores the input.
    #[must_use]
    pub fn into_socket(self) -> TcpStream {
        self.sender.socket
    }

    /// Two halves for two threads.
    #[must_use]
    pub fn split(self) -> (ComponentSender, ComponentReceiver) {
        (self.sender, self.receiver)
    }
}

// === impl Handshaking ===

impl Handshaking {
    /// Sends an element ahead of the handshake.
    ///
    /// # Errors
    ///
    /// When the connection is gone.
    pub fn preceded_by(mut self, xml: &str) -> Result<Self> {
        self.component.send(xml)?;
        Ok(self)
    }

    /// Sends the digest of `secret`, and returns once the component is registered.
    ///
    /// # Errors
    ///
    /// When the response is not `<handshake/>`.
    pub fn authenticate(self, secret: &str) -> Result<Component> {
        let mut component = self.send_digest(secret)?;
        let response = component.receive()?;
        ensure!(
            response.name == "handshake",
            "no handshake but {}",
            String::from_utf8_lossy(&response.raw)
        );
        Ok(component)
    }

    /// Sends the digest of `secret` and leaves the response to the caller.
    ///
    /// # Errors
    ///
    /// When the connection is gone.
    pub fn send_digest(mut self, secret: &str) -> Result<Component> {
        let handshake = crate::handshake(self.header.attribute("id"), secret);
        self.component.send(&handshake)?;
        Ok(self.component)
    }
}

// === impl ComponentSender ===

impl ComponentSender {
    /// See [`Component::send`].
    ///
    /// # Errors
    ///
    /// When the connection is closed or the write times out.
    pub fn send(&mut self, xml: &str) -> Result<()> {
        let mut rest = xml.as_bytes();
        while !rest.is_empty() {
            let received = self.received.load(Ordering::Relaxed);
            match self.socket.write(rest) {
                Ok(count) => rest = &rest[count..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // A node stops reading from a component that has a backlog of error replies. The
                // write timeout does not apply while the test works through that backlog.
                Err(error)
                    if error.kind() == ErrorKind::WouldBlock
                        && self.received.load(Ordering::Relaxed) > received => {}
                Err(error) => return Err(error).context("sending to the node"),
            }
        }
        Ok(())
    }

    /// Sends the numbered messages of `history` until `stop` is set, with at most `window` of them
    /// outstanding.
    ///
    /// # Errors
    ///
    /// As [`Self::send`].
    pub fn keep_sending(
        &mut self,
        (from, to): (&str, &str),
        history: &Mutex<History>,
        window: u64,
        stop: &AtomicBool,
    ) -> Result<()> {
        while !stop.load(Ordering::Relaxed) {
            if history.lock().outstanding() >= window {
                thread::sleep(Duration::from_millis(1));
                continue;
            }
            let number = history.lock().send();
            self.send(&format!(
                "<message from='{from}' to='{to}' id='{number}'><body/></message>"
            ))?;
        }
        Ok(())
    }

    /// Shuts the socket down in both directions, without closing the stream.
    pub fn abort(&self) {
        // It may be closed already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

// === impl ComponentReceiver ===

impl ComponentReceiver {
    /// See [`Component::receive`].
    ///
    /// # Errors
    ///
    /// When none comes for [`TIMEOUT`], or the stream has ended.
    pub fn receive(&mut self) -> Result<Element> {
        let stanza = self.receive_within(TIMEOUT)?;
        stanza.with_context(|| format!("no stanza within {TIMEOUT:?}"))
    }

    /// The next stanza, or `None` if none arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// When the stream has ended.
    pub fn receive_within(&mut self, timeout: Duration) -> Result<Option<Element>> {
        let stanza = self.stream.element(timeout)?;
        self.received
            .fetch_add(u64::from(stanza.is_some()), Ordering::Relaxed);
        Ok(stanza)
    }

    /// Passes stanzas to `take` until the stream is idle and `condition` holds. `timeout` counts
    /// from the latest stanza, because parsing a large backlog can take any time on a busy machine.
    ///
    /// # Errors
    ///
    /// When `take` fails, the stream ends, or `condition` still fails after `timeout` without a
    /// stanza.
    pub fn receive_until(
        &mut self,
        timeout: Duration,
        mut take: impl FnMut(Element) -> Result<()>,
        mut condition: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let mut latest = Instant::now();
        loop {
            while let Some(stanza) = self.receive_within(Duration::from_millis(200))? {
                take(stanza)?;
                latest = Instant::now();
            }
            let outcome = condition();
            if outcome.is_ok() || latest.elapsed() >= timeout {
                return outcome.with_context(|| format!("no stanza for {timeout:?}"));
            }
        }
    }

    /// See [`Component::receive_stream_error`].
    ///
    /// # Errors
    ///
    /// When anything else comes.
    pub fn receive_stream_error(&mut self, condition: &str) -> Result<String> {
        let element = self.receive()?;
        let shown = String::from_utf8_lossy(&element.raw).into_owned();
        ensure!(element.name == "error", "no stream error but {shown}");
        ensure!(
            element.child(condition).is_some(),
            "not {condition} but {shown}"
        );
        self.stream.end(TIMEOUT)?;
        Ok(element
            .child("text")
            .map_or_else(String::new, |text| text.text.clone()))
    }
}
