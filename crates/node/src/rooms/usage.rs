//! Chooses the join to evict from a full store, so that one sender or domain cannot take all of it
//! (contract G3).
//!
//! Anybody may use free space. Each join is charged to its room's domain, within that to its user's
//! server, and within that to its user. It is also charged to its user across all domains.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;

use switchyard_listener::internal::system::{HashMap, RandomState};

use super::join::JoinId;
use super::xml::Occupant;

/// A keyed hash of the addresses that the members of a group have in common.
type GroupKey = u64;
/// The roots of the group tree: the parent of the users' cross-domain groups, and that of the
/// domains.
const USERS: GroupKey = 0;
const DOMAINS: GroupKey = 1;
/// A group is large if it uses more than `limit / LARGE_PART`. Large users are evicted from first.
const LARGE_PART: usize = 32;

/// The bytes that each join and each group of joins uses in one store.
#[derive(Default)]
pub(super) struct JoinUsage {
    hasher: RandomState,
    joins: BTreeMap<JoinId, (GroupKeys, usize)>,
    members: BTreeSet<(GroupKey, JoinId)>,
    totals: HashMap<GroupKey, usize>,
    /// `(parent, total, group)`, which sorts each parent's children by size.
    ranking: BTreeSet<(GroupKey, usize, GroupKey)>,
    bytes: usize,
}

#[derive(Clone, Copy)]
struct GroupKeys {
    user: GroupKey,
    domain: GroupKey,
    server_in_domain: GroupKey,
    user_in_domain: GroupKey,
}

impl GroupKeys {
    const fn with_parents(self) -> [(GroupKey, GroupKey); 4] {
        [
            (USERS, self.user),
            (DOMAINS, self.domain),
            (self.domain, self.server_in_domain),
            (self.server_in_domain, self.user_in_domain),
        ]
    }
}

fn domain_of(bare: &str) -> Option<&str> {
    bare.rsplit('@').next()
}

fn user_in_domain(hasher: &RandomState, occupant: &Occupant) -> GroupKey {
    hasher.hash_one((3, domain_of(occupant.room()), occupant.bare_user()))
}

impl JoinUsage {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `bytes` more to the join.
    pub(super) fn add(&mut self, id: JoinId, occupant: &Occupant, bytes: usize) {
        let (groups, size) = self.joins.entry(id).or_insert_with(|| {
            let (domain, user) = (domain_of(occupant.room()), occupant.bare_user());
            let server = domain_of(user);
            let groups = GroupKeys {
                user: self.hasher.hash_one((0, user)),
                domain: self.hasher.hash_one((1, domain)),
                server_in_domain: self.hasher.hash_one((2, domain, server)),
                user_in_domain: user_in_domain(&self.hasher, occupant),
            };
            (groups, 0)
        });
        *size += bytes;
        self.bytes += bytes;
        for (parent, group) in groups.with_parents() {
            self.members.insert((group, id));
            self.change_total(parent, group, |it| it + bytes);
        }
    }

    pub(super) fn remove(&mut self, id: JoinId) {
        let Some((groups, bytes)) = self.joins.remove(&id) else {
            return;
        };
        self.bytes -= bytes;
        for (parent, group) in groups.with_parents() {
            self.members.remove(&(group, id));
            self.change_total(parent, group, |it| it - bytes);
        }
    }

    /// If usage exceeds `limit`: the newest join of the largest user, on the largest server of the
    /// largest domain.
    pub(super) fn newest_over(&self, limit: usize) -> Option<JoinId> {
        self.largest_over(limit, 0)?.next_back()
    }

    /// If usage exceeds `limit`: the oldest join of the largest domain, or of a large group in it.
    /// Small groups are not compared, because among many small senders a new one would be the
    /// largest.
    pub(super) fn oldest_over(&self, limit: usize) -> Option<JoinId> {
        self.largest_over(limit, limit / LARGE_PART)?.next()
    }

