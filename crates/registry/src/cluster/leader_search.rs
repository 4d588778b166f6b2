//! Who leads and who belongs to the cluster, as others say.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::core::{Core, Leader};
use super::hello;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::{ClusterId, NodeId};

/// Asks everybody whose address is known who leads, and notes what they say as it comes in: some
/// may never answer.
///
/// For a node that hears from no leader. One that does not know this node's new address cannot make
/// itself known to it, and nobody tells a node that was removed.
pub(crate) async fn find_leader(core: &Core) {
    let unresponsive = match core.leader() {
        Some(Leader::Other { id, .. }) => Some(id),
        Some(Leader::Me) | None => None,
    };
    let mut tally = LeaderTally::new(unresponsive);
    poll_members(core, |response| {
        let claim = response.leader.filter(|leader| leader.id != core.id().0);
        if let Some(leader) = claim {
            core.hint_leader(tally.add(leader));
        }
    })
    .await;
}

/// Asks everybody whose address is known who belongs to the cluster, and notes that
/// ([`Core::reported_membership`]).
///
/// For a node that is told something by one that it does not know.
pub(crate) async fn discover_membership(core: &Core) {
    poll_members(core, drop).await;
}

/// Takes the answers of members, and no others' word for anything. Who belongs to the cluster is for voters
/// to say: a learner is believed where no voter answers, since it may have become one meanwhile.
async fn poll_members(core: &Core, mut on_response: impl FnMut(pb::HelloResponse)) {
    let (mut has_voter, mut by_learners) = (false, Vec::new());
    let requests = contacts(core).into_iter().map(|(address, name)| async {
        let peer = PeerAddress {
            address: address.clone(),
            name,
        };
        (address, hello::send_hello(core, peer).await)
    });
    let mut responses: FuturesUnordered<_> = requests.collect();
    while let Some((address, response)) = responses.next().await {
        let Ok(mut response) = response else { continue };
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

/// Where other nodes of the cluster may be, and what they are called: founders, seeds and, once it is
/// one, fellow members.
fn contacts(core: &Core) -> BTreeMap<String, Option<String>> {
    let seeds = core.config.seeds.iter().flatten().cloned();
    let seeds = seeds.map(|address| (address, None));
    let initial_members = core.config.founders().into_iter();
    let initial_members = initial_members.map(|initial| (initial.address, Some(initial.name)));
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow();
    let members = metrics.membership_config.membership().nodes();
    let members = members.filter_map(|(id, member)| {
        let address = core.address(*id, Some(member))?;
        Some((address.to_string(), Some(member.name.clone())))
    });
    // Of several names for an address, the members' is the latest.
    let mut contacts: BTreeMap<_, _> = seeds.chain(initial_members).chain(members).collect();
    contacts.remove(&core.config.advertise);
    contacts
}

/// Whose word counts: that of the members that this node knows, by their names, since one that lost its
/// data is a new identity; and that of founders, unless they were removed. One that is new knows nobody,
/// and believes those that it is configured to ask.
fn is_trusted(core: &Core, name: &str) -> bool {
    let metrics = core.raft.metrics();
    let logged = Arc::clone(&metrics.borrow().membership_config);
    if logged.nodes().next().is_none() {
        return true;
    }
    let initial_members = core.config.founders();
    core.replica.read(|state| {
        let table = &state.table;
        let mut members = logged.nodes().chain(state.membership.nodes());
        members.any(|(id, member)| member.name == name && !table.is_removed(NodeId(*id)))
            || initial_members.iter().any(|initial| initial.name == name)
                && !table.removed().any(|(_, removed)| **removed == *name)
    })
}

/// Whether a member called `name` had no vote when this node heard last of it.
fn is_learner(core: &Core, name: &str) -> bool {
    let metrics = core.raft.metrics();
    let logged = Arc::clone(&metrics.borrow().membership_config);
    let has_vote = |id: u64| logged.voter_ids().any(|voter| voter == id);
    let mut same_name = logged.nodes().filter(|(_, member)| member.name == name);
    same_name.any(|(id, _)| !has_vote(*id))
}

/// Who leads by the word of how many. Some of them may be as cut off as the one who asks.
///
/// Sans-IO.
#[derive(Debug, Default)]
struct LeaderTally {
    /// Whom the asker has believed in, in vain.
    unresponsive: Option<u64>,
    /// By the leader's id.
    claims: BTreeMap<u64, (usize, pb::Member)>,
}

impl LeaderTally {
    fn new(unresponsive: Option<u64>) -> Self {
        Self {
            unresponsive,
            ..Self::default()
        }
    }

    /// Adds a claim. Returns the best so far: anybody else than whom the asker has believed in, and
    /// the one that most name.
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
