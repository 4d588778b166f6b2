//! A server that behaves like Prosody with `component_conflict_resolve = "kick_old"`.

use std::sync::Arc;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use switchyard_listener::system::{self, TcpListener, TcpStream};
use switchyard_tests::{Element, handshake, simulation};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use super::stream::{self, HEADER, Reader};
use super::users::Users;
use crate::campaign::config::{DOMAIN, Port, SECRET};
use crate::campaign::plan::{Plan, SECOND};
use crate::campaign::record::{Event, Host, Record, Uplink};

struct Server {
    record: Record,
    users: Users,
    component: Option<(Uplink, UnboundedSender<String>)>,
}

/// `login` counts the server's earlier starts.
pub(crate) async fn run(plan: Plan, login: usize, record: Record) {
    let listener = TcpListener::bind(Port::Server.of(0))
        .await
        .expect("the server's port is free");
    let users = Users::new(&plan, login, record.clone());
    let server = Arc::new(Mutex::new(Server {
        record,
        users,
        component: None,
    }));
    tokio::spawn(run_users(Arc::clone(&server)));
    while let Ok((socket, peer)) = listener.accept().await {
        let machine = simulation::network().machine_at(peer);
        let is_peer = |node: &usize| Some(Host::Node(*node).machine().id()) == machine;
        // The socket has no machine if the node has given it up already.
        if let Some(node) = (0..plan.setup.nodes).find(is_peer) {
            tokio::spawn(serve(
                Arc::clone(&server),
                socket,
                Uplink {
                    node,
                    port: peer.port(),
                },
            ));
        }
    }
}

async fn run_users(server: Arc<Mutex<Server>>) {
    loop {
        sleep(SECOND / 20).await;
        let mut server = server.lock();
        let uplink = server.uplink();
        let output = server.users.act(uplink);
        server.write(output);
    }
}

async fn serve(server: Arc<Mutex<Server>>, socket: TcpStream, uplink: Uplink) -> Result<()> {
    let (mut reader, mut writer) = stream::split(socket);
    reader.next().await?;
    let id = format!("{:08x}-0000-4000-8000-000000000000", system::random() >> 32);
    let header = format!("<?xml version='1.0'?>{HEADER} from='{DOMAIN}' id='{id}' xml:lang='en'>");
    writer.write_all(header.as_bytes()).await?;
    if format!("<handshake>{}</handshake>", reader.next().await?.text) != handshake(&id, SECRET) {
        return Ok(writer
            .write_all(stream_error("not-authorized").as_bytes())
            .await?);
    }
    let (sender, mut output) = unbounded_channel();
    server.lock().open(uplink, sender);
    let reading = tokio::spawn(async move {
        let _ended = read(&server, &mut reader, uplink).await;
        let mut server = server.lock();
        if server.uplink() == Some(uplink) {
            server.close("</stream:stream>".to_owned());
        }
    });
    while let Some(text) = output.recv().await {
        writer.write_all(text.as_bytes()).await?;
    }
    reading.abort();
    Ok(())
}

async fn read(server: &Mutex<Server>, reader: &mut Reader, uplink: Uplink) -> Result<()> {
    loop {
        let stanza = reader.next().await?;
        let mut server = server.lock();
        // Prosody discards the unread input of a connection that it has replaced.
        ensure!(server.uplink() == Some(uplink) && stanza.name != "error");
        server.route(&stanza, uplink);
    }
}

fn stream_error(condition: &str) -> String {
    let condition = format!("<{condition} xmlns='urn:ietf:params:xml:ns:xmpp-streams'/>");
    format!("<stream:error>{condition}</stream:error></stream:stream>")
}

fn is_at_gateway(jid: &str) -> bool {
    jid.split('/')
        .next()
        .and_then(|bare| bare.rsplit('@').next())
        == Some(DOMAIN)
}

impl Server {
    fn uplink(&self) -> Option<Uplink> {
        self.component.as_ref().map(|(uplink, _)| *uplink)
    }

    fn write(&self, text: String) {
        if let Some((_, output)) = &self.component
            && !text.is_empty()
        {
            let _closed = output.send(text);
        }
    }

    fn open(&mut self, uplink: Uplink, output: UnboundedSender<String>) {
        self.close(stream_error("conflict"));
        self.record.add(Event::UplinkOpened(uplink));
        self.component = Some((uplink, output));
        self.write("<handshake/>".to_owned());
    }

    fn close(&mut self, last_output: String) {
        self.write(last_output);
        if let Some((uplink, _)) = self.component.take() {
            self.record.add(Event::UplinkClosed(uplink));
        }
    }

    fn route(&mut self, stanza: &Element, uplink: Uplink) {
        let [from, to, id, kind] = ["from", "to", "id", "type"].map(|name| stanza.attribute(name));
        assert!(is_at_gateway(from), "contract U3 forbids {stanza:?}");
        let name = &stanza.name;
        if is_at_gateway(to) {
            self.write(format!(
                "<{name} from='{from}' to='{to}' id='{id}' type='{kind}'/>"
            ));
        } else if !self.users.receive(stanza, uplink) && matches!(kind, "groupchat" | "get" | "set")
        {
            self.write(stream::bounce(stanza, "service-unavailable"));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.close(String::new());
    }
}