    /// The joins of the group to evict from, oldest first. Within a domain, only groups above
    /// `floor` are considered.
    fn largest_over(
        &self,
        limit: usize,
        floor: usize,
    ) -> Option<impl DoubleEndedIterator<Item = JoinId>> {
        if self.bytes <= limit {
            return None;
        }
        let largest = |parent, floor: usize| {
            let children = (parent, floor + 1, 0)..=(parent, usize::MAX, GroupKey::MAX);
            Some(self.ranking.range(children).next_back()?.2)
        };
        let mut group = largest(USERS, limit / LARGE_PART).or_else(|| largest(DOMAINS, 0))?;
        while let Some(child) = largest(group, floor) {
            group = child;
        }
        Some(self.members_of(group))
    }

    /// The joins of all clients of the user of `occupant` at its domain, oldest first.
    pub(super) fn of_user(&self, occupant: &Occupant) -> impl Iterator<Item = JoinId> {
        self.members_of(user_in_domain(&self.hasher, occupant))
    }

    fn members_of(&self, group: GroupKey) -> impl DoubleEndedIterator<Item = JoinId> {
        let all = (group, JoinId::MIN)..=(group, JoinId::MAX);
        self.members.range(all).map(|(_, id)| *id)
    }

    fn change_total(
        &mut self,
        parent: GroupKey,
        group: GroupKey,
        change: impl FnOnce(usize) -> usize,
    ) {
        let before = self.totals.remove(&group).unwrap_or(0);
        self.ranking.remove(&(parent, before, group));
        if let total @ 1.. = change(before) {
            self.totals.insert(group, total);
            self.ranking.insert((parent, total, group));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use switchyard_registry::NodeId;

    use super::*;

    const LIMIT: usize = 6400;

    /// A join's domain, server, user and size.
    type Model = BTreeMap<JoinId, ([u8; 3], usize)>;

    fn total(model: &Model, is_member: impl Fn(&[u8; 3]) -> bool) -> usize {
        let members = model.values().filter(|it| is_member(&it.0));
        members.map(|it| it.1).sum()
    }

    /// Whether `victim` is in a large user's group, or in the largest group at each level above
    /// `floor`.
    fn is_fair(model: &Model, victim: [u8; 3], floor: usize) -> bool {
        let all = || model.values().map(|it| it.0);
        let of_user = |user: [u8; 3]| total(model, |it| it[1..] == user[1..]);
        if let Some(largest) = all()
            .map(of_user)
            .max()
            .filter(|it| *it > LIMIT / LARGE_PART)
        {
            return of_user(victim) == largest;
        }
        for level in 0..3 {
            let size = |group: [u8; 3]| total(model, |it| it[..=level] == group[..=level]);
            let siblings = all().filter(|it| it[..level] == victim[..level]);
            match siblings.map(size).max().unwrap() {
                largest if level > 0 && largest <= floor => break,
                largest if size(victim) < largest => return false,
                _ => {}
            }
        }
        true
    }

    #[test]
    fn contract_g3_the_largest_group_is_evicted_from() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut usage, mut model) = (JoinUsage::default(), Model::new());
            let (servers, users, mut victims) = (rng.u8(1..30), rng.u8(1..=u8::MAX), 0);
            for time in 0..200 {
                let (node, owner) = (NodeId(1), [rng.u8(..3), rng.u8(..servers), rng.u8(..users)]);
                let occupant = Occupant::new(
                    &format!("room@d{}.test", owner[0]),
                    &format!("{}@s{}.test/{time}", owner[2], owner[1]),
                );
                let size = rng.usize(1..120);
                usage.add(JoinId { time, node }, &occupant, size);
                model.insert(JoinId { time, node }, (owner, size));
                loop {
                    let (victim, floor) = match seed % 2 {
                        0 => (usage.newest_over(LIMIT), 0),
                        _ => (usage.oldest_over(LIMIT), LIMIT / LARGE_PART),
                    };
                    assert_eq!(victim.is_some(), total(&model, |_| true) > LIMIT);
                    let Some(victim) = victim else { break };
                    assert!(is_fair(&model, model[&victim].0, floor), "seed {seed}");
                    usage.remove(victim);
                    model.remove(&victim);
                    victims += 1;
                }
            }
            assert!(victims > 10, "seed {seed}");
            model.keys().for_each(|it| usage.remove(*it));
            assert!(usage.members.is_empty() && usage.totals.is_empty());
            assert!(usage.ranking.is_empty() && usage.bytes() == 0);
        }
    }
}
