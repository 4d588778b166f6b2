//! Keeps the result of comparing the nodes' settings until a configuration changes. No I/O.

use prost::Message;
use sha2::{Digest, Sha256};

use super::differences::{Reports, compare};
use crate::Findings;
use crate::profile::{KeyedSettings, is_shared};

/// The last comparison of the nodes' configurations.
#[derive(Clone, Default)]
pub(super) struct Comparison {
    /// A hash of the reports that `findings` is about.
    compared: [u8; 32],
    pub(super) findings: Findings,
}

impl Comparison {
    /// Takes the reports that were requested with the digest of `own`.
    pub(super) fn update(&mut self, own: &KeyedSettings, reports: &Reports<'_>) {
        let hash = hash(reports);
        if std::mem::replace(&mut self.compared, hash) == hash {
            return;
        }
        let own_digest = own.digest();
        let is_own = |digest: &Vec<u8>| Some(digest) == own_digest.as_ref();
        if reports
            .iter()
            .all(|(_, report)| is_own(&report.settings_digest))
        {
            self.findings = compare(reports);
            return;
        }
        let own: Vec<_> = own.shared().collect();
        let mut complete = Vec::new();
        for &(node, report) in reports {
            let (digest, mut report) = (&report.settings_digest, report.clone());
            if is_own(digest) {
                report.settings.extend_from_slice(&own);
            }
            complete.push((node, report));
        }
        let complete = complete.iter().map(|(node, report)| (*node, report));
        self.findings = compare(&Vec::from_iter(complete));
    }
}

/// Covers all that a comparison reads.
fn hash(reports: &Reports<'_>) -> [u8; 32] {
    let mut hash = Sha256::new();
    for (node, report) in reports {
        let version = report.version.as_bytes();
        for part in [
            node.as_bytes(),
            version,
            &report.key_check,
            &report.settings_digest,
        ] {
            hash.update(Sha256::digest(part));
        }
        for setting in &report.settings {
            if report.settings_digest.is_empty() || !is_shared(setting) {
                hash.update(setting.encode_length_delimited_to_vec());
            }
        }
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::pb::peer as pb;
    use crate::profile::HashedProfile;
    use crate::{NodeSecret, Profile, Setting};

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    struct File(Vec<Setting>);

    impl Profile for File {
        fn version(&self) -> &'static str {
            ""
        }

        fn settings(&self) -> &[Setting] {
            &self.0
        }

        fn findings(&self) -> Findings {
            Findings::default()
        }
    }

    /// Each of a node's flags selects one of two values.
    fn settings([text, secret, listener, key, _]: [bool; 5]) -> KeyedSettings {
        let file = File(vec![
            Setting::shown("text", text),
            Setting::hidden("secret", &secret.to_string()),
            Setting::shown("hold", listener).of_listener("listen", 1, 1),
        ]);
        KeyedSettings {
            profile: Some(HashedProfile::new(Arc::new(file))),
            key: NodeSecret::new(&[key.into()]),
        }
    }

    /// The last flag makes it a released node.
    fn report(flags: [bool; 5], known: &[Vec<u8>]) -> pb::ReportResponse {
        match flags {
            [.., false] => settings(flags).report(known),
            [.., true] => pb::ReportResponse {
                settings_digest: Vec::new(),
                ..settings(flags).report(&[])
            },
        }
    }

    #[test]
    fn initial_members_and_joined_nodes_do_not_send_each_other_their_tables() {
        let table = Setting::shown("component.balance (a.test)", "standby");
        let members = Setting::shown("cluster.members", "n1=a");
        let [initial, joined] =
            [vec![table.clone(), members], vec![table]].map(|file| KeyedSettings {
                profile: Some(HashedProfile::new(Arc::new(File(file)))),
                key: NodeSecret::new(&[1]),
            });
        for (sender, receiver, expected) in [
            (&initial, &joined, "cluster.members"),
            (&joined, &initial, ""),
        ] {
            let report = sender.report(receiver.digest().as_slice());
            assert_eq!(
                String::from_iter(report.settings.into_iter().map(|setting| setting.key)),
                expected
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn contract_a6_digests_show_the_same_differences_as_whole_settings(
            steps in prop::collection::vec((0..3usize, 0..5usize, 2..=3usize), 1..12),
        ) {
            let (mut nodes, mut comparison) = ([[false; 5]; 3], Comparison::default());
            for (node, flag, reachable) in steps {
                nodes[node][flag] ^= true;
                let (own, names) = (settings(nodes[0]), || NODES.into_iter().take(reachable));
                let whole = nodes.map(|flags| report(flags, &[]));
                let reports = nodes.map(|flags| report(flags, own.digest().as_slice()));
                comparison.update(&own, &Vec::from_iter(names().zip(&reports)));
                let expected = compare(&Vec::from_iter(names().zip(&whole)));
                prop_assert_eq!(&comparison.findings, &expected);
            }
        }
    }
}
