//! Chooses the join to evict from a full store, so that one sender or domain cannot take all of it
//! (contract G3).
//!
//! Anybody may use free space. Each join is charged to its room's domain, within that to its user's
//! server, and within that to its user. It is also charged to its user across all domains.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;

use switchyard_listener::system::{HashMap, RandomState};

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
pub(crate) struct JoinUsage {
    hasher: RandomState,
    joins: BTreeMap<JoinId, ([GroupKey; 4], usize)>,
    members: BTreeSet<(GroupKey, JoinId)>,
    totals: HashMap<GroupKey, usize>,
    /// `(parent, total, group)`, which sorts each parent's children by size.
    ranking: BTreeSet<(GroupKey, usize, GroupKey)>,
    pub(crate) bytes: usize,
}

impl JoinUsage {
    pub(crate) fn add(&mut self, id: JoinId, occupant: &Occupant, bytes: usize) {
        let groups = self.groups_of(occupant);
        self.joins.insert(id, (groups, bytes));
        self.members.extend(groups.map(|group| (group, id)));
        self.bytes += bytes;
        self.change_totals(groups, |total| total + bytes);
    }

    pub(crate) fn remove(&mut self, id: JoinId) {
        if let Some((groups, bytes)) = self.joins.remove(&id) {
            let _ = groups.map(|group| self.members.remove(&(group, id)));
            self.bytes -= bytes;
            self.change_totals(groups, |total| total - bytes);
        }
    }

    /// If usage exceeds `limit`: the newest join of the largest user, on the largest server of the
    /// largest domain.
    pub(crate) fn newest_over(&self, limit: usize) -> Option<JoinId> {
        self.members_of(self.largest_over(limit, 0)?).next_back()
    }

    /// If usage exceeds `limit`: the oldest join of the largest domain, or of a large group in it.
    /// Small groups are not compared, because among many small senders a new one would be the
    /// largest.
    pub(crate) fn oldest_over(&self, limit: usize) -> Option<JoinId> {
        let group = self.largest_over(limit, limit / LARGE_PART)?;
        self.members_of(group).next()
    }

    /// The joins of all clients of the user of `occupant` at its domain, oldest first.
    pub(crate) fn of_user(&self, occupant: &Occupant) -> impl Iterator<Item = JoinId> {
        self.members_of(self.groups_of(occupant)[3])
    }

    /// The user, the room's domain, and within that the user's server and the user.
    fn groups_of(&self, occupant: &Occupant) -> [GroupKey; 4] {
        let user = Some(occupant.bare_user());
        let addresses = [occupant.room(), occupant.bare_user()];
        let [domain, server] = addresses.map(|bare| bare.rsplit('@').next());
        let keys = [
            (0, None, user),
            (1, domain, None),
            (2, domain, server),
            (3, domain, user),
        ];
        keys.map(|key| self.hasher.hash_one(key))
    }

    /// The group to evict from. Within a domain, only groups above `floor` are considered.
    fn largest_over(&self, limit: usize, floor: usize) -> Option<GroupKey> {
        let largest = |parent, floor: usize| {
            let children = (parent, floor + 1, 0)..=(parent, usize::MAX, GroupKey::MAX);
            Some(self.ranking.range(children).next_back()?.2)
        };
        let root = || largest(USERS, limit / LARGE_PART).or_else(|| largest(DOMAINS, 0));
        let root = (self.bytes > limit).then(root)?;
        std::iter::successors(root, |group| largest(*group, floor)).last()
    }

    fn members_of(&self, group: GroupKey) -> impl DoubleEndedIterator<Item = JoinId> {
        let all = (group, JoinId::MIN)..=(group, JoinId::MAX);
        self.members.range(all).map(|(_, id)| *id)
    }

    fn change_totals(&mut self, groups: [GroupKey; 4], change: impl Fn(usize) -> usize) {
        let parents = [USERS, DOMAINS, groups[1], groups[2]];
        for (parent, group) in parents.into_iter().zip(groups) {
            let before = self.totals.remove(&group).unwrap_or(0);
            self.ranking.remove(&(parent, before, group));
            if let total @ 1.. = change(before) {
                self.totals.insert(group, total);
                self.ranking.insert((parent, total, group));
            }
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
                usage.add(JoinId(time, node), &occupant, size);
                model.insert(JoinId(time, node), (owner, size));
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
            assert!(usage.ranking.is_empty() && usage.bytes == 0);
        }
    }
}
