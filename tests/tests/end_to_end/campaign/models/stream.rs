//! XEP-0114 streams on simulated sockets.

use std::collections::VecDeque;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use rxml::error::EndOrError;
use rxml::{Event, Parse, Parser};
use switchyard_listener::internal::system::{OwnedReadHalf, OwnedWriteHalf, TcpStream};
use switchyard_tests::{Element, handshake};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) const HEADER: &str = "<stream:stream xmlns='jabber:component:accept' \
    xmlns:stream='http://etherx.jabber.org/streams'";
pub(super) const MUC: &str = "http://jabber.org/protocol/muc";
/// The localpart of the address that a fragile gateway crashes on.
pub(super) const POISON: &str = "poison";

/// Yields the stream's header, and then its stanzas.
pub(super) struct Reader {
    socket: OwnedReadHalf,
    buffer: Vec<u8>,
    parser: Parser,
    has_header: bool,
    has_ended: bool,
    open: Vec<Element>,
    /// The rest of the last read.
    pub(super) parsed: VecDeque<Element>,
}

pub(super) fn split(socket: TcpStream) -> (Reader, OwnedWriteHalf) {
    let (socket, writer) = socket.into_split();
    let reader = Reader {
        socket,
        buffer: vec![0; 64 * 1024],
        parser: Parser::new(),
        has_header: false,
        has_ended: false,
        open: Vec::new(),
        parsed: VecDeque::new(),
    };
    (reader, writer)
}

impl Reader {
    /// Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Element> {
        loop {
            if let Some(element) = self.parsed.pop_front() {
                return Ok(element);
            }
            ensure!(!self.has_ended, "the stream was closed");
            let count = self.socket.read(&mut self.buffer).await?;
            ensure!(count > 0, "the connection was closed");
            let input = self.buffer[..count].to_vec();
            let mut input = &input[..];
            loop {
                match self.parser.parse(&mut input, false) {
                    Ok(Some(event)) => self.take(event),
                    Ok(None) | Err(EndOrError::NeedMoreData) => break,
                    Err(EndOrError::Error(error)) => panic!("malformed XML: {error}"),
                }
            }
        }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::XmlDeclaration(..) => {}
            Event::StartElement(_, (namespace, name), attributes) => {
                let attributes = attributes
                    .iter()
                    .map(|((_, name), value)| (name.to_string(), value.clone()));
                let element = Element {
                    namespace: namespace.to_string(),
                    name: name.to_string(),
                    attributes: attributes.collect(),
                    ..Element::default()
                };
                match std::mem::replace(&mut self.has_header, true) {
                    true => self.open.push(element),
                    false => self.parsed.push_back(element),
                }
            }
            Event::Text(_, text) => {
                if let Some(element) = self.open.last_mut() {
                    element.text.push_str(&text);
                }
            }
            Event::EndElement(_) => match (self.open.pop(), self.open.last_mut()) {
                (Some(child), Some(parent)) => parent.children.push(child),
                (Some(stanza), None) => self.parsed.push_back(stanza),
                (None, _) => self.has_ended = true,
            },
        }
    }
}

pub(super) async fn log_in(
    address: SocketAddr,
    domain: &str,
    secret: &str,
) -> Result<(Reader, OwnedWriteHalf)> {
    let (mut reader, mut writer) = split(TcpStream::connect(address).await?);
    writer
        .write_all(format!("{HEADER} to='{domain}'>").as_bytes())
        .await?;
    let proof = handshake(reader.next().await?.attribute("id"), secret);
    writer.write_all(proof.as_bytes()).await?;
    let response = reader.next().await?;
    ensure!(response.name == "handshake", reason(&response));
    Ok((reader, writer))
}

/// The condition and text of a stream error or a bounce.
pub(super) fn reason(element: &Element) -> String {
    let parts = element.child("error").unwrap_or(element).children.iter();
    let parts = parts.map(|part| {
        if part.name == "text" {
            &*part.text
        } else {
            &*part.name
        }
    });
    parts.collect::<Vec<_>>().join(": ")
}

/// A stanza of type `kind` for the sender of `request`.
pub(super) fn response(request: &Element, kind: &str, content: &str) -> String {
    let [from, to, id] = ["to", "from", "id"].map(|name| request.attribute(name));
    let name = &request.name;
    format!("<{name} from='{from}' to='{to}' id='{id}' type='{kind}'>{content}</{name}>")
}

pub(super) fn bounce(request: &Element, condition: &str) -> String {
    let condition = format!("<{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/>");
    response(
        request,
        "error",
        &format!("<error type='cancel'>{condition}</error>"),
    )
}
