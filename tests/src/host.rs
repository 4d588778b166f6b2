//! A mock XMPP server for uplinks.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use sha1::{Digest, Sha1};

use crate::os::mpsc::{Receiver, Sender, channel};
use crate::os::{Mutex, TcpListener, TcpStream, thread};
use crate::{Element, SECRET, StreamReader, TIMEOUT, eventually};

/// A mock XMPP server that accepts components, as strict as Prosody: it refuses a second connection
/// for a domain, and disconnects a component whose `from` does not spell its domain exactly.
#[derive(Debug)]
pub struct Host {
    address: SocketAddr,
    state: Arc<State>,
    received: Mutex<Receiver<Element>>,
}

/// How a [`Host`] treats a second connection for a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecondConnection {
    /// As Prosody by default.
    Refuse,
    /// As a busy Prosody with `kick_old`: it is slow to read the message that precedes a handover, and
    /// [`Host::stream_errors`] reports a connection that was replaced with unread input.
    KickOld,
    /// As ejabberd. The oldest connection receives everything, including the greeting for a newer one.
    /// Closing a connection is slow.
    Share,
}

/// What a [`Host`] does besides its normal work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HostFailure {
    /// Nothing.
    #[default]
    None,
    /// It closes new connections at once.
    Down,
    /// It handles nothing until this ends, as a paused process.
    Frozen,
    /// It reads stanzas and discards them, as a proxy does whose server is gone.
    Discarding,
    /// It returns a component's messages to itself on any connection, as ejabberd does.
    Spreading,
    /// It discards a component's messages to itself, as an access rule can.
    IgnoringProbes,
    /// It selects the connection for such a message by a hash of the recipient, as Tigase does, and
    /// every other recipient belongs to a stale connection. The bare domain does not.
    HashingWithStale,
}

#[derive(Debug)]
struct State {
    failure: Mutex<HostFailure>,
    max_stanza_size: Mutex<usize>,
    /// Messages from a component to itself that it has returned.
    returned: Mutex<usize>,
    /// The last such message that it has not.
    ignored: Mutex<Option<Element>>,
    /// The session checks (contract J6) that no test has taken. A client shows none of them.
    session_checks: Mutex<Vec<Element>>,
    second: SecondConnection,
    /// How often a domain's last connection has closed.
    gaps: Mutex<u64>,
    /// Sent to each component after its handshake.
    greeting: String,
    /// Oldest first. Never an empty list.
    connected: Mutex<BTreeMap<String, Vec<Arc<TcpStream>>>>,
    /// The number of connections accepted so far.
    accepted: Mutex<u64>,
    /// The conditions of the stream errors that components have caused.
    stream_errors: Mutex<Vec<String>>,
    received: Mutex<Sender<Element>>,
}

/// The default of [`Host::set_max_stanza_size`], which is Prosody's limit for components.
const MAX_STANZA_SIZE: usize = 512 * 1024;
/// Long enough for a node that does not wait for the server to get ahead of it.
const DELAY: Duration = Duration::from_millis(800);

impl Host {
    /// Starts a server that sends `greeting` to each accepted component. It runs until the program
    /// exits.
    ///
    /// # Errors
    ///
    /// When no port is free.
    pub fn start(greeting: &str) -> Result<Self> {
        Self::start_with(greeting, SecondConnection::Refuse)
    }

