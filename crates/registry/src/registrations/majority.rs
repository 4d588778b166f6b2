//! Decides where the declarations of most nodes overrule this node's (contract L6). No I/O: the
//! table's marks are the input, and rulings and entries for the table are the output.

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprints::{Fingerprint, FingerprintKey, Mark, POLICIES, SecretDigest};
use crate::table::{Absence, AwayDomains, AwayEntry};
use crate::{DomainKey, Policy};

/// Only this many nodes publish their declarations, and only this many each. The marks then fit
/// into the table, and their cost does not grow with the cluster.
pub(super) const MAX_ELECTORS: usize = 5;
const MAX_NAMES: usize = 16 * 1024;

/// What this node declares for a name.
#[derive(Debug, Clone)]
pub struct NameVote {
    policy: Policy,
    secrets: Vec<SecretDigest>,
}

/// What applies to a name instead of this node's declaration, or of the lack of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruling {
    key: FingerprintKey,
    valid: Vec<Fingerprint>,
    /// The policy of most nodes, if they agree.
    pub policy: Option<Policy>,
    /// Most nodes have removed their declaration.
    pub is_withdrawn: bool,
}

/// The names on which this node is overruled.
pub type Rulings = BTreeMap<DomainKey, Ruling>;

/// A node whose declarations count.
pub(super) struct Elector {
    pub(super) node: String,
    pub(super) standing: Standing,
    pub(super) marks: BTreeMap<DomainKey, Absence>,
    /// Whether this node's key made the fingerprints in `marks`. Otherwise the node counts neither
    /// for nor against a secret.
    pub(super) is_readable: bool,
    pub(super) seal: Option<Absence>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Own,
    Other,
    /// It is down, and this node keeps its marks from expiring.
    Represented,
}

/// This node's declarations.
#[derive(Debug, Default)]
pub(super) struct Majority {
    key: FingerprintKey,
    /// `None` until the configuration is known.
    own: Option<BTreeMap<DomainKey, (NameVote, Mark)>>,
    /// The secrets that a reload has added here before most nodes. They are not stale.
    ahead: BTreeSet<(DomainKey, SecretDigest)>,
}

/// What one elector declares for a name.
#[derive(Clone, Copy)]
struct Vote {
    mark: Mark,
    is_readable: bool,
}

impl NameVote {
    /// The declaration of `name` with one or two `secrets`.
    pub fn new<'a>(name: &str, policy: Policy, secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let secrets = secrets
            .into_iter()
            .map(|secret| SecretDigest::new(name, secret));
        Self {
            policy,
            secrets: secrets.collect(),
        }
    }

    fn mark(&self, key: &FingerprintKey) -> Mark {
        Mark::new(
            self.policy,
            self.secrets.iter().map(|it| key.fingerprint(it)),
        )
    }
}

impl Vote {
    fn has(self, secret: Fingerprint) -> bool {
        self.is_readable && self.mark.secrets().any(|own| own == secret)
    }

    fn lacks(self, secret: Fingerprint) -> bool {
        self.mark == Mark::WITHDRAWN || self.is_readable && !self.has(secret)
    }
}

impl Elector {
    pub(super) fn read(
        away: &AwayDomains,
        node: &str,
        standing: Standing,
        key: &FingerprintKey,
    ) -> Self {
        let (marks, seal) = (
            BTreeMap::from_iter(away.declarations(node)),
            away.seal(node),
        );
        let expected = key.seal(marks.iter().map(|(name, mark)| (name, mark.hold_ms)));
        Self {
            node: node.to_owned(),
            standing,
            is_readable: expected.is_none() || expected == seal.map(|seal| seal.hold_ms),
            marks,
            seal,
        }
    }
}

/// Whether `away` has a fingerprint without a key, as releases up to 0.4.0 write them.
pub(super) fn has_unkeyed_marks(away: &AwayDomains) -> bool {
    let mut unsealed = away.unsealed_declarations();
    unsealed.any(|(node, stored)| Mark::load(node, stored).blank().store(node) != stored)
}

impl Ruling {
    /// Whether `secret` remains valid for `name`, which this ruling is about.
    #[must_use]
    pub fn accepts(&self, name: &str, secret: &str) -> bool {
        self.valid
            .contains(&self.key.fingerprint(&SecretDigest::new(name, secret)))
    }
}

