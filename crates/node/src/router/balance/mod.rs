//! Chooses among the instances of a domain (contract R2, B1, B2). No I/O.

mod delegation;
#[cfg(test)]
mod tests;

use switchyard_listener::{Domain, Stanza, jid};
use switchyard_registry::{InstanceId, NodeId, Placement, Policy, Rank, RegistrationId};

use self::delegation::delegating_user;
use crate::instances::{Tag, hash, mix};
use crate::stanzas::is_response;

/// What the choice needs to know about an instance.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) id: RegistrationId,
    pub(crate) instance: InstanceId,
    pub(crate) placement: Placement,
    /// `None` for an instance of this node that the table does not list.
    pub(crate) rank: Option<Rank>,
    pub(crate) is_reachable: bool,
    /// It has no connection at the moment, and keeps its role and share (contract C1).
    pub(crate) is_held: bool,
    /// It waits to continue an instance on a silent node (contract C2).
    pub(crate) is_heir: bool,
}

/// The rule that maps stanzas to indexes in a list of candidates.
#[derive(Debug, Default)]
pub(crate) struct Selector {
    pub(crate) policy: Policy,
    /// The instances that take new traffic.
    active: Vec<Active>,
    /// With the index of their instance.
    tags: Vec<(Tag, usize)>,
    /// Receives untagged responses. Only a sole instance sends untagged requests, and all others joined after it.
    oldest: Option<usize>,
}

#[derive(Debug)]
struct Active {
    index: usize,
    node: NodeId,
    seed: u64,
}

impl Selector {
    /// `preferred` is this node, if the routing chain prefers its instances. `uses_tags` is false beside older releases.
    /// `None` if no candidate may take traffic.
    pub(crate) fn new(
        domain: &Domain,
        candidates: &[Candidate],
        preferred: Option<NodeId>,
        uses_tags: bool,
    ) -> Option<Self> {
        let policy = candidates
            .iter()
            .min_by_key(|it| it.rank.is_none())?
            .placement
            .policy;
        let mut active: Vec<_> = candidates.iter().enumerate().collect();
        let mut prefer = |is_better: &dyn Fn(&Candidate) -> bool| {
            if active.iter().any(|(_, it)| is_better(it)) {
                active.retain(|(_, it)| is_better(it));
            }
        };
        prefer(&|it| !it.is_heir);
        if policy == Policy::Local {
            prefer(&|it| !it.is_held);
            prefer(&|it| !it.placement.is_draining);
            prefer(&|it| Some(it.node) == preferred);
        }
        // Under `standby`, an unreachable node may feed its instance until the table drops that instance.
        if policy != Policy::Standby {
            prefer(&|it| it.is_reachable || it.is_held);
        }
        prefer(&|it| it.rank.is_some());
        prefer(&|it| !it.placement.is_draining);
        if policy == Policy::Standby {
            let listed = active.into_iter().filter(|(_, it)| it.rank.is_some());
            active = vec![listed.min_by_key(|(_, it)| (order(it), it.node, it.id))?];
        }
        let seed = |it: &Candidate| match it.rank.filter(|_| policy != Policy::Local) {
            Some(rank) => hash(&[&rank.slot.to_be_bytes()]),
            None => hash(&[&it.instance.0.1.0.to_be_bytes()]),
        };
        let oldest = candidates
            .iter()
            .enumerate()
            .min_by_key(|(_, it)| order(it));
        let ids = candidates.iter().map(|it| it.instance).zip(0..);
        // An heir tags its requests with its own id until it inherits. Another instance can have that id afterwards.
        let own_ids = candidates.iter().map(|it| InstanceId((it.node, it.id)));
        let former_ids = own_ids
            .zip(0_usize..)
            .filter(|(id, index)| *id != candidates[*index].instance);
        Some(Self {
            policy,
            active: active
                .into_iter()
                .map(|(index, it)| Active {
                    index,
                    node: it.node,
                    seed: seed(it),
                })
                .collect(),
            tags: ids
                .chain(former_ids)
                .map(|(id, index)| (Tag::new(domain, id), index))
                .collect(),
            oldest: oldest
                .filter(|(_, it)| uses_tags && (it.is_reachable || it.is_held))
                .map(|(index, _)| index),
        })
    }

    /// Whether the instance takes new traffic.
    pub(crate) fn is_active(&self, index: usize) -> bool {
        self.active
            .binary_search_by_key(&index, |it| it.index)
            .is_ok()
    }

    /// The index and hash seed of each instance that takes new traffic.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = (usize, u64)> {
        self.active.iter().map(|it| (it.index, it.seed))
    }

    /// Whether the choice depends on the sender.
    pub(crate) fn needs_sender(&self) -> bool {
        self.active.len() > 1 && self.policy != Policy::Recipient
    }

    /// The instance that receives `stanza`. `None` for a response to an instance that is not a candidate.
    #[inline]
    pub(crate) fn choose(&self, domain: &Domain, bytes: &[u8], stanza: &Stanza) -> Option<usize> {
        if is_response(bytes, stanza) {
            let is_ours = |tag: &Tag| {
                self.tags
                    .first()
                    .is_some_and(|(it, _)| it.has_domain_of(*tag))
            };
            if let Some(tag) = Tag::of(bytes, stanza).filter(is_ours) {
                return self.tags.iter().find(|(it, _)| *it == tag).map(|it| it.1);
            }
            if self.oldest.is_some() {
                return self.oldest;
            }
        }
        Some(match &self.active[..] {
            [] => 0,
            [only] => only.index,
            _ => {
                let user = self.needs_sender().then(|| delegating_user(bytes, stanza));
                let user = user.flatten();
                let from = user.as_ref().map(String::as_bytes);
                let from = from.unwrap_or_else(|| stanza.sender_in(bytes));
                self.for_pair(domain, from, stanza.recipient_in(bytes))
            }
        })
    }

    /// Rendezvous hashing on one of two addresses as written. When an instance joins or leaves, only its share moves.
    pub(crate) fn for_pair(&self, domain: &Domain, from: &[u8], to: &[u8]) -> usize {
        let address = if self.policy == Policy::Recipient {
            to
        } else {
            from
        };
        let bare = jid::bare_prepared(address).unwrap_or_default();
        let (key, active) = (hash(&[bare.as_bytes()]), self.active.iter());
        let chosen = if self.policy == Policy::Local {
            // Released nodes choose the node by this weight.
            let weight = |node: NodeId| {
                hash(&[
                    &node.0.to_be_bytes(),
                    bare.as_bytes(),
                    &[0],
                    domain.as_str().as_bytes(),
                ])
            };
            let is_one_node = self.active.iter().all(|it| it.node == self.active[0].node);
            active.max_by_key(|it| ((!is_one_node).then(|| weight(it.node)), mix(key ^ it.seed)))
        } else {
            active.max_by_key(|it| mix(key ^ it.seed))
        };
        chosen.map_or(0, |it| it.index)
    }
}

fn order(candidate: &Candidate) -> u64 {
    candidate.rank.map_or(u64::MAX, |it| it.order)
}
