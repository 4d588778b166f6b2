//! Chooses among the instances of a domain (contract R2, B1, B2). No I/O.

use memchr::{memchr2, memmem};
use switchyard_listener::{Domain, Stanza, Tree, jid};
use switchyard_registry::{
    InstanceId, NodeId, Placement, Policy, Precedence, Rank, RegistrationId,
};

use crate::instances::{Tag, hash, mix};
use crate::stanzas::{is_request, is_response};

/// What the choice needs to know about an instance.
#[derive(Debug, Clone)]
pub(crate) struct BalanceCandidate {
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
    pub(crate) is_pending_successor: bool,
}

/// The rule that maps stanzas to indexes in a list of candidates.
#[derive(Debug, Default)]
pub(crate) struct Selector {
    pub(crate) policy: Policy,
    /// The instances that take new traffic.
    active: Vec<ActiveInstance>,
    /// Each tag with the index of its instance.
    tags: Vec<(Tag, usize)>,
    /// Receives untagged responses. Only a sole instance sends untagged requests, and all others
    /// joined after it.
    oldest: Option<usize>,
}

#[derive(Debug)]
struct ActiveInstance {
    index: usize,
    node: NodeId,
    seed: u64,
}

impl Selector {
    /// `preferred` is this node, if the routing chain prefers its instances. `None` if
    /// no candidate may take traffic.
    pub(crate) fn new(
        domain: &Domain,
        candidates: &[BalanceCandidate],
        preferred: Option<NodeId>,
    ) -> Option<Self> {
        let policy = candidates
            .iter()
            .min_by_key(|it| it.rank.is_none())?
            .placement
            .policy;
        let mut active: Vec<_> = candidates.iter().enumerate().collect();
        let mut prefer = |is_better: &dyn Fn(&BalanceCandidate) -> bool| {
            if active.iter().any(|(_, it)| is_better(it)) {
                active.retain(|(_, it)| is_better(it));
            }
        };
        prefer(&|it| !it.is_pending_successor);
        if policy == Policy::Local {
            prefer(&|it| !it.is_held);
            prefer(&|it| !it.placement.is_draining);
            prefer(&|it| Some(it.node) == preferred);
        }
        if policy == Policy::Standby {
            // An unreachable node may feed its instance until the table drops that instance.
            let key = |it: &BalanceCandidate| {
                Some((Precedence::of(it.placement, it.rank?), it.node, it.id))
            };
            let listed = active.into_iter().filter(|(_, it)| it.rank.is_some());
            active = vec![listed.min_by_key(|(_, it)| key(it))?];
        } else {
            prefer(&|it| it.is_reachable || it.is_held);
            prefer(&|it| it.rank.is_some());
            prefer(&|it| !it.placement.is_draining);
        }
        let seed = |it: &BalanceCandidate| match it.rank.filter(|_| policy != Policy::Local) {
            Some(rank) => hash(&[&rank.slot.to_be_bytes()]),
            None => hash(&[&it.instance.0.1.0.to_be_bytes()]),
        };
        let oldest = candidates
            .iter()
            .enumerate()
            .min_by_key(|(_, it)| order(it));
        let ids = candidates.iter().map(|it| it.instance).zip(0..);
        // A pending successor tags its requests with its own id until it takes over. Another
        // instance can have that id afterwards.
        let own_ids = candidates.iter().map(|it| InstanceId((it.node, it.id)));
        let former_ids = own_ids
            .zip(0_usize..)
            .filter(|(id, index)| *id != candidates[*index].instance);
        Some(Self {
            policy,
            active: active
                .into_iter()
                .map(|(index, it)| ActiveInstance {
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
                .filter(|(_, it)| candidates.len() > 1 && (it.is_reachable || it.is_held))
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

    /// The instance that receives `stanza`. `None` for a response to an instance that is not a
    /// candidate.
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

    /// Rendezvous hashing on one of two addresses as written. When an instance joins or leaves,
    /// only its share moves.
    pub(crate) fn for_pair(&self, domain: &Domain, from: &[u8], to: &[u8]) -> usize {
        let address = if self.policy == Policy::Recipient {
            to
        } else {
            from
        };
        let bare = jid::bare_prepared(address).unwrap_or_default();
        let (key, active) = (hash(&[bare.as_bytes()]), self.active.iter());
        let chosen = if self.policy == Policy::Local {
            // All nodes must choose the node by this weight.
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

fn order(candidate: &BalanceCandidate) -> u64 {
    candidate.rank.map_or(u64::MAX, |it| it.order)
}

/// Matches every version of XEP-0355.
const DELEGATION_NS_PREFIX: &str = "urn:xmpp:delegation:";

/// The user behind a delegated iq (XEP-0355): the bare JID that sent the iq which `stanza`
/// forwards. `None` unless a server sends `stanza`.
#[inline]
fn delegating_user(bytes: &[u8], stanza: &Stanza) -> Option<String> {
    let xml = stanza.span.of(bytes);
    let is_candidate = is_request(bytes, stanza)
        && memchr2(b'@', b'/', stanza.sender_in(bytes)).is_none()
        && memmem::find(xml, DELEGATION_NS_PREFIX.as_bytes()).is_some();
    let iq = is_candidate.then(|| Tree::read(xml))??;
    let is_wrapper =
        |it: &&Tree| it.name() == "delegation" && it.namespace().starts_with(DELEGATION_NS_PREFIX);
    let delegation = iq.children.iter().find(is_wrapper)?;
    let forwarded = delegation.child("forwarded", "urn:xmpp:forward:0")?;
    let inner = forwarded.children.iter().find(|it| it.name() == "iq")?;
    Some(inner.attribute("from")?.split('/').next()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanzas::{StanzaBuffer, stanzas_in};

    fn bot() -> Domain {
        Domain::prepare("bot.example").unwrap()
    }

    /// Instance `n` is the `n`th oldest, and two instances share each node.
    fn candidates(policy: Policy, instances: &[u64]) -> Vec<BalanceCandidate> {
        let candidate = |n: &u64| BalanceCandidate {
            node: NodeId(11 * (1 + n / 2)),
            id: RegistrationId(*n),
            instance: InstanceId((NodeId(11 * (1 + n / 2)), RegistrationId(*n))),
            placement: Placement {
                policy,
                ..Placement::default()
            },
            rank: Some(Rank {
                order: *n,
                slot: *n as u32,
            }),
            is_reachable: true,
            is_held: false,
            is_pending_successor: false,
        };
        instances.iter().map(candidate).collect()
    }

    fn choice(candidates: &[BalanceCandidate], xml: &str) -> Option<u64> {
        let selector = Selector::new(&bot(), candidates, None)?;
        let index = selector.choose(&bot(), xml.as_bytes(), &stanzas_in(xml.as_bytes())[0])?;
        Some(candidates[index].id.0)
    }

    #[test]
    fn contract_r2_b1_traffic_spreads_and_only_the_lost_share_moves() {
        for policy in [Policy::Local, Policy::Sender, Policy::Recipient] {
            let (hashed, other) = if policy == Policy::Recipient {
                ("to", "from")
            } else {
                ("from", "to")
            };
            let mut shares = [0; 4];
            for user in 0..2000 {
                let xml =
                    format!("<message {hashed}='é{user}@bot.example' {other}='a@bot.example'/>");
                let respelled = format!(
                    "<presence {hashed}='&#xC9;{user}@BOT.example/r' {other}='b@bot.example'/>"
                );
                let before = choice(&candidates(policy, &[0, 1, 2, 3]), &xml);
                shares[before.unwrap() as usize] += 1;
                assert_eq!(
                    choice(&candidates(policy, &[3, 1, 0, 2]), &respelled),
                    before
                );
                assert_eq!(
                    choice(&candidates(policy, &[0, 2, 3]), &xml) == before,
                    before != Some(1)
                );
            }
            assert!(
                shares.iter().all(|it| (430..570).contains(it)),
                "{policy}: {shares:?}"
            );
        }
    }

    #[test]
    fn contract_b1_only_the_table_promotes_a_standby() {
        let mut all = candidates(Policy::Standby, &[4, 1, 2]);
        all[1].is_reachable = false;
        assert_eq!(choice(&all, "<message/>"), Some(1));
        all[1].placement.is_draining = true;
        assert_eq!(choice(&all, "<message/>"), Some(2));
        all.iter_mut().for_each(|it| it.rank = None);
        assert_eq!(choice(&all, "<message/>"), None);
    }

    #[test]
    fn contract_b2_a_response_follows_the_tag_of_its_own_domain() {
        let mut all = candidates(Policy::Standby, &[0, 1, 2]);
        all[0].placement.is_draining = true;
        let tagged = |domain: &str, kind: &str| {
            let (xml, mut out) = (
                format!("<iq type='{kind}' id=\"a'&amp;\"/>"),
                StanzaBuffer::default(),
            );
            let tag = Tag::new(&Domain::prepare(domain).unwrap(), all[2].instance);
            tag.write(xml.as_bytes(), &stanzas_in(xml.as_bytes())[0], &mut out);
            String::from_utf8(out.into_parts().0.into()).unwrap()
        };
        assert_eq!(choice(&all, &tagged("bot.example", "error")), Some(2));
        assert_eq!(choice(&all, &tagged("bot.example", "get")), Some(1));
        assert_eq!(choice(&all, &tagged("other.example", "result")), Some(0));
        assert_eq!(choice(&all[..1], &tagged("bot.example", "result")), None);
    }

    #[test]
    fn contract_b1_only_a_server_delegates_for_a_user() {
        for policy in [Policy::Local, Policy::Sender] {
            let all = candidates(policy, &[0, 1, 2, 3]);
            let of = |from: &str| choice(&all, &format!("<message from='{from}'/>"));
            for user in 0..40 {
                let wrapped = |from: &str, version: u8| {
                    let xml = format!(
                        "<iq type='set' from='{from}'><d:delegation xmlns:d='urn:xmpp:delegation:{version}'>\
                     <forwarded xmlns='urn:xmpp:forward:0'><iq xmlns='jabber:client' \
                     from='&#x55;{user}@chat.example/a&amp;b'/></forwarded></d:delegation></iq>"
                    );
                    choice(&all, &xml)
                };
                let own = of(&format!("u{user}@chat.example"));
                assert_eq!([1, 2].map(|it| wrapped("chat.example", it)), [own; 2]);
                assert_eq!(wrapped("eve@chat.example", 2), of("eve@chat.example"));
            }
        }
    }

    /// Releases must agree on these values, or traffic moves and responses are lost during an
    /// upgrade.
    #[test]
    fn contract_b1_b2_golden_choices_and_tags() {
        for (policy, expected) in [
            (Policy::Local, "44323044211414222330420001032231"),
            (Policy::Sender, "41221340131104101220244300442442"),
            (Policy::Recipient, "31020122240110441020012301213340"),
        ] {
            let all = candidates(policy, &[0, 1, 2, 3, 4]);
            let chosen = (0..32).map(|user| {
                let xml =
                    format!("<message from='u{user}@chat.example/a' to='r{user}@bot.example/b'/>");
                choice(&all, &xml).unwrap().to_string()
            });
            assert_eq!(chosen.collect::<String>(), expected, "{policy}");
        }
        let (xml, mut out) = (b"<iq id='1'/>", StanzaBuffer::default());
        let tag = Tag::new(&bot(), InstanceId((NodeId(11), RegistrationId(7))));
        tag.write(xml, &stanzas_in(xml)[0], &mut out);
        assert_eq!(
            String::from_utf8(out.into_parts().0.into()).unwrap(),
            "<iq id='swyd-faaba128faef72f3-1'/>"
        );
    }

    #[test]
    fn contract_b2_an_instances_id_outranks_the_same_id_of_a_former_successor() {
        let mut both = candidates(Policy::Sender, &[0, 2]);
        (both[0].instance, both[1].instance) = (both[1].instance, both[0].instance);
        let selector = Selector::new(&bot(), &both, None).unwrap();
        for (index, candidate) in both.iter().enumerate() {
            let tag = Tag::new(&bot(), candidate.instance);
            let found = selector.tags.iter().find(|it| it.0 == tag);
            assert_eq!(found.unwrap().1, index);
        }
    }
}
