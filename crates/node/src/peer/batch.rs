use std::hash::{DefaultHasher, Hash, Hasher};

use strum::{Display, IntoStaticStr, VariantArray};
use switchyard_listener::{Delivery, Domain};
use switchyard_registry::{Incarnation, Name, Registration, RegistrationId};

use super::Peer;

/// A run of stanzas for one destination: what a link carries, acknowledges and rejects as a whole.
#[derive(Debug)]
pub(crate) struct Parcel {
    /// Where it goes.
    pub(crate) to: Destination,
    /// The domain that its stanzas are addressed to, by which another component is found for what comes
    /// back. Stays on this node.
    pub(crate) domain: Domain,
    /// The instances of that domain when it was sent.
    pub(super) instance_set: Lineup,
    /// The stanzas. `origin` stays on this node.
    pub(crate) delivery: Delivery,
    /// Newer stanzas for the same domain have gone elsewhere. Should it come back, it is answered, for it
    /// would come behind them there (contract D2).
    pub(crate) is_overtaken: bool,
    /// Its place among the flows of its window.
    pub(super) flow: usize,
}

impl Parcel {
    /// A parcel that no link has had yet.
    pub(crate) fn new(
        to: Destination,
        domain: Domain,
        instance_set: Lineup,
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
}

/// One connection in the cluster. On released nodes, registration ids repeat across incarnations.
pub(crate) type ConnectionRef = (Incarnation, RegistrationId);

/// A component's connection to another node, by what it has registered there: all domains of the name share
/// one queue. It ends with the connection and never comes back, so whatever comes too late for it is
/// refused, and nothing newer can get in front (contract D2).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Destination {
    /// What it has registered.
    pub(crate) name: Name,
    /// Which registration of its node it is; 0: any, as nodes of earlier versions say.
    pub(crate) registration: RegistrationId,
}

impl Destination {
    /// Whether a node of cluster version 1 wrote this destination: only those name no registration.
    pub(crate) fn is_from_version_1(&self) -> bool {
        self.registration == RegistrationId(0)
    }

    /// This destination as a node of cluster version 1 reports it.
    pub(crate) fn without_registration(&self) -> Self {
        Self {
            name: self.name.clone(),
            registration: RegistrationId(0),
        }
    }

    /// Where a row of the component table leads.
    pub(crate) fn of(route: &Registration) -> Self {
        Self {
            name: route.name.clone(),
            registration: route.id,
        }
    }
}

/// Which instances a domain has. When that changes, conversations move from one to another, and what is under way
/// has to arrive before anything newer is sent (contract D2, R2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Lineup(u64);

impl<I: Hash> FromIterator<I> for Lineup {
    /// Whatever their order. One alone has all conversations, whoever it is.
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

/// Takes back what a link could not deliver: it is routed anew or answered with errors.
pub(crate) trait Returns: Send + Sync + 'static {
    /// Takes responsibility for `batches`, which `peer` will not deliver, in the order in which they were
    /// sent. Called without locks held, so that it may send on any link; must not block.
    fn returned(&self, peer: &Peer, batches: Vec<Parcel>, reason: ReturnReason);
}

/// Why a parcel came back. Metrics name it as it is displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum ReturnReason {
    /// The access rules on the receiving node forbid it. It was not delivered.
    Denied,
    /// The component's listener is `strict` and filters it.
    Filtered,
    /// The component's connection on the receiving node ended before it was written. What is left
    /// of it was not delivered.
    Lost,
    /// The receiving node has no such component. It was not delivered.
    NotHere,
    /// The component's outbox was full. It was not delivered.
    Overloaded,
    /// The peer is gone and never said whether it wrote what is left of the parcel to the
    /// component's socket: the one undecidable case of contract D1. It must not be sent to anybody
    /// else.
    PeerGone,
    /// The peer could not be reached, or is gone, and provably never had the parcel.
    Unreachable,
}
