//! Holds a user's stanzas until the room has accepted the replayed join, as the client did the
//! first time.
//!
//! biboumi discards a message without an error if it arrives while the IRC connection is still
//! opening.

use std::collections::HashMap;
use std::time::Duration;

use memchr::memmem;
use switchyard_listener::{Delivery, Domain, StanzaKind};
use tokio::time::Instant;

use super::join::{Join, JoinId};
use super::usage::JoinUsage;
use crate::instances::InstanceStreamId;
use crate::stanzas::stanzas_in;
use crate::undeliverable::{Rejections, Undeliverable};

/// A self-ping that times out tells its client to try again later (XEP-0410).
const PING_WAIT: Duration = Duration::from_secs(5);
const REQUEST_WAIT: Duration = Duration::from_secs(75);
const MESSAGE_WAIT: Duration = Duration::from_secs(300);
const MAX_BYTES: usize = 4 * 1024 * 1024;
const DELIVERY_OVERHEAD: usize = 128;

#[derive(Default)]
pub(crate) struct Gates {
    closed: HashMap<JoinId, Gate>,
    held: JoinUsage,
    released: Vec<ReleasedDelivery>,
    rejected: Rejections,
}

#[derive(Default)]
struct Gate {
    /// Each with the time at which it bounces.
    stanzas: Vec<(Option<Instant>, Delivery)>,
    bytes: usize,
}

/// Stanzas that have left a gate.
pub(crate) struct ReleasedDelivery {
    pub(crate) domain: Domain,
    /// `None` if they must be routed again.
    pub(crate) stream: Option<InstanceStreamId>,
    pub(crate) delivery: Delivery,
}

impl Gates {
    pub(super) fn is_closed(&self, id: JoinId) -> bool {
        self.closed.contains_key(&id)
    }

    pub(super) fn has_stanzas(&self, id: JoinId) -> bool {
        self.held.contains(id)
    }

    pub(super) fn close(&mut self, id: JoinId) {
        self.closed.entry(id).or_default();
    }

    /// Releases the stanzas of `join` to `stream`.
    pub(super) fn open(&mut self, join: &Join, stream: Option<InstanceStreamId>) {
        for delivery in self.remove(join.id) {
            self.released.push(ReleasedDelivery {
                domain: join.occupant.domain.clone(),
                stream,
                delivery,
            });
        }
    }

    /// Bounces the stanzas of a join that has failed.
    pub(super) fn reject(&mut self, id: JoinId) {
        let stanzas = self.remove(id).map(|it| (it, Undeliverable::Away));
        self.rejected.extend(stanzas);
    }

    fn remove(&mut self, id: JoinId) -> impl Iterator<Item = Delivery> + use<> {
        self.held.remove(id);
        let gate = self.closed.remove(&id).unwrap_or_default();
        gate.stanzas.into_iter().map(|it| it.1)
    }

    /// Keeps one stanza behind the gate of `join`.
    pub(super) fn hold(&mut self, join: &Join, delivery: Delivery, now: Instant) {
        let was_closed = self.is_closed(join.id);
        self.held.add(join.id, &join.occupant, size(&delivery));
        let gate = self.closed.entry(join.id).or_default();
        gate.bytes += size(&delivery);
        let deadline = longest_wait(&delivery.bytes).map(|it| now + it);
        gate.stanzas.push((deadline, delivery));
        if !was_closed {
            self.open(join, Some(join.location.stream));
        }
    }

    /// Bounces the stanzas of `join` that have waited too long.
    pub(super) fn expire(&mut self, join: &Join, now: Instant) {
        let is_over = |it: &mut (Option<Instant>, _)| it.0.is_some_and(|at| at <= now);
        let gate = self.closed.get_mut(&join.id);
        let over = gate.map(|it| Vec::from_iter(it.stanzas.extract_if(.., is_over)));
        for (_, delivery) in over.into_iter().flatten() {
            self.bounce(join, delivery, Undeliverable::Away);
        }
    }

    /// The gate to shorten next, while the gates are above their byte limit.
    pub(super) fn excess(&self) -> Option<JoinId> {
        self.held.newest_over(MAX_BYTES)
    }

    /// Bounces the newest stanza of `join`.
    pub(super) fn shorten(&mut self, join: &Join) {
        let gate = self.closed.get_mut(&join.id);
        match gate.and_then(|it| it.stanzas.pop()) {
            Some((_, delivery)) => self.bounce(join, delivery, Undeliverable::Overloaded),
            None => self.held.remove(join.id),
        }
    }

    fn bounce(&mut self, join: &Join, delivery: Delivery, why: Undeliverable) {
        self.held.remove(join.id);
        if let Some(gate) = self.closed.get_mut(&join.id) {
            gate.bytes -= size(&delivery);
            self.held.add(join.id, &join.occupant, gate.bytes);
        }
        self.rejected.push((delivery, why));
    }

    /// Queues `released` behind the stanzas that were released before.
    pub(crate) fn pass(&mut self, released: ReleasedDelivery) {
        self.released.push(released);
    }

    pub(crate) fn take_released(&mut self) -> Vec<ReleasedDelivery> {
        std::mem::take(&mut self.released)
    }

    pub(crate) fn take_rejected(&mut self) -> Rejections {
        std::mem::take(&mut self.rejected)
    }
}

fn size(delivery: &Delivery) -> usize {
    delivery.bytes.len() + DELIVERY_OVERHEAD
}

/// `None` for a presence, whose bounce would tell the client that the join has failed.
fn longest_wait(stanza: &[u8]) -> Option<Duration> {
    match stanzas_in(stanza).first().map(|it| it.kind) {
        Some(StanzaKind::Presence) => None,
        Some(StanzaKind::Iq) if memmem::find(stanza, b"urn:xmpp:ping").is_some() => Some(PING_WAIT),
        Some(StanzaKind::Iq) => Some(REQUEST_WAIT),
        _ => Some(MESSAGE_WAIT),
    }
}
