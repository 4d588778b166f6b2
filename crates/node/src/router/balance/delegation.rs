//! Finds the user behind an iq that a server has delegated (XEP-0355).

use memchr::{memchr2, memmem};
use switchyard_listener::{Stanza, Tree};

use crate::stanzas::is_request;

/// Of all versions.
const NAMESPACE: &str = "urn:xmpp:delegation:";

/// The bare JID that sent the iq which `stanza` forwards, if a server sends `stanza`.
#[inline]
pub(super) fn delegating_user(bytes: &[u8], stanza: &Stanza) -> Option<String> {
    let xml = stanza.span.of(bytes);
    let is_candidate = is_request(bytes, stanza)
        && memchr2(b'@', b'/', stanza.sender_in(bytes)).is_none()
        && memmem::find(xml, NAMESPACE.as_bytes()).is_some();
    let iq = is_candidate.then(|| Tree::read(xml))??;
    let is_wrapper =
        |it: &&Tree| it.name() == "delegation" && it.namespace().starts_with(NAMESPACE);
    let delegation = iq.children.iter().find(is_wrapper)?;
    let forwarded = delegation.child("forwarded", "urn:xmpp:forward:0")?;
    let inner = forwarded.children.iter().find(|it| it.name() == "iq")?;
    Some(inner.attribute("from")?.split('/').next()?.to_owned())
}
