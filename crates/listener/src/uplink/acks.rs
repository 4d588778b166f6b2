//! Acknowledges the server's stanzas to `deploy/prosody/mod_switchyard.lua` (contract U15), which
//! describes the protocol.

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::timers::OWN_STALL;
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
    /// Cancelled before [`RELEASE`] is written.
    released: CancellationToken,
    pub(super) idle_since: Option<Instant>,
    /// The server has bounced the remaining input, or has sent it to another connection.
    pub(super) is_outdated: bool,
}

impl InputAcks {
    pub(super) const fn new(responder: Responder, released: CancellationToken) -> Self {
        Self {
            responder,
            received: 0,
            released,
            idle_since: None,
            is_outdated: false,
        }
    }

    /// A node that was frozen finds old input on a connection that the server has ended meanwhile.
    pub(super) fn check_server(&mut self, is_hung_up: impl FnOnce() -> bool) {
        let may_be_old = self
            .idle_since
            .take()
            .is_some_and(|at| at.elapsed() > OWN_STALL);
        self.is_outdated |= may_be_old && !self.released.is_cancelled() && is_hung_up();
    }

    /// No acknowledgement will follow.
    pub(super) fn give_up(&mut self) {
        self.is_outdated |= !self.released.is_cancelled();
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
