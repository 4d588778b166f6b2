//! Mock remote servers with configurable behaviour, for inbound and outbound federation streams.

use std::io::{Write, copy, sink};
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::os::mpsc::{Receiver, Sender, channel};
use crate::os::{TcpListener, TcpStream, thread};
use crate::{Element, StreamReader, TIMEOUT};

/// A mock remote server without TLS. It records the stanzas that it receives, and verifies its own
/// dialback keys.
#[derive(Debug)]
pub struct RemoteServer {
    domain: String,
    address: SocketAddr,
    behaviour: RemoteBehaviour,
    received: Receiver<Element>,
}

/// How the server treats inbound connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteBehaviour {
    /// It follows the protocol.
    Normal,
    /// It accepts connections and reads nothing.
    NeverReads,
    /// It follows the protocol, and passes the dialback keys that it receives to the test.
    ReportsKeys,
    /// It takes 11 s to verify a dialback key, as ejabberd does when one address of the sender is
    /// down.
    SlowToVerify,
    /// It rejects every dialback key.
    RejectsKeys,
    /// It accepts the dialback key, and then reads no stanza.
    Hung,
    /// It closes each stream as soon as that is authenticated.
    ClosesAtOnce,
    /// It closes its stream after one stanza, and the connection once the other side has closed.
    ClosesAfterStanza,
    /// It acknowledges the first [`ACKNOWLEDGED`] stanzas of a stream (XEP-0198), and closes the
    /// connection when it has got twice as many.
    PartialAcks,
}

/// Stanzas that a [`RemoteBehaviour::PartialAcks`] server acknowledges.
pub const ACKNOWLEDGED: usize = 5;

/// A stream from such a server to a node.
#[derive(Debug)]
pub struct RemoteStream {
    socket: TcpStream,
    reader: StreamReader,
    own: String,
    to: String,
    /// The stream id that the node assigned.
    pub id: String,
}

impl RemoteServer {
    /// Starts the server of `domain`, which runs until the program exits.
    ///
    /// # Errors
    ///
    /// When no port is free.
    pub fn start(domain: &str, behaviour: RemoteBehaviour) -> Result<Self> {
        Self::listen(domain, behaviour, (Ipv4Addr::LOCALHOST, 0).into())
    }

    /// Like [`Self::start`], on a given address.
    ///
    /// # Errors
    ///
    /// When the address is in use.
    pub fn listen(domain: &str, behaviour: RemoteBehaviour, address: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address)?;
        let address = listener.local_addr()?;
        let (sender, received) = channel();
        let own = domain.to_owned();
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let (own, sender) = (own.clone(), sender.clone());
                thread::spawn(move || serve(socket, &own, behaviour, &sender));
            }
        });
        Ok(Self {
            domain: domain.to_owned(),
            address,
            behaviour,
            received,
        })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The line of `s2s.outgoing.address` that leads to it.
    #[must_use]
    pub fn line(&self) -> String {
        format!(
            "{{host = \"{}\", ip_address = \"{}\", port = {}}}",
            self.domain,
            self.address.ip(),
            self.address.port()
        )
    }

    /// The next stanza that it was sent.
    ///
    /// # Errors
    ///
    /// When none comes in time.
    pub fn receive(&self) -> Result<Element> {
        let received = self.received.recv_timeout(TIMEOUT);
        received.with_context(|| format!("nothing for {} ({:?})", self.domain, self.behaviour))
    }

    /// The next stanza, if it arrives within `timeout`.
    #[must_use]
    pub fn receive_within(&self, timeout: Duration) -> Option<Element> {
        self.received.recv_timeout(timeout).ok()
    }

    /// Opens an unauthenticated stream to a node.
    ///
    /// # Errors
    ///
    /// When the node does not respond.
    pub fn connect(&self, node: SocketAddr, to: &str) -> Result<RemoteStream> {
        RemoteStream::open(node, &self.domain, to)
    }
}

impl RemoteStream {
    /// Opens a stream from the domain `own`, which needs no server.
    ///
    /// # Errors
    ///
    /// When the node does not respond.
    pub fn open(node: SocketAddr, own: &str, to: &str) -> Result<Self> {
        let mut socket = TcpStream::connect(node)?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        socket.write_all(header(own, to, None).as_bytes())?;
        let mut reader = StreamReader::new(socket.try_clone()?);
        let id = reader.header(TIMEOUT)?.attribute("id").to_owned();
        Ok(Self {
            socket,
            reader,
            own: own.to_owned(),
            to: to.to_owned(),
            id,
        })
    }

    /// Authenticates the domain by dialback.
    ///
    /// # Errors
    ///
    /// When the node rejects it.
    pub fn prove(&mut self) -> Result<()> {
        let (own, to, id) = (self.own.clone(), self.to.clone(), self.id.clone());
        self.claim(&own, &to, &key(&own, &id))?;
        let response = self.claim_response()?;
        ensure!(response.attribute("type") == "valid", "{response:?}");
        Ok(())
    }

    /// Sends a dialback key for `from`.
    ///
    /// # Errors
    ///
    /// When the connection is gone.
    pub fn claim(&mut self, from: &str, to: &str, key: &str) -> Result<()> {
        self.send(&format!(
            "<db:result from='{from}' to='{to}'>{key}</db:result>"
        ))
    }

    /// The node's response to [`Self::claim`].
    ///
    /// # Errors
    ///
    /// When none arrives.
    pub fn claim_response(&mut self) -> Result<Element> {
        self.receive_named("result")
    }

