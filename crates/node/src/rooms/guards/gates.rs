//! Holds a user's stanzas until the room has accepted the replayed join, as the client did the
//! first time.
//!
//! biboumi discards a message without an error if it arrives while the IRC connection is still
//! opening.

use std::collections::BTreeMap;
use std::time::Duration;

use memchr::memmem;
use switchyard_listener::internal::flow::GATE_BYTES;
use switchyard_listener::internal::system::HashMap;
use switchyard_listener::{Delivery, Domain, StanzaKind};
use tokio::time::Instant;

use super::gate_order::GateOrder;
use super::stranded::Stranded;
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId};
use crate::rooms::presence::{Occupant, UserRequest};
use crate::rooms::usage::JoinUsage;
use crate::stanzas::stanzas_in;
use crate::undeliverable::{Rejections, Undeliverable};

/// A self-ping that times out tells its client to try again later (XEP-0410).
const PING_WAIT: Duration = Duration::from_secs(5);
const REQUEST_WAIT: Duration = Duration::from_secs(75);
const MESSAGE_WAIT: Duration = Duration::from_secs(300);
const DELIVERY_OVERHEAD: usize = 128;

#[derive(Default)]
pub(crate) struct Gates {
    closed: BTreeMap<JoinId, Gate>,
    held: JoinUsage,
    /// Only for joins whose stanzas are on their way from one gate to the next, on any node.
    pub(crate) orders: HashMap<JoinId, GateOrder>,
    pub(crate) stranded: Stranded,
    released: Vec<ReleasedDelivery>,
    rejected: Rejections,
}

#[derive(Default)]
struct Gate {
    stanzas: Vec<GatedStanza>,
    bytes: usize,
}

struct GatedStanza {
    delivery: Delivery,
    bounces_at: Option<Instant>,
    /// It is not for the room, and waits only for its user's login.
    is_private: bool,
}

/// Stanzas that have left a gate.
pub(crate) struct ReleasedDelivery {
    pub(crate) domain: Domain,
    /// `None` if they must be routed again.
    pub(crate) stream: Option<InstanceStreamId>,
    pub(crate) delivery: Delivery,
}

impl Gates {
    pub(crate) fn is_closed(&self, id: JoinId) -> bool {
        self.closed.contains_key(&id)
    }

    pub(crate) fn has_stanzas(&self, id: JoinId) -> bool {
        self.held.contains(id)
    }

    pub(crate) fn close(&mut self, id: JoinId) {
        self.closed.entry(id).or_default();
    }

    /// Releases the stanzas of `join` to `stream`.
    pub(crate) fn open(&mut self, join: &Join, stream: Option<InstanceStreamId>) {
        let stanzas = self.remove(join.id);
        self.release(join, stream, stanzas);
    }

    /// Like [`Self::open`], if the stanzas may have to wait at another gate. True if there were any.
    pub(crate) fn abandon(&mut self, join: &Join, stream: Option<InstanceStreamId>) -> bool {
        let stanzas = Vec::from_iter(self.remove(join.id));
        if stanzas.is_empty() {
            return false;
        }
        let mut order = self.orders.get(&join.id).cloned().unwrap_or_default();
        order.moves = order.moves.max(join.location.moves);
        order.extend(stanzas.iter().map(|stanza| &stanza.bytes[..]));
        self.release(join, stream, stanzas);
        self.orders.insert(join.id, order);
        true
    }

    /// `stanza` is routed again, and will wait at the next gate of `join`. True if that is news.
    pub(crate) fn expect(&mut self, join: &Join, stanza: &[u8]) -> bool {
        let order = self.orders.entry(join.id).or_default();
        let known = order.checksums.len();
        order.moves = order.moves.max(join.location.moves);
        order.extend([stanza]);
        order.checksums.len() > known
    }

    /// Puts the private messages at the gate of `join` first that are in the `order` of another join.
    pub(crate) fn inherit_order(&mut self, join: &Join, order: &GateOrder) {
        let stanzas = self.closed.get(&join.id).into_iter();
        let waited = stanzas
            .flat_map(|gate| &gate.stanzas)
            .filter(|stanza| stanza.is_private && order.contains(&stanza.delivery.bytes));
        for message in Vec::from_iter(waited.map(|stanza| stanza.delivery.bytes.clone())) {
            self.expect(join, &message);
        }
    }

    fn release(
        &mut self,
        join: &Join,
        stream: Option<InstanceStreamId>,
        stanzas: impl IntoIterator<Item = Delivery>,
    ) {
        let mut stanzas = Vec::from_iter(stanzas);
        if let Some(order) = self.orders.get_mut(&join.id) {
            order.restore(&mut stanzas);
        }
        for delivery in stanzas {
            self.released.push(ReleasedDelivery {
                domain: join.occupant.domain.clone(),
                stream,
                delivery,
            });
        }
    }

