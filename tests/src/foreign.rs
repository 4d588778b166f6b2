//! Mock remote servers with configurable behaviour, for inbound and outbound federation streams.

use std::io::{Write, copy, sink};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::{Element, PATIENCE, StreamReader};

/// A mock remote server without TLS. It records the stanzas that it receives, and verifies its own
/// dialback keys.
#[derive(Debug)]
pub struct Foreign {
    domain: String,
    address: SocketAddr,
    manner: Manner,
    received: Receiver<Element>,
}

/// How the server treats inbound connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// It follows the protocol.
    Well,
    /// It accepts connections and reads nothing.
    Deaf,
    /// It follows the protocol, and passes the dialback keys that it receives to the test.
    Curious,
    /// It takes 11 s to verify a dialback key, as ejabberd does when one address of the sender is down.
    SlowToVerify,
    /// It rejects every dialback key.
    Distrustful,
    /// It accepts the dialback key, and then reads no stanza.
    Hung,
    /// It closes each stream as soon as that is authenticated.
    Curt,
    /// It closes its stream after one stanza, and the connection once the other side has closed.
    Leaving,
    /// It acknowledges the first [`KNOWN`] stanzas of a stream (XEP-0198), and closes the connection when it has got
    /// twice as many.
    Forgetful,
}

/// Stanzas that a [`Manner::Forgetful`] server acknowledges.
pub const KNOWN: usize = 5;

/// A stream from such a server to a node.
#[derive(Debug)]
pub struct ForeignStream {
    socket: TcpStream,
    reader: StreamReader,
    own: String,
    to: String,
    /// The stream id that the node assigned.
    pub id: String,
}

impl Foreign {
    /// Starts the server of `domain`, which runs until the program exits.
    ///
    /// # Errors
    ///
    /// When no port is free.
    pub fn start(domain: &str, manner: Manner) -> Result<Self> {
        Self::listen(domain, manner, (Ipv4Addr::LOCALHOST, 0).into())
    }

    /// Like [`Self::start`], on a given address.
    ///
    /// # Errors
    ///
    /// When the address is in use.
    pub fn listen(domain: &str, manner: Manner, address: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address)?;
        let address = listener.local_addr()?;
        let (sender, received) = channel();
        let own = domain.to_owned();
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let (own, sender) = (own.clone(), sender.clone());
                thread::spawn(move || serve(socket, &own, manner, &sender));
            }
        });
        Ok(Self {
            domain: domain.to_owned(),
            address,
            manner,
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
        let received = self.received.recv_timeout(PATIENCE);
        received.with_context(|| format!("nothing for {} ({:?})", self.domain, self.manner))
    }

    /// The next stanza, if it arrives within `timeout`.
    #[must_use]
    pub fn receive_within(&self, patience: Duration) -> Option<Element> {
        self.received.recv_timeout(patience).ok()
    }

    /// Opens an unauthenticated stream to a node.
    ///
    /// # Errors
    ///
    /// When the node does not respond.
    pub fn connect(&self, node: SocketAddr, to: &str) -> Result<ForeignStream> {
        ForeignStream::open(node, &self.domain, to)
    }
}

impl ForeignStream {
    /// Opens a stream from the domain `own`, which needs no server.
    ///
    /// # Errors
    ///
    /// When the node does not respond.
    pub fn open(node: SocketAddr, own: &str, to: &str) -> Result<Self> {
        let mut socket = TcpStream::connect(node)?;
        socket.set_write_timeout(Some(PATIENCE))?;
        socket.write_all(header(own, to, None).as_bytes())?;
        let mut reader = StreamReader::new(socket.try_clone()?);
        let id = reader.header(PATIENCE)?.attribute("id").to_owned();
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
        let answer = self.answer_to_claim()?;
        ensure!(answer.attribute("type") == "valid", "{answer:?}");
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
    pub fn answer_to_claim(&mut self) -> Result<Element> {
        self.answer("result")
    }

    /// The next element other than stream features, which must be named `name`.
    ///
    /// # Errors
    ///
    /// When another one comes, or none.
    pub fn answer(&mut self, name: &str) -> Result<Element> {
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
        self.reader.element(PATIENCE)?.context("nothing in time")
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
                return self.reader.end(PATIENCE);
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
fn serve(socket: TcpStream, own: &str, manner: Manner, received: &Sender<Element>) {
    if manner == Manner::Deaf {
        // Keep the connection open without reading.
        thread::sleep(PATIENCE);
        return;
    }
    // A failure shows up as a timeout in the test.
    let _ended = try_to_serve(socket, own, manner, received);
}

fn try_to_serve(
    mut socket: TcpStream,
    own: &str,
    manner: Manner,
    received: &Sender<Element>,
) -> Result<()> {
    let mut reader = StreamReader::new(socket.try_clone()?);
    let from = reader.header(PATIENCE)?.attribute("from").to_owned();
    let acknowledges = match manner {
        Manner::Forgetful => "<sm xmlns='urn:xmpp:sm:3'/>",
        _ => "",
    };
    let features = format!(
        "<stream:features><dialback xmlns='urn:xmpp:features:dialback'><errors/></dialback>{acknowledges}</stream:features>"
    );
    socket.write_all((header(own, &from, Some("foreign")) + &features).as_bytes())?;
    let mut taken = 0;
    loop {
        let element = reader.element(PATIENCE * 4)?.context("silence")?;
        let [from, to] = ["from", "to"].map(|name| element.attribute(name).to_owned());
        match &*element.name {
            "result" => {
                if manner == Manner::SlowToVerify {
                    thread::sleep(Duration::from_secs(11));
                }
                let verdict = if manner == Manner::Distrustful {
                    "invalid"
                } else {
                    "valid"
                };
                let end = match manner {
                    Manner::Curt => "</stream:stream>",
                    _ => "",
                };
                let answer = format!("<db:result from='{to}' to='{from}' type='{verdict}'/>{end}");
                socket.write_all(answer.as_bytes())?;
                match manner {
                    Manner::Curious => received.send(element)?,
                    Manner::Hung => thread::sleep(PATIENCE * 4),
                    Manner::Curt => return Ok(()),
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
                let answer =
                    format!("<db:verify from='{to}' to='{from}' id='{id}' type='{verdict}'/>");
                socket.write_all(answer.as_bytes())?;
            }
            "enable" => socket.write_all(b"<enabled xmlns='urn:xmpp:sm:3'/>")?,
            // Ignore the request: the acknowledgement is sent unprompted below.
            "r" => {}
            _ => {
                received.send(element)?;
                taken += 1;
                if manner == Manner::Leaving {
                    socket.write_all(b"</stream:stream>")?;
                    copy(&mut socket, &mut sink())?;
                    return Ok(());
                }
                if manner == Manner::Forgetful && taken == KNOWN {
                    socket
                        .write_all(format!("<a xmlns='urn:xmpp:sm:3' h='{KNOWN}'/>").as_bytes())?;
                }
                if manner == Manner::Forgetful && taken == 2 * KNOWN {
                    // Half-close, so that the acknowledgement is not lost to a reset.
                    socket.shutdown(Shutdown::Write)?;
                    copy(&mut socket, &mut sink())?;
                }
            }
        }
    }
}
