//! The leader's side of `cluster add`, `cluster remove` and `cluster promote`.

use tonic::Status;

use super::membership::{ChangePermit, MembershipManager};
use super::roster::MAX_LAG;
use crate::cluster;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::pb::peer::change_request::Change;
use crate::{ClusterId, NodeId};

/// Attempts to reach a node that is to be added.
const HELLO_ATTEMPTS: usize = 3;

impl MembershipManager {
    /// Advances a change that an operator requested through the member `requester`. Each
    /// consists of idempotent steps, so it survives a lost response and a change of leader.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED`: that member was removed. `FAILED_PRECONDITION` or `NOT_FOUND`: the
    /// change is refused. `UNAVAILABLE`: a retry may succeed.
    pub(crate) async fn step(
        &self,
        requester: NodeId,
        change: Change,
    ) -> Result<pb::ChangeResponse, Status> {
        match change {
            Change::Add(pb::AddNode { name, address }) => {
                self.add_step(requester, &name, &address).await
            }
            Change::Remove(pb::RemoveNode { node }) => self.remove_step(requester, &node).await,
            Change::Promote(pb::PromoteNode { node }) => self.promote_step(requester, &node).await,
        }
    }

    /// Acquires the permit, and fails if `requester` was removed while it waited (contract G1).
    async fn permit_for(&self, requester: NodeId) -> Result<ChangePermit<'_>, Status> {
        let permit = self.acquire_permit().await?;
        let core = &self.core;
        match requester != core.id() && core.is_removed(requester) {
            true => Err(core.removed(requester)),
            false => Ok(permit),
        }
    }

    async fn add_step(
        &self,
        requester: NodeId,
        name: &str,
        address: &str,
    ) -> Result<pb::ChangeResponse, Status> {
        let core = &self.core;
        let peer = PeerAddress {
            address: address.to_owned(),
            name: Some(name.to_owned()),
        };
        let mut response = cluster::send_hello(core, peer.clone()).await;
        // A node that has just started on a busy machine responds slowly.
        for _ in 1..HELLO_ATTEMPTS {
            if response.is_err() {
                response = cluster::send_hello(core, peer.clone()).await;
            }
        }
        let response = response.map_err(|reason| {
            refused(format!(
                "no node answers at {address}: {reason}; start the node with cluster.seeds first"
            ))
        })?;
        if response.name != name {
            let found = response.name;
            return Err(refused(format!(
                "{address} is node {found:?}, not {name:?}"
            )));
        }
        if response.cluster != core.config.cluster {
            let (theirs, ours) = (response.cluster, &core.config.cluster);
            return Err(refused(format!(
                "{address} belongs to cluster {theirs:?}, not {ours:?}"
            )));
        }
        let ours = core.cluster().ok_or_else(cluster::not_the_leader)?;
        let theirs = ClusterId(response.cluster_id);
        if theirs == ours && self.is_member(NodeId(response.id)) {
            return Ok(done(format!("{name} is a member already")));
        }
        if theirs.0 != 0 && theirs != ours {
            return Err(refused(format!(
                "{address} belongs to another cluster of the same name: {theirs}, not {ours}"
            )));
        }
        // A removed initial member still has `cluster.members`, but cannot form a cluster while the
        // others are in this one.
        if theirs.0 == 0 && !response.founders.is_empty() && !self.was_removed(name) {
            return Err(refused(format!(
                "{address} is configured with cluster.members, which forms a new cluster: give it cluster.seeds \
                 instead"
            )));
        }
        let id = response.id;
        let permit = self.permit_for(requester).await?;
        let node = pb::Member {
            id,
            name: response.name,
            address: response.address,
        };
        let admitted = self.admit(&permit, node);
        admitted.await.map_err(|status| match status.code() {
            tonic::Code::PermissionDenied | tonic::Code::AlreadyExists => {
                refused(status.message().to_owned())
            }
            _ => status,
        })?;
        let role = match self.roster().voters().contains(&id) {
            true => "voter",
            false => "learner",
        };
        Ok(done(format!("{name} was added as a {role}")))
    }

    async fn remove_step(
        &self,
        requester: NodeId,
        node: &str,
    ) -> Result<pb::ChangeResponse, Status> {
        let own = self.core.id().0;
        let voters = self.core.config.voters;
        let roster = self.roster();
        // Hand over first and let the successor remove this node, which avoids an election timeout.
        if roster.find(node) == Some(own)
            && roster.without(own, voters).is_ok()
            && self.transfer_leadership().await
        {
            return Ok(wait("leadership moved to another node"));
        }
        let permit = self.permit_for(requester).await?;
        let roster = self.roster();
        let Some(id) = roster.find(node) else {
            return match self.was_removed(node) {
                true => Ok(done(format!("{node} was removed before"))),
                false => Err(Status::not_found(roster.unknown(node))),
            };
        };
        if roster.is_joint {
            return Ok(wait("a voter change is in progress"));
        }
        self.remove(&permit, id).await?;
        tracing::info!(
            event = "admin_remove",
            node,
            id,
            "Node removed by an operator"
        );
        Ok(done(format!("{node} was removed")))
    }

    fn was_removed(&self, node: &str) -> bool {
        self.core.replica.read(|state| {
            let mut removed = state.table.removed();
            removed.any(|(id, name)| &**name == node || id.to_string() == node)
        })
    }

    async fn promote_step(
        &self,
        requester: NodeId,
        node: &str,
    ) -> Result<pb::ChangeResponse, Status> {
        let permit = self.permit_for(requester).await?;
        let roster = self.roster();
        let id = roster
            .find(node)
            .ok_or_else(|| Status::not_found(roster.unknown(node)))?;
        if roster.is_joint {
            return Ok(wait("a voter change is in progress"));
        }
        let entry = &roster.members[&id];
        if entry.is_voter {
            return Ok(done(format!("{node} is a voter already")));
        }
        if !entry.is_alive || entry.is_removed {
            return Err(refused(format!(
                "{node} is not alive: start it before promoting it"
            )));
        }
        match entry.lag {
            Some(lag) if lag <= MAX_LAG => {}
            Some(lag) => return Ok(wait(format!("{node} is {lag} log entries behind"))),
            None => return Ok(wait(format!("{node} has not received any log entries yet"))),
        }
        self.promote(&permit, id).await?;
        tracing::info!(
            event = "admin_promote",
            node,
            id,
            "Node promoted to voter by an operator"
        );
        let voters = self.roster().voters().len();
        Ok(done(format!("{node} is a voter, one of {voters}")))
    }
}

fn done(message: impl Into<String>) -> pb::ChangeResponse {
    pb::ChangeResponse {
        done: true,
        message: message.into(),
    }
}

fn wait(message: impl Into<String>) -> pb::ChangeResponse {
    pb::ChangeResponse {
        done: false,
        message: message.into(),
    }
}

fn refused(message: String) -> Status {
    Status::failed_precondition(message)
}