    /// The next element other than stream features, which must be named `name`.
    ///
    /// # Errors
    ///
    /// When another one comes, or none.
    pub fn receive_named(&mut self, name: &str) -> Result<Element> {
        loop {
            let element = self.receive()?;
            if element.name == name {
                return Ok(element);
            }
            ensure!(element.name == "features", "{element:?}");
        }
    }

    /// Sends bytes.
    ///
    /// # Errors
    ///
    /// When the connection is gone.
    pub fn send(&mut self, xml: &str) -> Result<()> {
        Ok(self.socket.write_all(xml.as_bytes())?)
    }

    /// The next element.
    ///
    /// # Errors
    ///
    /// When none comes in time, or the stream has ended.
    pub fn receive(&mut self) -> Result<Element> {
        self.reader.element(TIMEOUT)?.context("nothing in time")
    }

    /// The next element, if it arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// When the stream has ended.
    pub fn receive_within(&mut self, timeout: Duration) -> Result<Option<Element>> {
        self.reader.element(timeout)
    }

    /// Waits for a stream error of that condition, and the end.
    ///
    /// # Errors
    ///
    /// When anything else ends the stream.
    pub fn receive_stream_error(&mut self, condition: &str) -> Result<()> {
        loop {
            let element = self.receive()?;
            if element.name == "error" {
                ensure!(
                    element.child(condition).is_some(),
                    "not {condition} but {element:?}"
                );
                return self.reader.end(TIMEOUT);
            }
        }
    }
}

/// The dialback key of a mock server for `domain` on stream `id`.
#[must_use]
pub fn key(domain: &str, id: &str) -> String {
    format!("key of {domain} for {id}")
}

fn header(from: &str, to: &str, id: Option<&str>) -> String {
    let id = id.map(|id| format!(" id='{id}'")).unwrap_or_default();
    format!(
        "<?xml version='1.0'?><stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' \
         xmlns:stream='http://etherx.jabber.org/streams' version='1.0' from='{from}' to='{to}'{id}>"
    )
}

/// Serves one connection until it ends.
fn serve(socket: TcpStream, own: &str, behaviour: RemoteBehaviour, received: &Sender<Element>) {
    if behaviour == RemoteBehaviour::NeverReads {
        // Keep the connection open without reading.
        thread::sleep(TIMEOUT);
        return;
    }
    // A failure shows up as a timeout in the test.
    let _ended = try_to_serve(socket, own, behaviour, received);
}

fn try_to_serve(
    mut socket: TcpStream,
    own: &str,
    behaviour: RemoteBehaviour,
    received: &Sender<Element>,
) -> Result<()> {
    let mut reader = StreamReader::new(socket.try_clone()?);
    let from = reader.header(TIMEOUT)?.attribute("from").to_owned();
    let acknowledges = match behaviour {
        RemoteBehaviour::PartialAcks => "<sm xmlns='urn:xmpp:sm:3'/>",
        _ => "",
    };
    let features = format!(
        "<stream:features><dialback xmlns='urn:xmpp:features:dialback'><errors/></dialback>{acknowledges}</stream:features>"
    );
    socket.write_all((header(own, &from, Some("foreign")) + &features).as_bytes())?;
    let mut taken = 0;
    loop {
        let element = reader.element(TIMEOUT * 4)?.context("silence")?;
        let [from, to] = ["from", "to"].map(|name| element.attribute(name).to_owned());
        match &*element.name {
            "result" => {
                if behaviour == RemoteBehaviour::SlowToVerify {
                    thread::sleep(Duration::from_secs(11));
                }
                let verdict = if behaviour == RemoteBehaviour::RejectsKeys {
                    "invalid"
                } else {
                    "valid"
                };
                let end = match behaviour {
                    RemoteBehaviour::ClosesAtOnce => "</stream:stream>",
                    _ => "",
                };
                let response =
                    format!("<db:result from='{to}' to='{from}' type='{verdict}'/>{end}");
                socket.write_all(response.as_bytes())?;
                match behaviour {
                    RemoteBehaviour::ReportsKeys => received.send(element)?,
                    RemoteBehaviour::Hung => thread::sleep(TIMEOUT * 4),
                    RemoteBehaviour::ClosesAtOnce => return Ok(()),
                    _ => {}
                }
            }
            "verify" => {
                let id = element.attribute("id");
                let verdict = if element.text == key(&to, id) {
                    "valid"
                } else {
                    "invalid"
                };
                let response =
                    format!("<db:verify from='{to}' to='{from}' id='{id}' type='{verdict}'/>");
                socket.write_all(response.as_bytes())?;
            }
            "enable" => socket.write_all(b"<enabled xmlns='urn:xmpp:sm:3'/>")?,
            // Ignore the request: the acknowledgement is sent unprompted below.
            "r" => {}
            _ => {
                received.send(element)?;
                taken += 1;
                if behaviour == RemoteBehaviour::ClosesAfterStanza {
                    socket.write_all(b"</stream:stream>")?;
                    copy(&mut socket, &mut sink())?;
                    return Ok(());
                }
                if behaviour == RemoteBehaviour::PartialAcks && taken == ACKNOWLEDGED {
                    socket.write_all(
                        format!("<a xmlns='urn:xmpp:sm:3' h='{ACKNOWLEDGED}'/>").as_bytes(),
                    )?;
                }
                if behaviour == RemoteBehaviour::PartialAcks && taken == 2 * ACKNOWLEDGED {
                    // Half-close, so that the acknowledgement is not lost to a reset.
                    socket.shutdown(Shutdown::Write)?;
                    copy(&mut socket, &mut sink())?;
                }
            }
        }
    }
}
