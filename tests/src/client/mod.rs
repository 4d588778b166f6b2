//! The raw XEP-0114 client. Threads use [`Component`], and tasks use [`log_in`].
//!
//! Both read through one strict parser, so malformed output fails the test that meets it.

mod async_reader;
mod component;
mod element;
mod parser;
mod stream_reader;

use sha1::{Digest, Sha1};

pub use self::async_reader::{AsyncReader, log_in};
pub use self::component::{Component, ComponentReceiver, ComponentSender, Handshaking};
pub use self::element::Element;
pub use self::stream_reader::StreamReader;

/// The start of a stream header, to which the caller adds attributes and `>`.
pub const HEADER: &str = "<stream:stream xmlns='jabber:component:accept' \
    xmlns:stream='http://etherx.jabber.org/streams'";

/// The element that proves `secret` on the stream `id`.
#[must_use]
pub fn handshake(id: &str, secret: &str) -> String {
    let digest = Sha1::digest(format!("{id}{secret}"));
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("<handshake>{hex}</handshake>")
}

/// The condition and text of a stream error or a bounce.
#[must_use]
pub fn reason(element: &Element) -> String {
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
#[must_use]
pub fn response(request: &Element, kind: &str, content: &str) -> String {
    let [from, to, id] = ["to", "from", "id"].map(|name| request.attribute(name));
    let name = &request.name;
    format!("<{name} from='{from}' to='{to}' id='{id}' type='{kind}'>{content}</{name}>")
}