impl Majority {
    pub(super) fn declare(&mut self, own: BTreeMap<DomainKey, NameVote>) {
        self.ahead
            .retain(|(name, secret)| own.get(name).is_some_and(|it| it.secrets.contains(secret)));
        if let Some(before) = &self.own {
            for (name, vote) in &own {
                let had = |secret| {
                    before
                        .get(name)
                        .is_some_and(|(it, _)| it.secrets.contains(secret))
                };
                let added = vote.secrets.iter().filter(|secret| !had(*secret));
                self.ahead
                    .extend(added.map(|secret| (name.clone(), *secret)));
            }
        }
        let marked = own.into_iter().map(|(name, vote)| {
            let mark = vote.mark(&self.key);
            (name, (vote, mark))
        });
        self.own = Some(marked.collect());
    }

    pub(super) fn set_key(&mut self, key: FingerprintKey) {
        if std::mem::replace(&mut self.key, key) != key {
            for (vote, mark) in self.own.iter_mut().flat_map(BTreeMap::values_mut) {
                *mark = vote.mark(&key);
            }
        }
    }

    pub(super) fn is_own(&self, name: &DomainKey) -> bool {
        self.own.as_ref().is_some_and(|own| own.contains_key(name))
    }

    /// Call it after each change of the marks or of this node's declarations.
    pub(super) fn rulings(&mut self, electors: &[Elector]) -> Rulings {
        let names = electors.iter().flat_map(|elector| elector.marks.keys());
        let names = names.collect::<BTreeSet<_>>().into_iter();
        names
            .filter_map(|name| Some((name.clone(), self.ruling(name, electors)?)))
            .collect()
    }

    fn ruling(&mut self, name: &DomainKey, electors: &[Elector]) -> Option<Ruling> {
        let (key, own) = (self.key, self.own.as_ref()?.get(name));
        let votes = electors.iter().filter_map(|elector| {
            let (mark, is_readable) = match elector.standing {
                Standing::Own => (own?.1, true),
                _ => (
                    Mark::load(&elector.node, elector.marks.get(name)?.hold_ms),
                    elector.is_readable,
                ),
            };
            Some(Vote { mark, is_readable })
        });
        let votes: Vec<_> = votes.collect();
        let most = |agrees: &dyn Fn(Vote) -> bool| {
            votes.iter().filter(|vote| agrees(**vote)).count() * 2 > electors.len()
        };
        let secrets = votes.iter().flat_map(|vote| vote.mark.secrets());
        let agreed: BTreeSet<_> = secrets
            .filter(|secret| most(&|vote| vote.has(*secret)))
            .collect();
        let mut policies = POLICIES.into_iter();
        let policy = policies.find(|policy| most(&|vote| vote.mark.policy() == Some(*policy)));
        let Some((own, mark)) = own else {
            let valid = agreed.into_iter().collect();
            let ruling = Ruling {
                key,
                valid,
                policy,
                is_withdrawn: false,
            };
            return most(&|vote| vote.mark != Mark::WITHDRAWN).then_some(ruling);
        };
        let is_withdrawn = most(&|vote| vote.mark == Mark::WITHDRAWN);
        let (mut valid, mut differs) = (Vec::new(), policy.is_some_and(|it| it != own.policy));
        for (digest, secret) in own.secrets.iter().zip(mark.secrets()) {
            let entry = (name.clone(), *digest);
            if agreed.contains(&secret) {
                self.ahead.remove(&entry);
            }
            // Nodes that agree on nothing would otherwise revoke all of each other's secrets.
            let is_revoked = (is_withdrawn || !agreed.is_empty())
                && most(&|vote| vote.lacks(secret))
                && !self.ahead.contains(&entry);
            differs |= is_revoked;
            valid.extend((!is_revoked).then_some(secret));
        }
        differs.then_some(Ruling {
            key,
            is_withdrawn: is_withdrawn && valid.is_empty(),
            valid,
            policy,
        })
    }

