//! A model of Prosody with `kick_old` and `mod_switchyard`, for one domain.

use std::collections::VecDeque;
use std::io::Write;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::sync::Arc;

use anyhow::{Context, Result};
use switchyard_tests::os::{Mutex, TcpListener, TcpStream, mpsc, thread};
use switchyard_tests::{Element, StreamReader, TIMEOUT};

use super::{GATEWAY, SECOND, USER};

const PROTOCOL: &str = "urn:switchyard:uplink:0";
const CONFLICT: &str =
    "<stream:error><conflict xmlns='urn:ietf:params:xml:ns:xmpp-streams'/></stream:error>";

#[derive(Clone)]
pub(super) struct Server {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    accepted: u64,
    /// The messages whose sender has got an error, from the server or from a node.
    bounced: Vec<u32>,
}

struct Connection {
    number: u64,
    /// Prosody buffers what a dead connection does not take.
    output: mpsc::Sender<String>,
    sent: u32,
    /// The position and the id of each unacknowledged message. `None` if none are kept.
    kept: Option<VecDeque<(u32, u32)>>,
}

impl Server {
    pub(super) fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let server = Self {
            address: listener.local_addr()?,
            state: Arc::new(Mutex::new(State::default())),
        };
        let accepting = server.clone();
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let server = accepting.clone();
                // A node that only checks the port sends no handshake.
                thread::spawn(move || drop(server.serve(socket)));
            }
        });
        Ok(server)
    }

    /// Sends a user's message, or bounces it if no node is connected.
    pub(super) fn send(&self, id: u32) {
        let state = &mut *self.state.lock();
        let Some(connection) = &mut state.connection else {
            return state.bounced.push(id);
        };
        connection.send_stanza(format!("<message from='{USER}' to='{GATEWAY}' id='{id}'/>"));
        if let Some(kept) = &mut connection.kept {
            kept.push_back((connection.sent, id));
        }
    }

    pub(super) fn request_ack(&self) {
        let state = self.state.lock();
        if let Some(connection) = state.connection.as_ref().filter(|it| it.kept.is_some()) {
            connection.write("<r xmlns='urn:xmpp:sm:3'/>".to_owned());
        }
    }

    pub(super) fn unacknowledged(&self) -> usize {
        let state = self.state.lock();
        let kept = state.connection.as_ref().and_then(|it| it.kept.as_ref());
        kept.map_or(0, VecDeque::len)
    }

    pub(super) fn bounced(&self) -> Vec<u32> {
        self.state.lock().bounced.clone()
    }

    pub(super) fn accepted(&self) -> u64 {
        self.state.lock().accepted
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state.lock().connection.is_some()
    }

    fn serve(&self, mut socket: TcpStream) -> Result<()> {
        let mut reader = StreamReader::new(socket.try_clone()?);
        reader.header(TIMEOUT)?;
        socket.write_all(
            b"<stream:stream xmlns='jabber:component:accept' \
              xmlns:stream='http://etherx.jabber.org/streams' \
              id='0f4b6d0e-7c57-4a1e-9f3b-2d8c5e6a7b10'>",
        )?;
        let handshake = reader.element(TIMEOUT)?.context("no handshake")?;
        let (output, queue) = mpsc::channel::<String>();
        thread::spawn(move || {
            while let Ok(xml) = queue.recv_timeout(3600 * SECOND)
                && socket.write_all(xml.as_bytes()).is_ok()
            {
                if xml.ends_with("</stream:stream>") {
                    break;
                }
            }
            drop(socket.shutdown(Shutdown::Write));
        });
        let is_acknowledged = handshake.attribute("acks") == PROTOCOL;
        let number = self.state.lock().accept(output, is_acknowledged);
        loop {
            let element = reader.element(3600 * SECOND);
            let state = &mut *self.state.lock();
            if state.connection.as_ref().map(|it| it.number) != Some(number) {
                return Ok(());
            }
            match element {
                Ok(Some(element)) => state.receive(&element)?,
                _ => state.disconnect(""),
            }
        }
    }
}

impl State {
    fn accept(&mut self, output: mpsc::Sender<String>, is_acknowledged: bool) -> u64 {
        self.disconnect(CONFLICT);
        self.accepted += 1;
        let connection = self.connection.insert(Connection {
            number: self.accepted,
            output,
            sent: 0,
            kept: is_acknowledged.then(VecDeque::new),
        });
        connection.write(match is_acknowledged {
            true => format!("<handshake acks='{PROTOCOL}'/>"),
            false => "<handshake/>".to_owned(),
        });
        self.accepted
    }

    fn disconnect(&mut self, error: &str) {
        if let Some(connection) = self.connection.take() {
            connection.write(format!("{error}</stream:stream>"));
            let kept = connection.kept.into_iter().flatten();
            self.bounced.extend(kept.map(|(_, id)| id));
        }
    }

    fn receive(&mut self, element: &Element) -> Result<()> {
        let connection = self.connection.as_mut().context("not connected")?;
        match &*element.name {
            "a" => {
                let count: u32 = element.attribute("h").parse()?;
                assert!(count <= connection.sent, "{element} is too high");
                if let Some(kept) = &mut connection.kept {
                    kept.retain(|(position, _)| *position > count);
                }
            }
            "release" => connection.kept = None,
            _ if element.attribute("to") == element.attribute("from") => {
                connection.send_stanza(element.to_string());
            }
            _ if element.stanza_error().is_some() => {
                self.bounced.push(element.attribute("id").parse()?);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Connection {
    fn write(&self, xml: String) {
        let _already_closed = self.output.send(xml);
    }

    fn send_stanza(&mut self, xml: String) {
        self.sent += 1;
        self.write(xml);
    }
}
