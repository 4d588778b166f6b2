//! Membership decisions: which member to promote, remove or make leader. No I/O.

use std::collections::{BTreeMap, BTreeSet};

/// The leader's view of the members at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster {
    pub(crate) members: BTreeMap<u64, RosterEntry>,
    /// The membership is a joint configuration: a voter change is unfinished.
    pub(crate) is_joint: bool,
}

/// One member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RosterEntry {
    pub(crate) name: String,
    pub(crate) is_voter: bool,
    /// It has a current incarnation and a valid lease.
    pub(crate) is_alive: bool,
    /// An operator has taken it out of service.
    pub(crate) is_drained: bool,
    /// It was removed permanently.
    pub(crate) is_removed: bool,
    /// The number of log entries that it has not acknowledged. `None` if it has acknowledged
    /// nothing.
    pub(crate) lag: Option<u64>,
}

/// A membership change that the leader makes on its own, one at a time.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MaintenanceAction {
    /// Complete a voter change that another leader began.
    FinishChange,
    /// Take out a node that was removed, or replaced by a new identity.
    Remove(u64),
    /// Promote a learner to voter.
    Promote(u64),
}

/// How to transfer the leadership.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TransferPlan {
    pub(crate) successor: u64,
    /// The additional voters that the successor needs. Replication to them pauses, so that they
    /// stop hearing from this leader and can vote.
    pub(crate) paused: BTreeSet<u64>,
}

/// Why a member cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RemovalRefusal {
    #[error("it is the only voter, so the cluster would have no leader")]
    LastVoter,
    #[error(
        "only {alive} of the {voters} remaining voters respond, which is no majority (not alive: {dead}); \
         remove or restart the dead voters first"
    )]
    NoMajority {
        voters: usize,
        alive: usize,
        dead: String,
    },
}

/// A member that lags by at most this many entries counts as caught up.
pub(crate) const MAX_LAG: u64 = 100;

impl RosterEntry {
    /// Whether the member is alive and caught up, so that it can vote or lead.
    pub(crate) fn is_eligible(&self) -> bool {
        self.is_alive && !self.is_removed && self.lag.is_some_and(|lag| lag <= MAX_LAG)
    }
}