    /// The entries that the table lacks in `hour`. Empty once they have been applied.
    pub(super) fn unpublished(&self, electors: &[Elector], hour: u64) -> Vec<AwayEntry> {
        let Some(own) = self.own.as_ref().filter(|_| electors.len() > 1) else {
            return Vec::new();
        };
        // A withdrawal is renewed only while some node still declares the name.
        let is_declared = |name: &DomainKey| {
            let mut marks = electors
                .iter()
                .filter_map(|elector| elector.marks.get(name));
            marks.any(|mark| mark.hold_ms != 0)
        };
        let mut entries = Vec::new();
        for elector in electors.iter().filter(|it| it.standing != Standing::Other) {
            let Elector {
                node, marks, seal, ..
            } = elector;
            let renewed = marks.iter().filter(|(name, _)| is_declared(name));
            let mut wanted = BTreeMap::new();
            let wanted_seal = if elector.standing == Standing::Own {
                let stored =
                    |name: &DomainKey| own.get(name).map_or(0, |(_, mark)| mark.store(node));
                wanted.extend(renewed.map(|(name, _)| (name, stored(name))));
                let fits = |name: &DomainKey| {
                    marks.contains_key(name)
                        || AwayDomains::declaration_entry(node, name, 0).is_some()
                };
                let declared = own.keys().take(MAX_NAMES).filter(|name| fits(name));
                wanted.extend(declared.map(|name| (name, stored(name))));
                self.key
                    .seal(wanted.iter().map(|(name, stored)| (*name, *stored)))
            } else {
                // A fingerprint without a key is not carried into another hour.
                let kept = |mark: &Absence| match seal.is_some() || mark.hour == hour {
                    true => mark.hold_ms,
                    false => Mark::load(node, mark.hold_ms).blank().store(node),
                };
                wanted.extend(renewed.map(|(name, mark)| (name, kept(mark))));
                let declares = wanted.values().any(|stored| *stored != 0);
                seal.filter(|_| declares).map(|seal| seal.hold_ms)
            };
            // The seal comes first, because marks without one count as having no key.
            if let Some(hold_ms) = wanted_seal
                && *seal != Some(Absence { hold_ms, hour })
            {
                entries.extend(AwayDomains::seal_entry(node, hold_ms));
            }
            for (name, hold_ms) in wanted {
                if marks.get(name) != Some(&Absence { hold_ms, hour }) {
                    entries.extend(AwayDomains::declaration_entry(node, name, hold_ms));
                }
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::table::{Delta, RegistryTable, TableCommand};

    const NAME: &str = "a.test";
    const FILES: [&[&str]; 4] = [&[], &["old"], &["new", "old"], &["new"]];

    fn unkeyed(secret: &str) -> u32 {
        let digest = Sha256::digest(format!("{NAME}/{secret}"));
        3 << 30 | (u32::from_be_bytes(*digest.first_chunk().unwrap()) % 0x7fff + 1)
    }

    #[derive(Default)]
    struct Cluster {
        table: RegistryTable,
        nodes: [Majority; 3],
        files: [&'static [&'static str]; 3],
        down: Option<usize>,
    }

    impl Cluster {
        fn electors(&self, own: usize) -> [Elector; 3] {
            [0, 1, 2].map(|node: usize| {
                let standing = match node {
                    _ if node == own => Standing::Own,
                    _ if Some(node) == self.down => Standing::Represented,
                    _ => Standing::Other,
                };
                Elector::read(
                    &self.table.away,
                    &node.to_string(),
                    standing,
                    &self.nodes[own].key,
                )
            })
        }

        /// Stores the mark that `node` writes with release 0.4.0.
        fn load_unkeyed(&mut self, node: usize, secret: &str) {
            let name = DomainKey::prepared(NAME);
            let entry = AwayDomains::declaration_entry(&node.to_string(), &name, unkeyed(secret));
            let command = TableCommand::Expected(Vec::from_iter(entry));
            self.table.apply(0, &command, &mut Delta::new(0));
            self.nodes[node] = Majority::default();
        }

        fn load(&mut self, node: usize, secrets: &'static [&'static str]) {
            let vote = NameVote::new(NAME, Policy::Standby, secrets.iter().copied());
            let own = (!secrets.is_empty()).then(|| (DomainKey::prepared(NAME), vote));
            self.nodes[node].declare(own.into_iter().collect());
            self.files[node] = secrets;
            self.down.take_if(|down| *down == node);
            self.settle();
        }

        fn pass_hour(&mut self) {
            self.table
                .apply(0, &TableCommand::HourPassed, &mut Delta::new(0));
            self.settle();
        }

        fn settle(&mut self) {
            let (down, hour) = (self.down, self.table.away.hour());
            for is_settled in [false, true] {
                for node in (0..3).filter(|node| Some(*node) != down) {
                    let entries = self.nodes[node].unpublished(&self.electors(node), hour);
                    // A new declaration makes the others renew their withdrawals.
                    assert!(!is_settled || entries.iter().all(|entry| entry.1 == 0));
                    self.table
                        .apply(0, &TableCommand::Expected(entries), &mut Delta::new(0));
                    self.admits(node, "");
                }
            }
        }

        /// A node without the declaration has the secret `shared` for the name.
        fn admits(&mut self, node: usize, secret: &str) -> bool {
            let (electors, file) = (self.electors(node), self.files[node]);
            let ruling = self.nodes[node].rulings(&electors).remove(NAME);
            (file.contains(&secret) || file.is_empty() && secret == "shared")
                && ruling.is_none_or(|ruling| ruling.accepts(NAME, secret))
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(59), ..Default::default() })]

