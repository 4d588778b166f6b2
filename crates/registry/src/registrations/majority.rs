//! Decides where the declarations of most nodes overrule this node's (contract L6). No I/O: the
//! table's marks are the input, and rulings and entries for the table are the output.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use crate::table::{Absence, AwayDomains, AwayEntry};
use crate::{DomainKey, Policy};

/// Only this many nodes publish their declarations, and only this many each. The marks then fit
/// into the table, and their cost does not grow with the cluster.
pub(super) const MAX_ELECTORS: usize = 5;
const MAX_NAMES: usize = 16 * 1024;

const FINGERPRINT_BITS: u32 = 15;
const FINGERPRINT_MASK: u32 = (1 << FINGERPRINT_BITS) - 1;
/// A policy is stored as its index here.
const POLICIES: [Policy; 4] = [
    Policy::Local,
    Policy::Sender,
    Policy::Recipient,
    Policy::Standby,
];

/// Tells the secrets of one name apart. It is never zero, and too short to confirm a guess. A
/// collision only leaves a secret valid that this node's configuration accepts anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fingerprint(u32);

/// What one node declares for a name, as its mark stores it: a policy and two fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameVote(u32);

/// What applies to a name instead of this node's declaration, or of the lack of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruling {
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
    /// `None` until the configuration is known.
    own: Option<BTreeMap<DomainKey, NameVote>>,
    /// The secrets that a reload has added here before most nodes. They are not stale.
    ahead: BTreeSet<(DomainKey, Fingerprint)>,
}

impl Fingerprint {
    fn new(name: &str, secret: &str) -> Self {
        let digest = Sha256::digest(format!("{name}/{secret}"));
        let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
        Self(number % FINGERPRINT_MASK + 1)
    }
}

impl NameVote {
    /// The node has declared the name, and no longer does.
    const WITHDRAWN: Self = Self(0);

    /// The declaration of `name` with one or two `secrets`.
    pub fn new<'a>(name: &str, policy: Policy, secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let index = (0..).zip(POLICIES).find(|(_, known)| *known == policy);
        let mut value: u32 = index.map_or(0, |(index, _)| index << (2 * FINGERPRINT_BITS));
        for (shift, secret) in [0, FINGERPRINT_BITS].into_iter().zip(secrets) {
            value |= Fingerprint::new(name, secret).0 << shift;
        }
        Self(value)
    }

    fn policy(self) -> Option<Policy> {
        (self != Self::WITHDRAWN).then(|| POLICIES[(self.0 >> (2 * FINGERPRINT_BITS)) as usize])
    }

    fn secrets(self) -> impl Iterator<Item = Fingerprint> {
        let slots = [0, FINGERPRINT_BITS].map(|shift| (self.0 >> shift) & FINGERPRINT_MASK);
        slots.into_iter().filter(|slot| *slot != 0).map(Fingerprint)
    }

    fn has(self, secret: Fingerprint) -> bool {
        self.secrets().any(|own| own == secret)
    }
}

impl Ruling {
    pub(super) const fn revokes_all(&self) -> bool {
        self.valid.is_empty()
    }

    /// Whether `secret` remains valid for `name`, which this ruling is about.
    #[must_use]
    pub fn accepts(&self, name: &str, secret: &str) -> bool {
        self.valid.contains(&Fingerprint::new(name, secret))
    }
}

impl Majority {
    pub(super) fn declare(&mut self, own: BTreeMap<DomainKey, NameVote>) {
        let has = |votes: &BTreeMap<DomainKey, NameVote>, name: &DomainKey, secret| {
            votes.get(name).is_some_and(|vote| vote.has(secret))
        };
        self.ahead.retain(|(name, secret)| has(&own, name, *secret));
        if let Some(before) = &self.own {
            for (name, vote) in &own {
                let added = vote.secrets().filter(|secret| !has(before, name, *secret));
                self.ahead
                    .extend(added.map(|secret| (name.clone(), secret)));
            }
        }
        self.own = Some(own);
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
        let own = self.own.as_ref()?.get(name).copied();
        let votes = electors
            .iter()
            .filter_map(|elector| match elector.standing {
                Standing::Own => own,
                _ => Some(NameVote(elector.marks.get(name)?.hold_ms)),
            });
        let votes: Vec<_> = votes.collect();
        let most = |agrees: &dyn Fn(NameVote) -> bool| {
            votes.iter().filter(|vote| agrees(**vote)).count() * 2 > electors.len()
        };
        let secrets = votes.iter().flat_map(|vote| vote.secrets());
        let agreed: BTreeSet<_> = secrets
            .filter(|secret| most(&|vote| vote.has(*secret)))
            .collect();
        let mut policies = POLICIES.into_iter();
        let policy = policies.find(|policy| most(&|vote| vote.policy() == Some(*policy)));
        let Some(own) = own else {
            let valid = agreed.into_iter().collect();
            let ruling = Ruling {
                valid,
                policy,
                is_withdrawn: false,
            };
            return most(&|vote| vote != NameVote::WITHDRAWN).then_some(ruling);
        };
        for secret in &agreed {
            self.ahead.remove(&(name.clone(), *secret));
        }
        let is_withdrawn = most(&|vote| vote == NameVote::WITHDRAWN);
        // Nodes that agree on nothing would otherwise revoke all of each other's secrets.
        let is_revoked = |secret: &Fingerprint| {
            (is_withdrawn || !agreed.is_empty())
                && most(&|vote| !vote.has(*secret))
                && !self.ahead.contains(&(name.clone(), *secret))
        };
        let (revoked, valid): (Vec<_>, Vec<_>) = own.secrets().partition(is_revoked);
        let differs = !revoked.is_empty() || policy.is_some() && policy != own.policy();
        differs.then_some(Ruling {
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
            marks.any(|mark| NameVote(mark.hold_ms) != NameVote::WITHDRAWN)
        };
        let mut entries = Vec::new();
        for Elector {
            node,
            standing,
            marks,
        } in electors
        {
            let mut wanted = BTreeMap::new();
            for (name, mark) in marks.iter().filter(|(name, _)| is_declared(name)) {
                match standing {
                    Standing::Own => wanted.insert(name, own.get(name).map_or(0, |vote| vote.0)),
                    Standing::Represented => wanted.insert(name, mark.hold_ms),
                    Standing::Other => break,
                };
            }
            if *standing == Standing::Own {
                wanted.extend(
                    own.iter()
                        .take(MAX_NAMES)
                        .map(|(name, vote)| (name, vote.0)),
                );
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

    use super::*;
    use crate::table::{Delta, RegistryTable, TableCommand};

    const NAME: &str = "a.test";
    const FILES: [&[&str]; 4] = [&[], &["old"], &["new", "old"], &["new"]];

    #[derive(Default)]
    struct Cluster {
        table: RegistryTable,
        nodes: [Majority; 3],
        files: [&'static [&'static str]; 3],
        down: Option<usize>,
    }

    impl Cluster {
        fn electors(&self, own: usize) -> [Elector; 3] {
            [0, 1, 2].map(|node: usize| Elector {
                node: node.to_string(),
                standing: match node {
                    _ if node == own => Standing::Own,
                    _ if Some(node) == self.down => Standing::Represented,
                    _ => Standing::Other,
                },
                marks: BTreeMap::from_iter(self.table.away.declarations(&node.to_string())),
            })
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