    /// As [`Self::start`], with a policy for second connections.
    ///
    /// # Errors
    ///
    /// When no port is free.
    pub fn start_with(greeting: &str, second: SecondConnection) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let (sender, received) = channel();
        let state = Arc::new(State {
            second,
            failure: Mutex::default(),
            max_stanza_size: Mutex::new(MAX_STANZA_SIZE),
            returned: Mutex::default(),
            ignored: Mutex::default(),
            session_checks: Mutex::default(),
            gaps: Mutex::default(),
            greeting: greeting.to_owned(),
            connected: Mutex::default(),
            accepted: Mutex::default(),
            stream_errors: Mutex::default(),
            received: Mutex::new(sender),
        });
        let serving = Arc::clone(&state);
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let state = Arc::clone(&serving);
                // A failure shows up as a timeout in the test.
                thread::spawn(move || drop(state.serve(socket)));
            }
        });
        Ok(Self {
            address,
            state,
            received: Mutex::new(received),
        })
    }

    /// Where it listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The `[[uplink]]` section that connects a cluster to it as `domain`.
    #[must_use]
    pub fn uplink(&self, domain: &str) -> String {
        format!(
            "\n[[uplink]]\nserver = \"{}\"\ndomains = [\"{domain}\"]\npassword = \"{SECRET}\"\n",
            self.address
        )
    }

    /// Waits until `domain` is connected for the `times`th time.
    ///
    /// # Errors
    ///
    /// When it is not in time.
    pub fn wait_for(&self, domain: &str, times: u64) -> Result<()> {
        eventually("a component at its server", TIMEOUT, || {
            let accepted = *self.state.accepted.lock();
            let is_there = self.state.connected.lock().contains_key(domain);
            ensure!(is_there && accepted == times, "{accepted} until now");
            Ok(())
        })
    }

    /// Writes to `domain`, as the server does for its users and others.
    ///
    /// # Errors
    ///
    /// When it is not connected.
    pub fn send(&self, domain: &str, xml: &str) -> Result<()> {
        let connected = self.state.connected.lock();
        let mut socket = &*connected.get(domain).context("not connected")?[0];
        Ok(socket.write_all(xml.as_bytes())?)
    }

    /// A user's message with that text and id.
    ///
    /// # Errors
    ///
    /// When the domain is not connected.
    pub fn send_message(&self, from: &str, to: &str, body: &str) -> Result<()> {
        let domain = to.rsplit('@').next().unwrap_or(to);
        let message =
            format!("<message from='{from}' to='{to}' id='{body}'><body>{body}</body></message>");
        self.send(domain, &message)
    }

    /// The next stanza that a component has written.
    ///
    /// # Errors
    ///
    /// When none comes in time.
    pub fn receive(&self) -> Result<Element> {
        let received = self.received.lock().recv_timeout(TIMEOUT);
        received.context("nothing for the server")
    }

    /// The next stanza, if it arrives within `timeout`.
    #[must_use]
    pub fn receive_within(&self, timeout: Duration) -> Option<Element> {
        self.received.lock().recv_timeout(timeout).ok()
    }

    /// Takes the session checks that have arrived. [`Self::receive`] omits them.
    #[must_use]
    pub fn take_session_checks(&self) -> Vec<Element> {
        std::mem::take(&mut self.state.session_checks.lock())
    }

    /// Ends all connections, as a restart does.
    ///
    /// # Errors
    ///
    /// When that fails.
    pub fn hang_up(&self) -> Result<()> {
        for socket in std::mem::take(&mut *self.state.connected.lock())
            .into_values()
            .flatten()
        {
            socket.shutdown(Shutdown::Both)?;
        }
        Ok(())
    }

    /// Sets the size above which a stanza ends its component's stream.
    pub fn set_max_stanza_size(&self, bytes: usize) {
        *self.state.max_stanza_size.lock() = bytes;
    }

    /// Changes how it fails.
    pub fn fail(&self, failure: HostFailure) {
        *self.state.failure.lock() = failure;
    }

    /// Waits until it has returned two more probes. The second was sent after this call, so it follows all earlier stanzas.
    ///
    /// # Errors
    ///
    /// When they do not come in time.
    pub fn wait_for_probes(&self) -> Result<()> {
        let before = *self.state.returned.lock();
        eventually("two probes", TIMEOUT, || {
            ensure!(*self.state.returned.lock() >= before + 2);
            Ok(())
        })
    }

    /// Returns the last probe that it has discarded.
    ///
    /// # Errors
    ///
    /// When there is none, or `domain` is not connected.
    pub fn return_ignored_probe(&self, domain: &str) -> Result<()> {
        let probe = self.state.ignored.lock().take().context("no probe")?;
        self.send(domain, str::from_utf8(&probe.raw)?)
    }

    /// How many connections it has accepted.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        *self.state.accepted.lock()
    }

    /// How many connections `domain` has.
    #[must_use]
    pub fn connections(&self, domain: &str) -> usize {
        self.state.connected.lock().get(domain).map_or(0, Vec::len)
    }

    /// How often a component has closed or lost its domain's last connection.
    #[must_use]
    pub fn gaps(&self) -> u64 {
        *self.state.gaps.lock()
    }

    /// The stream error conditions with which it has disconnected components.
    #[must_use]
    pub fn stream_errors(&self) -> Vec<String> {
        self.state.stream_errors.lock().clone()
    }
}