impl Roster {
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        let voters = self.members.iter().filter(|(_, entry)| entry.is_voter);
        voters.map(|(id, _)| *id).collect()
    }

    /// The id of the member that `node` names, by name or by id.
    pub(crate) fn find(&self, node: &str) -> Option<u64> {
        let by_name = self.members.iter().find(|(_, entry)| entry.name == node);
        let by_id = || node.parse().ok().filter(|id| self.members.contains_key(id));
        by_name.map(|(id, _)| *id).or_else(by_id)
    }

    /// The message for a `node` that is no member.
    pub(crate) fn unknown(&self, node: &str) -> String {
        let names: BTreeSet<&str> = self.members.values().map(|entry| &*entry.name).collect();
        let names = Vec::from_iter(names).join(", ");
        format!("no node {node:?} in the cluster: there are {names}")
    }

    /// The next action needed to have no removed members, and an odd number of at least `target`
    /// voters.
    pub(crate) fn next_action(&self, target: usize) -> Option<MaintenanceAction> {
        if self.is_joint {
            return Some(MaintenanceAction::FinishChange);
        }
        let mut members = self.members.iter();
        let gone = members.find(|(_, entry)| entry.is_removed || self.is_replaced(entry));
        if let Some((id, _)) = gone {
            return Some(MaintenanceAction::Remove(*id));
        }
        self.next_voter(self.voters().len(), target)
            .map(MaintenanceAction::Promote)
    }

    /// Whether the node lost its data and rejoined with a new identity. The old one remains only if
    /// the leader changed during the admission.
    fn is_replaced(&self, entry: &RosterEntry) -> bool {
        let mut others = self.members.values();
        !entry.is_alive && others.any(|other| other.is_alive && other.name == entry.name)
    }

    /// The eligible learner with the lowest id, if there are fewer than `target` voters or an even
    /// number. Skips drained nodes, which are probably about to stop.
    fn next_voter(&self, voters: usize, target: usize) -> Option<u64> {
        if voters >= target && !voters.is_multiple_of(2) {
            return None;
        }
        let mut learners = self.members.iter().filter(|(_, entry)| !entry.is_voter);
        learners
            .find(|(_, entry)| entry.is_eligible() && !entry.is_drained)
            .map(|(id, _)| *id)
    }

    /// The voters that can take over from `own`.
    pub(crate) fn eligible_successors(
        &self,
        own: u64,
    ) -> impl Iterator<Item = (u64, &RosterEntry)> {
        let eligible = self.members.iter().filter(move |(id, entry)| {
            let is_other = **id != own;
            is_other && entry.is_voter && entry.is_eligible()
        });
        eligible.map(|(id, entry)| (*id, entry))
    }

    /// Plans a transfer from `own` to `chosen`, or else to the voter that lags least, preferring
    /// undrained ones. `None` if there is no successor, or its election would leave the log without
    /// a majority meanwhile.
    pub(crate) fn transfer_plan(&self, own: u64, chosen: Option<u64>) -> Option<TransferPlan> {
        let eligible: Vec<(u64, &RosterEntry)> = self.eligible_successors(own).collect();
        let candidates = eligible
            .iter()
            .filter(|(id, _)| chosen.is_none_or(|chosen| chosen == *id));
        let (successor, _) = *candidates.min_by_key(|(_, entry)| (entry.is_drained, entry.lag))?;
        let majority = self.voters().len() / 2 + 1;
        // The successor has two votes at once: its own and that of `own`, which follows no leader.
        // Any further voters must first stop hearing from the leader.
        let others = eligible
            .iter()
            .map(|(id, _)| *id)
            .filter(|id| *id != successor);
        let paused: BTreeSet<u64> = others.take(majority.saturating_sub(2)).collect();
        let has_votes = paused.len() + 2 >= majority;
        let has_majority = eligible.len() + 1 - paused.len() >= majority;
        (has_votes && has_majority).then_some(TransferPlan { successor, paused })
    }

    /// A voter that is connected to every member that `own` is, and to one more among `late`.
    /// `reach` lists the members that each probed member reaches. Two members are connected if each
    /// reaches the other.
    pub(crate) fn better_connected(
        &self,
        own: u64,
        late: &BTreeSet<u64>,
        reach: &BTreeMap<u64, BTreeSet<u64>>,
    ) -> Option<u64> {
        let hears = |one: u64, other: u64| {
            let reaches = reach.get(&one).is_some_and(|it| it.contains(&other));
            reaches && reach.get(&other).is_none_or(|it| it.contains(&one))
        };
        let mut eligible = self
            .eligible_successors(own)
            .filter(|(_, entry)| !entry.is_drained);
        let better = eligible.find(|(id, _)| {
            let mut members = self.members.keys();
            let loses_nobody = members.all(|it| !hears(own, *it) || hears(*id, *it));
            loses_nobody && late.iter().any(|it| !hears(own, *it) && hears(*id, *it))
        });
        better.map(|(id, _)| id)
    }

    /// The voters after removing `id`, with an eligible learner promoted in the same step if one is
    /// needed. `None` if `id` is not a voter.
    ///
    /// # Errors
    ///
    /// If no majority of the remaining voters is alive.
    pub(crate) fn without(
        &self,
        id: u64,
        target: usize,
    ) -> Result<Option<BTreeSet<u64>>, RemovalRefusal> {
        let mut voters = self.voters();
        if !voters.remove(&id) {
            return Ok(None);
        }
        voters.extend(self.next_voter(voters.len(), target));
        if voters.is_empty() {
            return Err(RemovalRefusal::LastVoter);
        }
        let dead: Vec<&str> = voters
            .iter()
            .filter_map(|id| self.members.get(id))
            .filter(|entry| !entry.is_alive)
            .map(|entry| entry.name.as_str())
            .collect();
        let alive = voters.len() - dead.len();
        if alive <= voters.len() / 2 {
            return Err(RemovalRefusal::NoMajority {
                voters: voters.len(),
                alive,
                dead: dead.join(", "),
            });
        }
        Ok(Some(voters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters (`V`, dead: `v`) and learners (`L`, dead: `l`) with ids from 1.
    fn roster(members: &str) -> Roster {
        let entry = |kind: char| RosterEntry {
            name: String::new(),
            is_voter: kind.eq_ignore_ascii_case(&'v'),
            is_alive: kind.is_uppercase(),
            lag: Some(0),
            ..RosterEntry::default()
        };
        let members = (1..).zip(members.chars().map(entry));
        let named = members.map(|(id, entry)| {
            let name = format!("n{id}");
            (id, RosterEntry { name, ..entry })
        });
        Roster {
            members: named.collect(),
            is_joint: false,
        }
    }

    #[test]
    fn learners_are_promoted_in_order_while_voters_are_few() {
        assert_eq!(
            roster("VLL").next_action(3),
            Some(MaintenanceAction::Promote(2))
        );
        assert_eq!(
            roster("VVlL").next_action(3),
            Some(MaintenanceAction::Promote(4))
        );
        assert_eq!(roster("VVVLL").next_action(3), None);
        assert_eq!(roster("VVVVVL").next_action(3), None, "nobody is demoted");
        assert_eq!(roster("VVl").next_action(3), None);
        assert_eq!(
            roster("VVVVL").next_action(3),
            Some(MaintenanceAction::Promote(5))
        );
    }

    #[test]
    fn only_live_undrained_caught_up_learners_are_promoted() {
        type Change = fn(&mut RosterEntry);
        let ineligible: [Change; 4] = [
            |entry| entry.lag = None,
            |entry| entry.lag = Some(MAX_LAG + 1),
            |entry| entry.is_drained = true,
            |entry| entry.is_alive = false,
        ];
        for change in ineligible {
            let mut roster = roster("VL");
            change(roster.members.get_mut(&2).unwrap());
            assert_eq!(roster.next_action(3), None, "{roster:?}");
        }
    }

    #[test]
    fn an_unfinished_voter_change_comes_first() {
        let mut roster = roster("VVL");
        roster.members.get_mut(&2).unwrap().is_removed = true;
        assert_eq!(roster.next_action(3), Some(MaintenanceAction::Remove(2)));
        roster.is_joint = true;
        assert_eq!(roster.next_action(3), Some(MaintenanceAction::FinishChange));
    }

    #[test]
    fn the_old_identity_is_removed_when_a_wiped_node_rejoins() {
        let mut roster = roster("VVvl");
        roster.members.get_mut(&4).unwrap().name = "n3".to_owned();
        assert_eq!(roster.next_action(3), None, "it has not begun a life yet");
        roster.members.get_mut(&4).unwrap().is_alive = true;
        assert_eq!(roster.next_action(3), Some(MaintenanceAction::Remove(3)));
        assert_eq!(roster.without(3, 3), Ok(Some(BTreeSet::from([1, 2, 4]))));
    }

    #[test]
    fn a_learner_replaces_a_removed_voter() {
        let after = |members, id| roster(members).without(id, 3);
        assert_eq!(after("VVV", 3), Ok(Some(BTreeSet::from([1, 2]))));
        assert_eq!(after("VVVL", 3), Ok(Some(BTreeSet::from([1, 2, 4]))));
        assert_eq!(after("VVvL", 3), Ok(Some(BTreeSet::from([1, 2, 4]))));
        assert_eq!(after("VVVL", 4), Ok(None));
        // With two of five dead, removing a dead voter leaves a live majority.
        assert_eq!(after("VVVvv", 5), Ok(Some(BTreeSet::from([1, 2, 3, 4]))));
    }

    #[test]
    fn a_removal_that_loses_the_majority_is_refused() {
        let refused = |members, id| roster(members).without(id, 3).unwrap_err();
        assert_eq!(refused("V", 1), RemovalRefusal::LastVoter);
        let expected = RemovalRefusal::NoMajority {
            voters: 2,
            alive: 1,
            dead: "n3".to_owned(),
        };
        assert_eq!(refused("VVv", 1), expected);
        assert_eq!(refused("VVvl", 1), expected);
        // A live learner restores the majority.
        assert!(roster("VVvL").without(1, 3).is_ok());
    }

    #[test]
    fn the_successor_gets_a_majority_of_votes_and_leaves_one_to_the_log() {
        let after = |members| {
            let plan = roster(members).transfer_plan(1, None)?;
            Some((plan.successor, plan.paused.len()))
        };
        assert_eq!(after("V"), None);
        assert_eq!(after("VL"), None, "a learner does not lead");
        assert_eq!(after("VV"), Some((2, 0)));
        assert_eq!(after("VvV"), Some((3, 0)));
        assert_eq!(after("VVVV"), Some((2, 1)));
        assert_eq!(after("VVVVv"), Some((2, 1)));
        assert_eq!(after("VVVvv"), None, "nobody can be spared");
        assert_eq!(after("VVVVVVV"), Some((2, 2)));
        let mut roster = roster("VVV");
        roster.members.get_mut(&2).unwrap().is_drained = true;
        assert_eq!(roster.transfer_plan(1, None).unwrap().successor, 3);
        assert_eq!(roster.transfer_plan(1, Some(2)).unwrap().successor, 2);
        assert_eq!(roster.transfer_plan(1, Some(4)), None);
    }

    #[test]
    fn a_better_connected_voter_reaches_strictly_more_members() {
        let better = |members, reach: &[&[u64]]| {
            let reach = (1..).zip(reach.iter().map(|ids| ids.iter().copied().collect()));
            let probed = reach.filter(|(_, ids): &(u64, BTreeSet<u64>)| !ids.is_empty());
            roster(members).better_connected(1, &BTreeSet::from([2]), &probed.collect())
        };
        // The link between the leader and node 2 fails in both directions, or in one.
        assert_eq!(better("VvV", &[&[1, 3], &[], &[1, 2, 3]]), Some(3));
        assert_eq!(better("VvV", &[&[1, 2, 3], &[2, 3], &[1, 2, 3]]), Some(3));
        // Node 2 is dead, isolated, or merely late.
        assert_eq!(better("VvV", &[&[1, 3], &[], &[1, 3]]), None);
        assert_eq!(better("VvV", &[&[1, 2, 3], &[2], &[1, 2, 3]]), None);
        let all: &[u64] = &[1, 2, 3];
        assert_eq!(better("VvV", &[all, all, all]), None);
        // The leader reaches a member that node 3 does not.
        let reach: [&[u64]; 4] = [&[1, 3, 4], &[2, 3], &[1, 2, 3], &[1, 4]];
        assert_eq!(better("VvVL", &reach), None);
        let a_learner = better("VvL", &[&[1, 3], &[2, 3], &[1, 2, 3]]);
        assert_eq!(a_learner, None);
    }

    #[test]
    fn a_node_is_found_by_name_or_id() {
        let roster = roster("VL");
        assert_eq!(roster.find("n2"), Some(2));
        assert_eq!(roster.find("2"), Some(2));
        assert_eq!(roster.find("3"), None);
        assert!(roster.unknown("n3").ends_with("there are n1, n2"));
    }
}
