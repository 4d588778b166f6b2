//! The client side of the XEP-0114 handshake, without I/O.
//!
//! Owns the bytes that a component sends until it is accepted. The connector uses it directly, and
//! the uplink and the demo through [`Joining`](crate::Joining). Calls `xmpp` and `guard`. Start at
//! [`ClientHandshake`].

use bytes::BytesMut;
use sha1::{Digest, Sha1};

use crate::guard::Secret;
use crate::xmpp::Tree;
use crate::xmpp::xml::{COMPONENT_ACCEPT, STREAMS, StreamHeader, escape};

/// One handshake with a server (XEP-0114 §3).
///
/// Send [`Self::header`], pass the server's header to [`Self::read_header`], send
/// [`Self::request`], and pass the next element to [`Self::classify`].
#[derive(Debug, Clone)]
pub(crate) struct ClientHandshake {
    /// The qualified name of the stream element.
    root: String,
    /// The header's attributes as XML, each preceded by a space.
    attributes: String,
    /// Empty until the server's header is read, or if that has no id.
    stream_id: String,
}

/// The server's header is not that of a component port.
#[derive(Debug)]
pub(crate) struct NotComponentPort;

/// The kind of an element that a server sends during the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakeReply {
    Accepted,
    StreamError,
    Unexpected,
}

impl ClientHandshake {
    /// Uses the standard header for `domain`, followed by the attributes in `extra`.
    pub(crate) fn new(domain: &str, extra: &str) -> Self {
        let mut to = BytesMut::new();
        escape(domain, &mut to);
        let to = String::from_utf8_lossy(&to);
        Self::with_header(
            "stream:stream".to_owned(),
            format!(" xmlns='{COMPONENT_ACCEPT}' xmlns:stream='{STREAMS}' to='{to}'{extra}"),
        )
    }

    /// Uses a header that another program wrote. `attributes` must be well-formed XML.
    pub(crate) const fn with_header(root: String, attributes: String) -> Self {
        Self {
            root,
            attributes,
            stream_id: String::new(),
        }
    }

    /// The stream header, with the attributes in `extra` at its end.
    pub(crate) fn header(&self, extra: &str) -> String {
        format!("<{}{}{extra}>", self.root, self.attributes)
    }

    pub(crate) fn end_tag(&self) -> String {
        format!("</{}>", self.root)
    }

    /// Checks the server's header and keeps its stream id.
    pub(crate) fn read_header(&mut self, header: &StreamHeader) -> Result<(), NotComponentPort> {
        if header.content_namespace.as_deref() != Some(COMPONENT_ACCEPT) {
            return Err(NotComponentPort);
        }
        self.stream_id = header.id.clone().unwrap_or_default();
        Ok(())
    }

    /// The `<handshake/>` element that proves knowledge of `secret`.
    pub(crate) fn request(&self, secret: &Secret) -> String {
        let digest = digest(&self.stream_id, secret.expose());
        format!("<handshake>{digest}</handshake>")
    }

    pub(crate) fn classify(element: &Tree) -> HandshakeReply {
        match element.name() {
            "handshake" => HandshakeReply::Accepted,
            _ if element.is("error", STREAMS) => HandshakeReply::StreamError,
            _ => HandshakeReply::Unexpected,
        }
    }
}

/// The SHA-1 of stream id and secret (as UTF-8), in lower-case hexadecimal.
pub(crate) fn digest(id: &str, secret: &str) -> String {
    let mut sha1 = Sha1::new();
    sha1.update(id.as_bytes());
    sha1.update(secret.as_bytes());
    hex::encode(sha1.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_escapes_the_domain_and_ends_with_the_extra_attributes() {
        assert_eq!(
            ClientHandshake::new("a&b", " command='1'").header(" resumption='1'"),
            "<stream:stream xmlns='jabber:component:accept' \
             xmlns:stream='http://etherx.jabber.org/streams' to='a&amp;b' command='1' \
             resumption='1'>"
        );
    }

    #[test]
    fn only_an_error_in_the_stream_namespace_is_a_stream_error() {
        let stream_error = format!("<error xmlns='{STREAMS}'/>");
        for (element, expected) in [
            ("<handshake/>", HandshakeReply::Accepted),
            (&stream_error, HandshakeReply::StreamError),
            ("<error/>", HandshakeReply::Unexpected),
        ] {
            let element = Tree::read(element.as_bytes()).unwrap();
            assert_eq!(ClientHandshake::classify(&element), expected);
        }
    }
}
