//! A model of an XMPP server's component port, for one domain, and of `mod_switchyard`.

use std::collections::VecDeque;
use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use switchyard_listener::system::{self, TcpListener, TcpStream};
use switchyard_tests::client::{AsyncReader, HEADER, response};
use switchyard_tests::{Element, handshake};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

const PROTOCOL: &str = "urn:switchyard:uplink:0";

/// What the server does with a second connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// Prosody with `kick_old`.
    KickOld,
    /// Prosody by default.
    Refuse,
    /// ejabberd, which spreads the senders over all connections.
    Share,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) domain: &'static str,
    pub(crate) secret: &'static str,
    pub(crate) conflict: Conflict,
    pub(crate) has_module: bool,
}

/// What a user sends to the component.
#[derive(Debug, Clone)]
pub(crate) struct Stanza {
    pub(crate) name: &'static str,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) id: String,
    /// Its `type`, or empty.
    pub(crate) kind: &'static str,
    pub(crate) content: String,
}

/// The server's side that faces its users.
pub(crate) trait Users: Send + 'static {
    /// Takes a stanza from the component. Returns false if its recipient is not online.
    fn receive(&mut self, stanza: &Element) -> bool;
    /// The server itself returns `stanza` with `remote-server-timeout`.
    fn bounce(&mut self, stanza: &Stanza);
    /// A connection from `peer` has been accepted, or one has ended.
    fn connections_changed(&mut self, _peer: Option<SocketAddr>) {}
}

pub(crate) struct Server<U> {
    pub(crate) users: U,
    settings: Settings,
    connections: Vec<Connection>,
    accepted: u64,
    /// What the module sends again on the next connection.
    presence: Vec<Stanza>,
}

struct Connection {
    number: u64,
    /// Prosody buffers what a dead connection does not take.
    output: UnboundedSender<String>,
    sent: u32,
    /// The unacknowledged stanzas with their positions. `None` if none are kept.
    kept: Option<VecDeque<(u32, Stanza)>>,
    is_request_due: bool,
}

/// Accepts connections on a new task of the calling process.
pub(crate) fn start<U: Users>(
    listener: TcpListener,
    settings: Settings,
    users: U,
) -> Arc<Mutex<Server<U>>> {
    let server = Arc::new(Mutex::new(Server {
        users,
        settings,
        connections: Vec::new(),
        accepted: 0,
        presence: Vec::new(),
    }));
    let accepting = Arc::clone(&server);
    tokio::spawn(async move {
        while let Ok((socket, peer)) = listener.accept().await {
            tokio::spawn(serve(Arc::clone(&accepting), socket, peer));
        }
    });
    server
}

async fn serve<U: Users>(
    server: Arc<Mutex<Server<U>>>,
    socket: TcpStream,
    peer: SocketAddr,
) -> Result<()> {
    let settings = server.lock().settings;
    let (socket, mut writer) = socket.into_split();
    let mut reader = AsyncReader::new(socket);
    reader.next().await?;
    // A node tells the kind of server by its stream id.
    let id = match settings.conflict {
        Conflict::Share => (system::random() | (1 << 63)).to_string(),
        _ => format!("{:08x}-0000-4000-8000-000000000000", system::random() >> 32),
    };
    let domain = settings.domain;
    let header = format!("<?xml version='1.0'?>{HEADER} from='{domain}' id='{id}' xml:lang='en'>");
    writer.write_all(header.as_bytes()).await?;
    let proof = reader.next().await?;
    let (sender, mut output) = unbounded_channel();
    let accepted = server.lock().accept(&id, &proof, peer, sender);
    let number = match accepted {
        Ok(number) => number,
        Err(refusal) => return Ok(writer.write_all(stream_error(refusal).as_bytes()).await?),
    };
    let reading = tokio::spawn(async move {
        while let Ok(element) = reader.next().await
            && server.lock().receive(number, &element).is_ok()
        {}
        server.lock().disconnect(number, "</stream:stream>".into());
    });
    while let Some(text) = output.recv().await {
        writer.write_all(text.as_bytes()).await?;
    }
    reading.abort();
    Ok(())
}

fn stream_error(condition: &str) -> String {
    let condition = format!("<{condition} xmlns='urn:ietf:params:xml:ns:xmpp-streams'/>");
    format!("<stream:error>{condition}</stream:error></stream:stream>")
}

/// The error for the sender of `request`.
pub(crate) fn bounce(request: &Element, condition: &str) -> String {
    let condition = format!("<{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/>");
    let error = format!("<error type='cancel'>{condition}</error>");
    response(request, "error", &error)
}

pub(crate) fn domain_of(jid: &str) -> &str {
    let bare = jid.split_once('/').map_or(jid, |(bare, _)| bare);
    bare.rsplit_once('@').map_or(bare, |(_, domain)| domain)
}

impl<U: Users> Server<U> {
    /// Sends a user's stanza, or bounces it if no node is connected.
    pub(crate) fn send(&mut self, stanza: Stanza) {
        if let Some(connection) = self.connection_for(&stanza.from) {
            return connection.send(stanza);
        }
        self.users.bounce(&stanza);
        // A departure must still follow a join that is sent again.
        let is_same = |kept: &Stanza| (&kept.from, &kept.to) == (&stanza.from, &stanza.to);
        if stanza.kind == "unavailable" && self.presence.iter().any(is_same) {
            self.presence.push(stanza);
        }
    }