        #[test]
        fn contract_l6_one_node_neither_gives_a_name_away_nor_blocks_the_others(
            steps in prop::collection::vec((0..4u8, 0..3usize, 0..FILES.len()), 0..60),
        ) {
            let mut cluster = Cluster::default();
            (0..3).for_each(|node| cluster.load(node, &[]));
            for (step, node, file) in steps {
                match step {
                    0 => cluster.load(node, FILES[file]),
                    1 => {
                        cluster.nodes[node] = Majority::default();
                        cluster.load(node, cluster.files[node]);
                    }
                    2 => cluster.down = Some(node),
                    _ => cluster.pass_hour(),
                }
                let files = cluster.files;
                let declaring = files.iter().filter(|file| !file.is_empty()).count();
                for (node, file) in files.iter().enumerate() {
                    let is_free = file.is_empty() && declaring < 2;
                    prop_assert_eq!(cluster.admits(node, "shared"), is_free);
                    for secret in *file {
                        let having = files.iter().filter(|file| file.contains(secret)).count();
                        prop_assert!(having < 2 || cluster.admits(node, secret));
                    }
                }
            }
        }
    }

    #[test]
    fn contract_l6_an_upgrade_a_downgrade_or_a_new_key_revokes_no_secret() {
        let mut cluster = Cluster::default();
        (0..3).for_each(|node| cluster.load_unkeyed(node, "own"));
        for upgraded in 0..3 {
            assert!(has_unkeyed_marks(&cluster.table.away));
            cluster.load(upgraded, &["own"]);
            assert!((0..=upgraded).all(|node| cluster.admits(node, "own")));
            // A node of 0.4.0 revokes its secret if most nodes have stored the same other one.
            let mut stored = Vec::from(cluster.electors(0).map(|it| it.marks[NAME].hold_ms));
            stored.retain(|value| *value != unkeyed("own"));
            assert_eq!(BTreeSet::from_iter(stored).len(), upgraded + 1);
        }
        assert!(!has_unkeyed_marks(&cluster.table.away));
        for rekeyed in 0..3 {
            cluster.nodes[rekeyed].set_key(FingerprintKey([1; 32]));
            cluster.settle();
            assert!((0..3).all(|node| cluster.admits(node, "own")));
        }
        (0..2).for_each(|node| cluster.load_unkeyed(node, "own"));
        assert!(cluster.admits(2, "own"));
    }

    #[test]
    fn contract_l4_a_node_that_stays_down_keeps_its_names_but_no_unkeyed_fingerprint() {
        let mut cluster = Cluster::default();
        cluster.load_unkeyed(0, "own");
        cluster.down = Some(0);
        cluster.load(1, &["own"]);
        cluster.load(2, &[]);
        for _ in 0..3 {
            cluster.pass_hour();
            assert!(!has_unkeyed_marks(&cluster.table.away));
            assert!(cluster.admits(1, "own") && !cluster.admits(2, "shared"));
        }
    }

    #[test]
    fn contract_l6_the_first_node_to_reload_is_ahead_and_the_last_is_stale() {
        let mut cluster = Cluster::default();
        (0..3).for_each(|node| cluster.load(node, &["old"]));
        for (file, stale) in [
            (&["new"][..], "old"),
            (&[], "new"),
            (&["new"], "shared"),
            (&[], "new"),
        ] {
            cluster.load(0, file);
            assert!(file.iter().all(|secret| cluster.admits(0, secret)));
            assert!(cluster.admits(2, stale));
            cluster.load(1, file);
            cluster.down = Some(1);
            (0..5).for_each(|_| cluster.pass_hour());
            assert!(!cluster.admits(2, stale), "{stale} beside {file:?}");
            cluster.load(2, file);
        }
        (0..2).for_each(|_| cluster.pass_hour());
        assert!(cluster.table.away.is_empty());
    }
}
