//! The `balance` policies, and what each requires of a settled cluster (contract B1).

use std::collections::{HashMap, HashSet};

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::accounts::Receiver;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Policy {
    Local,
    Sender,
    Recipient,
    Standby,
}

/// A message between two numbered users.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    /// The node where it enters.
    pub(crate) node: usize,
    pub(crate) from: usize,
    pub(crate) to: usize,
}

impl Policy {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Sender => "sender",
            Self::Recipient => "recipient",
            Self::Standby => "standby",
        }
    }

    /// Checks who received the probes of one domain. `active` has the node of each active instance.
    pub(crate) fn check(self, outcomes: &[(Probe, Receiver)], active: &[usize]) -> Result<()> {
        let mut chosen = HashMap::new();
        for (probe, receiver) in outcomes {
            ensure!(
                active.contains(&receiver.node),
                "{probe:?} reached the inactive {receiver:?}"
            );
            if self == Self::Local && active.contains(&probe.node) {
                ensure!(
                    receiver.node == probe.node,
                    "{probe:?} left its node for {receiver:?}"
                );
            }
            let key = match self {
                Self::Local => (probe.node, probe.from),
                Self::Sender => (0, probe.from),
                Self::Recipient => (0, probe.to),
                Self::Standby => (0, 0),
            };
            let first = *chosen.entry(key).or_insert(receiver);
            ensure!(
                first == receiver,
                "{probe:?} reached {receiver:?} instead of {first:?}"
            );
        }
        if self == Self::Standby {
            ensure!(active.len() == 1, "{} instances are active", active.len());
        } else {
            let used: HashSet<_> = chosen.values().map(|it| it.connection).collect();
            ensure!(used.len() > 1, "one instance received everything");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_policy_accepts_only_its_own_routing() {
        for routing in Policy::value_variants() {
            let route = |bits: usize| {
                let probe = Probe {
                    node: bits & 1,
                    from: (bits >> 1) & 1,
                    to: bits >> 2,
                };
                let node = [probe.node, probe.from, probe.to, 0][*routing as usize];
                (
                    probe,
                    Receiver {
                        node,
                        connection: node,
                    },
                )
            };
            let outcomes: Vec<_> = (0..8).map(route).collect();
            let active: &[usize] = if *routing == Policy::Standby {
                &[0]
            } else {
                &[0, 1]
            };
            for policy in Policy::value_variants() {
                assert_eq!(
                    policy.check(&outcomes, active).is_ok(),
                    policy == routing,
                    "{policy:?}, {routing:?}"
                );
            }
        }
    }
}