    /// Asks for an acknowledgement if a stanza has been kept since the last request.
    pub(crate) fn request_ack(&mut self) {
        for connection in &mut self.connections {
            if mem::take(&mut connection.is_request_due) && connection.kept.is_some() {
                connection.write("<r xmlns='urn:xmpp:sm:3'/>".to_owned());
            }
        }
    }

    pub(super) fn unacknowledged(&self) -> usize {
        let kept = self.connections.iter().filter_map(|it| it.kept.as_ref());
        kept.map(VecDeque::len).sum()
    }

    pub(super) const fn accepted(&self) -> u64 {
        self.accepted
    }

    pub(super) const fn is_connected(&self) -> bool {
        !self.connections.is_empty()
    }

    fn connection_for(&mut self, sender: &str) -> Option<&mut Connection> {
        let hash: usize = sender.bytes().map(usize::from).sum();
        let index = hash.checked_rem(self.connections.len())?;
        self.connections.get_mut(index)
    }

    /// Returns the connection's number, or the condition with which it is refused.
    fn accept(
        &mut self,
        id: &str,
        proof: &Element,
        peer: SocketAddr,
        output: UnboundedSender<String>,
    ) -> Result<u64, &'static str> {
        if format!("<handshake>{}</handshake>", proof.text) != handshake(id, self.settings.secret) {
            return Err("not-authorized");
        }
        match self.settings.conflict {
            Conflict::KickOld => self.disconnect(self.accepted, stream_error("conflict")),
            Conflict::Refuse if self.is_connected() => return Err("conflict"),
            Conflict::Refuse | Conflict::Share => {}
        }
        self.accepted += 1;
        let is_acknowledged = self.settings.has_module && proof.attribute("acks") == PROTOCOL;
        let mut connection = Connection {
            number: self.accepted,
            output,
            sent: 0,
            kept: is_acknowledged.then(VecDeque::new),
            is_request_due: false,
        };
        connection.write(match is_acknowledged {
            true => format!("<handshake acks='{PROTOCOL}'/>"),
            false => "<handshake/>".to_owned(),
        });
        for presence in self.presence.drain(..) {
            connection.send(presence);
        }
        self.connections.push(connection);
        self.users.connections_changed(Some(peer));
        Ok(self.accepted)
    }

    fn disconnect(&mut self, number: u64, last_output: String) {
        let Some(index) = self.connections.iter().position(|it| it.number == number) else {
            return;
        };
        let connection = self.connections.remove(index);
        connection.write(last_output);
        self.users.connections_changed(None);
        for (_, stanza) in connection.kept.into_iter().flatten() {
            match stanza.name {
                "presence" => self.presence.push(stanza),
                _ => self.users.bounce(&stanza),
            }
        }
    }

    /// Fails if the connection must end. Prosody discards the unread input of a replaced one.
    fn receive(&mut self, number: u64, element: &Element) -> Result<()> {
        let connection = self.connections.iter_mut().find(|it| it.number == number);
        let Some(connection) = connection else {
            anyhow::bail!("the connection was replaced");
        };
        ensure!(element.name != "error");
        match &*element.name {
            "a" => {
                let count: u32 = element.attribute("h").parse().expect("a count");
                assert!(count <= connection.sent, "{element} is too high");
                if let Some(kept) = &mut connection.kept {
                    kept.retain(|(position, _)| *position > count);
                }
            }
            "release" => connection.kept = None,
            _ => self.route(element),
        }
        Ok(())
    }

    fn route(&mut self, stanza: &Element) {
        let [from, to, kind] = ["from", "to", "type"].map(|name| stanza.attribute(name));
        let domain = self.settings.domain;
        assert!(domain_of(from) == domain, "contract U3 forbids {stanza}");
        let (sender, xml) = if domain_of(to) == domain {
            (from, stanza.to_string())
        } else if !self.users.receive(stanza) && matches!(kind, "groupchat" | "get" | "set") {
            (to, bounce(stanza, "service-unavailable"))
        } else {
            return;
        };
        if let Some(connection) = self.connection_for(sender) {
            connection.sent += 1;
            connection.write(xml);
        }
    }
}

impl Connection {
    fn write(&self, xml: String) {
        let _already_closed = self.output.send(xml);
    }

    fn send(&mut self, stanza: Stanza) {
        let Stanza { name, from, to, .. } = &stanza;
        let mut xml = format!("<{name} from='{from}' to='{to}'");
        for (attribute, value) in [("id", &*stanza.id), ("type", stanza.kind)] {
            if !value.is_empty() {
                xml += &format!(" {attribute}='{value}'");
            }
        }
        self.sent += 1;
        self.write(format!("{xml}>{}</{name}>", stanza.content));
        if let Some(kept) = &mut self.kept {
            kept.push_back((self.sent, stanza));
            self.is_request_due = true;
        }
    }
}