impl State {
    fn wait_while_frozen(&self) {
        while *self.failure.lock() == HostFailure::Frozen {
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn serve(&self, mut socket: TcpStream) -> Result<()> {
        self.wait_while_frozen();
        ensure!(*self.failure.lock() != HostFailure::Down);
        let mut reader = StreamReader::new(socket.try_clone()?);
        let domain = reader.header(TIMEOUT)?.attribute("to").to_owned();
        let id = if self.second == SecondConnection::Share {
            "4242424242"
        } else {
            "42"
        };
        let header = format!(
            "<?xml version='1.0'?><stream:stream xmlns='jabber:component:accept' \
             xmlns:stream='http://etherx.jabber.org/streams' from='{domain}' id='{id}'>"
        );
        socket.write_all(header.as_bytes())?;
        let handshake = reader.element(TIMEOUT)?.context("no handshake")?;
        if format!("<handshake>{}</handshake>", handshake.text) != crate::handshake(id, SECRET) {
            return refuse(&socket, "not-authorized");
        }
        let own = Arc::new(socket.try_clone()?);
        {
            let mut connected = self.connected.lock();
            if self.second == SecondConnection::Refuse && connected.contains_key(&domain) {
                return refuse(&socket, "conflict");
            }
            socket.write_all(b"<handshake/>")?;
            let all = connected.entry(domain.clone()).or_default();
            if let Some(old) = all.pop_if(|_| self.second == SecondConnection::KickOld) {
                let _closed = refuse(&old, "conflict");
            }
            all.push(Arc::clone(&own));
            let _closed = (&*all[0]).write_all(self.greeting.as_bytes());
            *self.accepted.lock() += 1;
        }
        let outcome = self.read_stanzas(&domain, &own, &mut reader);
        if self.second == SecondConnection::Share {
            thread::sleep(DELAY);
        }
        let mut connected = self.connected.lock();
        if let Some(all) = connected.get_mut(&domain) {
            all.retain(|it| !Arc::ptr_eq(it, &own));
            if all.is_empty() {
                connected.remove(&domain);
                *self.gaps.lock() += 1;
            }
        }
        drop(connected);
        if let Err(why) = outcome {
            self.stream_errors.lock().push(why.to_owned());
            return refuse(&socket, why);
        }
        Ok(socket.write_all(b"</stream:stream>")?)
    }

    /// Reads the component's stanzas until its stream ends, or until the first violation.
    fn read_stanzas(
        &self,
        domain: &str,
        own: &Arc<TcpStream>,
        reader: &mut StreamReader,
    ) -> Result<(), &'static str> {
        while let Ok(element) = reader.element(TIMEOUT * 4) {
            let Some(element) = element else {
                continue;
            };
            self.wait_while_frozen();
            let failure = *self.failure.lock();
            if failure == HostFailure::Discarding {
                continue;
            }
            let from = element.attribute("from");
            let from = from.split('/').next().unwrap_or_default();
            if from.rsplit('@').next() != Some(domain) {
                return Err("invalid-from");
            }
            if element.raw.len() > *self.max_stanza_size.lock() {
                return Err("policy-violation");
            }
            if self.second == SecondConnection::KickOld {
                if element.attribute("id") == "switchyard-handover" {
                    thread::sleep(DELAY);
                }
                let connected = self.connected.lock();
                if !connected
                    .get(domain)
                    .is_some_and(|all| Arc::ptr_eq(&all[0], own))
                {
                    return Err("conflict");
                }
            }
            let to = element.attribute("to");
            if to == domain || to == element.attribute("from") {
                let is_lost = match failure {
                    HostFailure::HashingWithStale => {
                        (Sha1::digest(to)[0] ^ Sha1::digest(domain)[0]) % 2 == 1
                    }
                    _ => failure == HostFailure::IgnoringProbes,
                };
                if is_lost {
                    *self.ignored.lock() = Some(element);
                    continue;
                }
                let (connected, mut returned) = (self.connected.lock(), self.returned.lock());
                let all: Vec<_> = connected.values().flatten().collect();
                let chosen = match failure {
                    // A pseudo-random choice, so that the probes of several connections do not fall into step with it.
                    HostFailure::Spreading if !all.is_empty() => {
                        all[usize::from(Sha1::digest(returned.to_string())[0]) % all.len()]
                    }
                    _ => own,
                };
                let _closed = (&**chosen).write_all(element.raw.as_ref());
                *returned += 1;
                continue;
            }
            let marks = ["type", "id"].map(|name| element.attribute(name));
            if marks == ["groupchat", "switchyard-rejoin"] && element.children.is_empty() {
                self.session_checks.lock().push(element);
                continue;
            }
            // The test may have ended.
            let _closed = self.received.lock().send(element);
        }
        Ok(())
    }
}

fn refuse(mut socket: &TcpStream, condition: &str) -> Result<()> {
    let error = format!(
        "<stream:error><{condition} xmlns='urn:ietf:params:xml:ns:xmpp-streams'/></stream:error></stream:stream>"
    );
    socket.write_all(error.as_bytes())?;
    Ok(socket.shutdown(Shutdown::Write)?)
}