    /// Bounces the stanzas of a join that has failed.
    pub(crate) fn reject(&mut self, id: JoinId) {
        self.orders.remove(&id);
        let stanzas = self.remove(id).map(|it| (it, Undeliverable::Away));
        self.rejected.extend(stanzas);
    }

    /// Bounces the stanzas of a join that has ended, also those on their way from an earlier gate.
    pub(crate) fn reject_rerouted(&mut self, join: &Join, now: Instant) {
        let Some(mut order) = self.orders.remove(&join.id) else {
            return;
        };
        let mut arrived = Vec::from_iter(self.remove(join.id));
        order.restore(&mut arrived);
        arrived
            .into_iter()
            .for_each(|delivery| self.refuse(delivery));
        let (domain, hold) = (&join.occupant.domain, join.location.hold);
        self.stranded.mark(domain, (join.id, order), hold, now);
    }

    fn remove(&mut self, id: JoinId) -> impl Iterator<Item = Delivery> + use<> {
        self.held.remove(id);
        let gate = self.closed.remove(&id).unwrap_or_default();
        gate.stanzas.into_iter().map(|stanza| stanza.delivery)
    }

    /// Keeps one stanza behind the closed gate of `join`.
    pub(crate) fn hold(&mut self, join: &Join, delivery: Delivery, is_private: bool, now: Instant) {
        self.held.add(join.id, &join.occupant, size(&delivery));
        let gate = self.closed.entry(join.id).or_default();
        gate.bytes += size(&delivery);
        let bounces_at = longest_wait(&delivery.bytes).map(|it| now + it);
        gate.stanzas.push(GatedStanza {
            delivery,
            bounces_at,
            is_private,
        });
    }

    /// Bounces the stanzas of `join` that have waited too long.
    pub(crate) fn expire(&mut self, join: &Join, now: Instant) {
        let over = self.take(join, |stanza| stanza.bounces_at.is_some_and(|at| at <= now));
        self.rejected.extend(
            over.into_iter()
                .map(|delivery| (delivery, Undeliverable::Away)),
        );
    }

    /// Releases the private messages that wait with the stanzas of `join`.
    pub(crate) fn release_private(&mut self, join: &Join) {
        let messages = self.take(join, |stanza| stanza.is_private);
        self.release(join, Some(join.location.stream), messages);
    }

    /// Routes those again whose recipient `has_moved` to another instance. Newer ones go there at once.
    pub(crate) fn reroute_private(&mut self, join: &Join, has_moved: impl Fn(&Occupant) -> bool) {
        let messages = self.take(join, |stanza| {
            let bytes = &stanza.delivery.bytes;
            let request = || UserRequest::parse(bytes, stanzas_in(bytes).first()?);
            stanza.is_private && request().is_some_and(|(addresses, _)| has_moved(&addresses))
        });
        if !messages.is_empty() {
            self.release(join, None, messages);
        }
    }

    fn take(
        &mut self,
        join: &Join,
        is_meant: impl FnMut(&mut GatedStanza) -> bool,
    ) -> Vec<Delivery> {
        let Some(gate) = self.closed.get_mut(&join.id) else {
            return Vec::new();
        };
        let taken = Vec::from_iter(
            gate.stanzas
                .extract_if(.., is_meant)
                .map(|stanza| stanza.delivery),
        );
        taken
            .iter()
            .for_each(|delivery| self.discount(join, delivery));
        taken
    }

    /// The gate to shorten next, while the gates are above their byte limit.
    pub(crate) fn excess(&self) -> Option<JoinId> {
        self.held.newest_over(GATE_BYTES)
    }

    /// Bounces the newest stanza of `join`.
    pub(crate) fn shorten(&mut self, join: &Join) {
        let gate = self.closed.get_mut(&join.id);
        match gate.and_then(|it| it.stanzas.pop()) {
            Some(GatedStanza { delivery, .. }) => {
                self.discount(join, &delivery);
                self.rejected.push((delivery, Undeliverable::Overloaded));
            }
            None => self.held.remove(join.id),
        }
    }

    fn discount(&mut self, join: &Join, delivery: &Delivery) {
        self.held.remove(join.id);
        if let Some(gate) = self.closed.get_mut(&join.id) {
            gate.bytes -= size(delivery);
            self.held.add(join.id, &join.occupant, gate.bytes);
        }
    }

    /// Queues `released` behind the stanzas that were released before.
    pub(crate) fn pass(&mut self, released: ReleasedDelivery) {
        self.released.push(released);
    }

    /// Bounces stanzas that can neither wait nor pass.
    pub(crate) fn refuse(&mut self, delivery: Delivery) {
        self.rejected.push((delivery, Undeliverable::Away));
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
