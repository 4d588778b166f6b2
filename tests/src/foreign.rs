//! Servers of elsewhere that behave as a test wants them to: they are connected to, and they connect.

use std::io::{Write, copy, sink};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::{Element, PATIENCE, StreamReader};

/// The server of a domain of elsewhere, in plain text: it takes what is sent to it, and knows its own keys.
#[derive(Debug)]
pub struct Foreign {
    domain: String,
    address: SocketAddr,
    manner: Manner,
    received: Receiver<Element>,
}

/// How such a server treats those who connect to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// As it should.
    Well,
    /// It accepts connections and reads nothing.
    Deaf,
    /// As it should, and it tells the test what keys it gets.
    Curious,
    /// It takes 11 s to verify a dialback key, as ejabberd does when one address of the sender is down.
    SlowToVerify,
    /// It believes nobody.
    Distrustful,
    /// It proves itself, and then reads no stanza.
    Hung,
    /// It ends each stream as soon as that is open.
    Curt,
    /// It ends its stream behind each stanza, and the connection when the other side has done the same.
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
    /// What the node has called the stream.
    pub id: String,
}

impl Foreign {
    /// Starts the server of `domain`, which ends with the program.
    ///
    /// # Errors
    ///
    /// When no port is free.
    pub fn start(domain: &str, manner: Manner) -> Result<Self> {
        Self::listen(domain, manner, (Ipv4Addr::LOCALHOST, 0).into())
    }

    /// The same at an address that is known before.
    ///
    /// # Errors
    ///
    /// When it is taken.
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

    /// The same, if it comes within `patience`.
    #[must_use]
    pub fn receive_within(&self, patience: Duration) -> Option<Element> {
        self.received.recv_timeout(patience).ok()
    }

    /// Opens a stream to a node, which still has to be proven.
    ///
    /// # Errors
    ///
    /// When the node does not answer.
    pub fn connect(&self, node: SocketAddr, to: &str) -> Result<ForeignStream> {
        ForeignStream::open(node, &self.domain, to)
    }
}

impl ForeignStream {
    /// Opens a stream as `own`, whoever that is.
    ///
    /// # Errors
    ///
    /// When the node does not answer.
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

    /// Proves the domain, by dialback.
    ///
    /// # Errors
    ///
    /// When the node does not believe it.
    pub fn prove(&mut self) -> Result<()> {
        let (own, to, id) = (self.own.clone(), self.to.clone(), self.id.clone());
        self.claim(&own, &to, &key(&own, &id))?;
        let answer = self.answer_to_claim()?;
        ensure!(answer.attribute("type") == "valid", "{answer:?}");
        Ok(())
    }

    /// Claims a domain.
    ///
    /// # Errors
    ///
    /// When the connection is gone.
    pub fn claim(&mut self, from: &str, to: &str, key: &str) -> Result<()> {
        self.send(&format!(
            "<db:result from='{from}' to='{to}'>{key}</db:result>"
        ))
    }

    /// What is said about it.
    ///
    /// # Errors
    ///
    /// When nothing is.
    pub fn answer_to_claim(&mut self) -> Result<Element> {
        self.answer("result")
    }

    /// The next element, which is called `name`.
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

/// The key by which such a server proves `domain` on stream `id`.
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

/// Serves one connection, until it ends in whatever way.
fn serve(socket: TcpStream, own: &str, manner: Manner, received: &Sender<Element>) {
    if manner == Manner::Deaf {
        // Held, and never looked at.
        thread::sleep(PATIENCE);
        return;
    }
    // Whoever waits for something that does not come says so.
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
            // Unasked, it tells what it has to say in time.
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
                    // What it has said arrives before the end.
                    socket.shutdown(Shutdown::Write)?;
                    copy(&mut socket, &mut sink())?;
                }
            }
        }
    }
}
