//! The unit that a link carries: a batch of stanzas, its destination, and its return on failure.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use strum::{Display, IntoStaticStr, VariantArray};
use switchyard_listener::{Delivery, Domain, Origin, Outbox, Sender};
use switchyard_registry::{Incarnation, Name, Registration, RegistrationId};

use super::LinkPeer;

/// A run of stanzas for one destination, which a link sends, acknowledges and rejects as a unit.
#[derive(Debug)]
pub(crate) struct LinkBatch {
    pub(crate) to: Destination,
    /// The domain that the stanzas are addressed to, used to reroute a returned batch. Not sent to
    /// the peer.
    pub(crate) domain: Domain,
    /// The instances of `domain` when the batch was sent.
    pub(super) instance_set: InstanceSetHash,
    /// The stanzas. `origin` is not sent to the peer.
    pub(crate) delivery: Delivery,
    /// Newer stanzas for the same domain took another route. If this batch is returned it must
    /// bounce, because rerouting would deliver it after them (contract D2).
    pub(crate) is_overtaken: bool,
    /// The id of its flow in the send window.
    pub(super) flow: usize,
}

impl LinkBatch {
    /// Creates a batch that is not queued on any link yet.
    pub(crate) fn new(
        to: Destination,
        domain: Domain,
        instance_set: InstanceSetHash,
        delivery: Delivery,
    ) -> Self {
        Self {
            to,
            domain,
            instance_set,
            delivery,
            is_overtaken: false,
            flow: 0,
        }
    }

    /// Returns a copy to bounce. What stays has the `fenced` sender, so it is never sent again or
    /// bounced.
    pub(super) fn abandon(&mut self, fenced: &Arc<Sender>) -> Delivery {
        let original = &mut self.delivery;
        let substitute = original.origin.as_ref().map(|origin| Origin {
            sender: Arc::clone(fenced),
            number: origin.number,
        });
        Delivery {
            origin: std::mem::replace(&mut original.origin, substitute),
            since: original.since,
            ..Delivery::reply(original.bytes.clone(), original.count)
        }
    }

    /// Whether it comes from the connection of `outbox`.
    pub(super) fn is_from(&self, outbox: &Arc<Outbox>) -> bool {
        let origin = self.delivery.origin.as_ref();
        origin.is_some_and(|origin| Arc::ptr_eq(&origin.sender.outbox, outbox))
    }
}

/// One connection in the cluster.
pub(crate) type ConnectionRef = (Incarnation, RegistrationId);

/// A component connection on another node, identified by its registration. All domains of the name
/// share one queue.
///
/// A destination ends with its connection and is never reused. Late batches are therefore rejected,
/// and cannot be delivered after newer ones (contract D2).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Destination {
    /// The registered name.
    pub(crate) name: Name,
    /// The registration on that node.
    pub(crate) registration: RegistrationId,
}

impl Destination {
    /// The destination for a row of the component table.
    pub(crate) fn of(route: &Registration) -> Self {
        Self {
            name: route.name.clone(),
            registration: route.id,
        }
    }
}

/// A hash of a domain's set of instances.
///
/// When the set changes, conversations move between instances, so batches in flight must arrive
/// before newer ones are sent (contract D2, R2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct InstanceSetHash(u64);

impl<I: Hash> FromIterator<I> for InstanceSetHash {
    /// The order does not matter. All single instances hash alike, because a lone instance has
    /// every conversation.
    fn from_iter<T: IntoIterator<Item = I>>(instances: T) -> Self {
        let (mut count, mut sum) = (0, 0_u64);
        for instance in instances {
            let mut hasher = DefaultHasher::new();
            instance.hash(&mut hasher);
            sum = sum.wrapping_add(hasher.finish());
            count += 1;
        }
        match count {
            0 | 1 => Self::default(),
            _ => Self(sum),
        }
    }
}

/// Receives the batches that a link could not deliver, to reroute or bounce them.
pub(crate) trait ReturnSink: Send + Sync + 'static {
    /// Takes responsibility for `batches`, which `peer` will not deliver, in sending order.
    ///
    /// Called with no locks held, so it may send on any link. Must not block.
    fn returned(&self, peer: &LinkPeer, batches: Vec<LinkBatch>, reason: ReturnReason);
}

/// Why a batch was returned. The `Display` form is a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum ReturnReason {
    /// The access rules on the receiving node forbid it. It was not delivered.
    Denied,
    /// The component's listener is `strict` and filters it.
    Filtered,
    /// The component's connection on the receiving node ended before the batch was fully written.
    /// The returned part was not delivered.
    Lost,
    /// The receiving node has no such component. It was not delivered.
    NotHere,
    /// The component's outbox was full. It was not delivered.
    Overloaded,
    /// The peer is gone and never reported whether it wrote the returned part to the component: the
    /// one undecidable case of contract D1. The batch must not be rerouted.
    PeerGone,
    /// The peer is unreachable or gone, and provably never received the batch.
    Unreachable,
}
