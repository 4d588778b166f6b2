//! The namespaces and stream header of server-to-server streams.

use bytes::{BufMut, BytesMut};

use crate::xmpp::Domain;
use crate::xmpp::xml::{STREAMS, escape};

/// The content namespace of streams between servers (RFC 6120 §4.8.2).
pub(super) const SERVER: &str = "jabber:server";
/// Dialback (XEP-0220).
pub(super) const DIALBACK: &str = "jabber:server:dialback";
/// The stream feature for dialback with errors (XEP-0220 §2.5).
pub(super) const DIALBACK_FEATURE: &str = "urn:xmpp:features:dialback";
/// STARTTLS (RFC 6120 §5).
pub(super) const TLS: &str = "urn:ietf:params:xml:ns:xmpp-tls";
/// SASL (RFC 6120 §6).
pub(super) const SASL: &str = "urn:ietf:params:xml:ns:xmpp-sasl";
/// Acknowledgements (XEP-0198).
pub(super) const ACKS: &str = crate::wire::SM;
/// The limits of a stream (XEP-0478).
pub(super) const LIMITS: &str = "urn:xmpp:stream-limits:0";

pub(super) const END: &[u8] = b"</stream:stream>";

/// Appends a stream header. Only the receiving side sets an `id`.
pub(super) fn write_header(
    from: Option<&Domain>,
    to: Option<&Domain>,
    id: Option<&str>,
    has_version: bool,
    out: &mut BytesMut,
) {
    out.put_slice(b"<?xml version='1.0'?><stream:stream");
    let mut attribute = |name: &str, value: Option<&str>| {
        if let Some(value) = value {
            out.put_u8(b' ');
            out.put_slice(name.as_bytes());
            out.put_slice(b"='");
            escape(value, out);
            out.put_u8(b'\'');
        }
    };
    attribute("xmlns", Some(SERVER));
    attribute("xmlns:stream", Some(STREAMS));
    attribute("xmlns:db", Some(DIALBACK));
    attribute("from", from.map(Domain::as_str));
    attribute("to", to.map(Domain::as_str));
    attribute("id", id);
    attribute("version", has_version.then_some("1.0"));
    out.put_u8(b'>');
}
