//! Discovers the leader and the membership by polling peers.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::StreamExt;
use futures::stream::select_all;
use tokio::time::sleep;

use super::core::{Core, Leader};
use super::hello;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::timers::REACH_TIMEOUT;
use crate::{ClusterId, NodeId};

/// Asks all known peers for the leader, and updates the hint with each response, because some peers
/// may never respond.
///
/// For a node that has no contact with a leader: the leader may not know its new address, and does
/// not contact a removed node.
pub(crate) async fn find_leader(core: &Core) {
    let unresponsive = match core.leader() {
        Some(Leader::Other { id, .. }) => Some(id),
        Some(Leader::Me) | None => None,
    };
    let (mut tally, mut best) = (LeaderTally::new(unresponsive), None);
    poll_members(core, |response| {
        let claim = response.leader.filter(|leader| leader.id != core.id().0);
        if let Some(leader) = claim {
            core.hint_leader(best.insert(tally.add(leader).clone()));
        }
    })
    .await;
    // While a silent peer was awaited, another task may have discarded the hint.
    if let Some(leader) = best.filter(|_| core.should_fail_fast()) {
        core.hint_leader(&leader);
    }
}

/// Asks all known peers for the membership, and records it in [`Core::reported_membership`].
///
/// For a node that gets a request from an unknown node.
pub(crate) async fn discover_membership(core: &Core) {
    poll_members(core, drop).await;
}

/// Sends `Hello` to all contacts, and passes on the responses of trusted members only. A learner's
/// view of the membership counts only if no voter responds, because the learner may have been
/// promoted.
pub(super) async fn poll_members(core: &Core, mut on_response: impl FnMut(pb::HelloResponse)) {
    let (mut has_voter, mut by_learners) = (false, Vec::new());
    let contacts = contacts(core).into_iter();
    let peers = contacts.map(|(address, name)| PeerAddress { address, name });
    let responses = select_all(peers.map(|peer| hello::send_hellos(core, peer)));
    // A lookup that takes longer serves the next poll.
    let mut responses = pin!(responses.take_until(sleep(REACH_TIMEOUT)));
    while let Some((address, response)) = responses.next().await {
        // A seed's addresses can include this node's.
        let Some(mut response) = response.ok().filter(|it| it.id != core.id().0) else {
            continue;
        };
        let theirs = ClusterId(response.cluster_id);
        let is_same = core.cluster().is_none_or(|own| own == theirs);
        if response.cluster_id == 0 {
            continue;
        }
        if !is_same || response.cluster != core.config.cluster {
            let identity = &core.identity;
            identity.warn_of_other_cluster(&address, &response.cluster, theirs);
            continue;
        }
        if !is_trusted(core, &response.name) {
            tracing::debug!(
                address,
                node = response.name,
                "Ignoring a response from a non-member"
            );
            continue;
        }
        let is_learner = is_learner(core, &response.name);
        has_voter |= !is_learner;
        match response.membership.take() {
            Some(membership) if is_learner => by_learners.push(membership),
            Some(membership) => core.note_membership(membership.into()),
            None => {}
        }
        on_response(response);
    }
    if !has_voter {
        for membership in by_learners {
            core.note_membership(membership.into());
        }
    }
}

/// The addresses of other nodes, with their names if known: seeds, initial members and current
/// members.
fn contacts(core: &Core) -> BTreeMap<String, Option<String>> {
    let seeds = core.config.seeds.iter().flatten().cloned();
    let seeds = seeds.map(|address| (address, None));
    let initial_members = core.config.initial_members().into_iter();
    let initial_members = initial_members.map(|initial| (initial.address, Some(initial.name)));
    let logged = core.membership();
    let members = logged.nodes().filter_map(|(id, member)| {
        let address = core.address(*id, Some(member))?;
        Some((address.to_string(), Some(member.name.clone())))
    });
    // If an address appears twice, the membership has the latest name. A seed may be any node.
    let mut contacts: BTreeMap<_, _> = initial_members.chain(members).chain(seeds).collect();
    contacts.remove(&core.config.advertise);
    contacts
}

/// Whether responses from `name` are trusted: it is a known member or an initial member, and was
/// not removed. Members match by name, because a node that lost its data has a new id. A new node
/// has no membership yet, and trusts its configured contacts.
pub(crate) fn is_trusted(core: &Core, name: &str) -> bool {
    let logged = core.membership();
    if logged.nodes().next().is_none() {
        return true;
    }
    let initial_members = core.config.initial_members();
    core.replica.read(|state| {
        let table = &state.table;
        let mut members = logged.nodes().chain(state.membership.nodes());
        members.any(|(id, member)| member.name == name && !table.is_removed(NodeId(*id)))
            || initial_members.iter().any(|initial| initial.name == name)
                && !table.removed().any(|(_, removed)| **removed == *name)
    })
}

/// Whether `name` is a learner in the latest membership of the local log.
fn is_learner(core: &Core, name: &str) -> bool {
    let logged = core.membership();
    let has_vote = |id: u64| logged.voter_ids().any(|voter| voter == id);
    let mut same_name = logged.nodes().filter(|(_, member)| member.name == name);
    same_name.any(|(id, _)| !has_vote(*id))
}

/// Counts which leader each peer reports. Some peers may be as partitioned as this node. No I/O.
#[derive(Debug, Default)]
struct LeaderTally {
    /// The leader that this node has already tried without success.
    unresponsive: Option<u64>,
    /// The number of reports, by leader id.
    claims: BTreeMap<u64, (usize, pb::Member)>,
}

impl LeaderTally {
    fn new(unresponsive: Option<u64>) -> Self {
        Self {
            unresponsive,
            ..Self::default()
        }
    }

    /// Adds a report and returns the best candidate so far: any leader other than the unresponsive
    /// one, then the most reported.
    fn add(&mut self, leader: pb::Member) -> &pb::Member {
        let id = leader.id;
        let claim = self.claims.entry(id).or_insert((0, leader));
        claim.0 += 1;
        let rank = |id: &u64| {
            let votes = self.claims.get(id).map_or(0, |(votes, _)| *votes);
            (Some(*id) != self.unresponsive, votes)
        };
        let best = self.claims.keys().copied().max_by_key(rank).unwrap_or(id);
        &self.claims[&best].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn best(unresponsive: Option<u64>, claims: &[u64]) -> u64 {
        let mut tally = LeaderTally::new(unresponsive);
        let leader = |id: &u64| pb::Member {
            id: *id,
            ..pb::Member::default()
        };
        let best = claims.iter().map(|claim| tally.add(leader(claim)).id);
        best.last().unwrap()
    }

    #[test]
    fn the_most_reported_leader_wins_unless_it_was_unresponsive() {
        assert_eq!(best(None, &[1]), 1);
        assert_eq!(best(None, &[1, 2, 2]), 2);
        assert_eq!(best(None, &[2, 2, 1]), 2);
        assert_eq!(best(Some(1), &[1, 1, 2]), 2);
        assert_eq!(best(Some(1), &[1, 1]), 1, "rather than nobody");
    }
}
