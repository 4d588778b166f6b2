//! Acknowledges the server's stanzas to `deploy/prosody/mod_switchyard.lua` (contract U15), which
//! describes the protocol.

use crate::wire::{Responder, RouteSession, SM, ack_element};
use crate::xmpp::{Stanza, StanzaKind, Tree};

const PROTOCOL: &str = "urn:switchyard:uplink:0";

/// Makes this node responsible for all stanzas of the connection, including later ones.
pub(super) const RELEASE: &[u8] = b"<release xmlns='urn:switchyard:uplink:0'/>";

/// Adds the attribute to `handshake` without which the module makes no offer. A server gets it only
/// if its `stream_id` is a UUID, as Prosody's is.
pub(super) fn announce(handshake: &[u8], stream_id: &str) -> Vec<u8> {
    let is_uuid = stream_id.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    match handshake.strip_prefix(b"<handshake").filter(|_| is_uuid) {
        Some(rest) => [format!("<handshake acks='{PROTOCOL}'").as_bytes(), rest].concat(),
        None => handshake.to_vec(),
    }
}

/// Whether the server's response to the handshake offers acknowledgements.
pub(super) fn is_offer(response: &Tree) -> bool {
    response.attribute("acks") == Some(PROTOCOL)
}

pub(super) fn is_request(buffer: &[u8], element: &Stanza) -> bool {
    element.kind == StanzaKind::Other
        && Tree::read(element.span.of(buffer)).is_some_and(|it| it.is("r", SM))
}

/// The reader's side of an acknowledged uplink.
pub(super) struct InputAcks {
    responder: Responder,
    /// Stanzas that the server has sent, modulo 2³².
    received: u32,
}

impl InputAcks {
    pub(super) const fn new(responder: Responder) -> Self {
        Self {
            responder,
            received: 0,
        }
    }

    pub(super) const fn note_stanza(&mut self) {
        self.received = self.received.wrapping_add(1);
    }

    /// Handles a request. `session` must be flushed.
    pub(super) fn respond(&self, session: &mut impl RouteSession) {
        self.responder.respond(self.received, session.checkpoints());
    }

    /// Precedes the closing tag. The node delivers or bounces what it has read (contract U13), so
    /// the server bounces only the stanzas that cross the tag.
    pub(super) fn last_ack(&self) -> String {
        ack_element(self.received)
    }
}
