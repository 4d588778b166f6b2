//! The leader's side of joining: checks a node's name, certificate and address, and adds it to the
//! membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::ChangeMembers;
use tonic::Status;

use super::membership::{ChangePermit, MembershipManager};
use crate::caller::{Caller, certificate_has_name};
use crate::cluster::Core;
use crate::dialer::PeerAddress;
use crate::log_limit::LogLimit;
use crate::pb::peer as pb;
use crate::raft::RaftMember;
use crate::table::{CommandBatch, TableCommand};
use crate::{NodeId, cluster};

/// A name in every certificate that `switchyard cluster certs` issues.
const SHARED_NAME: &str = "localhost";

/// Whether other nodes could authenticate as `name`: it is [`SHARED_NAME`], or an additional name
/// in the certificate of the node `own`.
fn is_shared_name(name: &str, own: &str, own_names: &[String]) -> bool {
    let is_shared = certificate_has_name(own_names, name) && !name.eq_ignore_ascii_case(own);
    is_shared || name.eq_ignore_ascii_case(SHARED_NAME)
}

/// The membership changes that admit a node.
#[derive(Debug, PartialEq, Eq, Default)]
struct AdmissionPlan {
    /// The node is not a member yet, or has another address.
    is_changed: bool,
    /// Previous identities of the node, from before it lost its data.
    replaces: BTreeSet<u64>,
    /// The voters afterwards, if they change.
    voters: Option<BTreeSet<u64>>,
}

impl MembershipManager {
    /// Like [`Self::admit`], for a node that requests admission itself. A caller with the
    /// certificate of a removed node must be added by an operator, or removal would have no effect.
    pub(crate) async fn admit_on_request(
        &self,
        caller: &Caller,
        node: pb::Member,
    ) -> Result<(), Status> {
        let permit = self.acquire_permit().await?;
        // Check again: a removal may have been applied while waiting for the permit.
        self.check_certificate(caller, &node.name)?;
        self.admit(&permit, node).await
    }

    /// Makes `node` a member. Idempotent: a repeated call completes the remaining steps.
    ///
    /// An initial member becomes a voter unless there are enough already, and any other node starts
    /// as a learner. A node that lost its data has a new identity, which replaces the old one:
    /// identities are never reused.
    pub(super) async fn admit(
        &self,
        permit: &ChangePermit<'_>,
        node: pb::Member,
    ) -> Result<(), Status> {
        let (id, member) = (
            node.id,
            RaftMember {
                name: node.name,
                address: node.address,
            },
        );
        let plan = self.plan(id, &member)?;
        if plan == AdmissionPlan::default() {
            return Ok(());
        }
        tracing::info!(
            event = "node_admitting",
            node = member.name, id, replaces = ?plan.replaces,
            "Admitting a node"
        );
        let will_vote = plan.voters.is_some();
        self.add_learner(permit, id, member, will_vote).await?;
        if let Some(voters) = plan.voters {
            let change = ChangeMembers::ReplaceAllVoters(voters);
            self.change(permit, change).await?;
        }
        self.remove_replaced(permit, plan.replaces).await
    }

    /// Removes the replaced learners. Replaced voters have left with the voter change.
    async fn remove_replaced(
        &self,
        permit: &ChangePermit<'_>,
        mut left: BTreeSet<u64>,
    ) -> Result<(), Status> {
        left.retain(|old| self.is_member(NodeId(*old)));
        if left.is_empty() {
            return Ok(());
        }
        let change = ChangeMembers::RemoveNodes(left);
        self.change(permit, change).await
    }

    fn plan(&self, id: u64, member: &RaftMember) -> Result<AdmissionPlan, Status> {
        let name = &*member.name;
        let core = &self.core;
        let membership = core.membership();
        let members: BTreeMap<u64, RaftMember> = membership
            .nodes()
            .map(|(id, member)| (*id, member.clone()))
            .collect();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        self.check_identity(id, name, &members)?;
        let initial_members = core.config.initial_members();
        let is_initial = initial_members.iter().any(|initial| initial.name == name);
        let votes_as_initial = is_initial && voters.len() < core.config.voters;
        let plan = plan((id, member), votes_as_initial, &members, &voters);
        match plan
            .replaces
            .iter()
            .find(|old| self.is_in_use(NodeId(**old)))
        {
            // Either two nodes share the name by mistake, or the old identity's lease has not
            // expired yet.
            Some(old) => {
                let address = core.address(*old, members.get(old)).unwrap_or_default();
                Err(Status::already_exists(format!(
                    "the name {name:?} is in use by node {old} at {address}, which is alive"
                )))
            }
            None => Ok(plan),
        }
    }

    fn check_identity(
        &self,
        id: u64,
        name: &str,
        members: &BTreeMap<u64, RaftMember>,
    ) -> Result<(), Status> {
        if self.core.is_removed(NodeId(id)) {
            return Err(cluster::removed(name, NodeId(id)));
        }
        let config = &self.core.config;
        if config.dialer.proves_names()
            && !members.contains_key(&id)
            && is_shared_name(name, &config.node, &config.dialer.own_names())
        {
            return Err(Status::permission_denied(format!(
                "{name} is in the certificates of other nodes too: give the node a node.name of its own"
            )));
        }
        if let Some(member) = members.get(&id)
            && member.name != name
        {
            return Err(Status::permission_denied(format!(
                "the identity {id} belongs to node {:?}: this data_dir is a copy of that node's",
                member.name
            )));
        }
        // Certificate names ignore case, so one certificate would match both.
        let is_like =
            |other: &&RaftMember| other.name != name && other.name.eq_ignore_ascii_case(name);
        match members.values().find(is_like) {
            Some(other) => Err(Status::permission_denied(format!(
                "a node {:?} already exists: node names must differ in more than letter case",
                other.name
            ))),
            None => Ok(()),
        }
    }

    /// Refuses a caller that joins as `name` with the certificate of another member or of a removed
    /// node. Names that are also in this node's certificate identify no node, and are ignored.
    pub(crate) fn check_certificate(&self, caller: &Caller, name: &str) -> Result<(), Status> {
        let Some(carried) = &caller.names else {
            return Ok(());
        };
        let core = &self.core;
        let shared = core.config.dialer.own_names();
        let names = carried
            .iter()
            .filter(|name| !certificate_has_name(&shared, name));
        let names: Vec<String> = names.cloned().collect();
        core.replica.read(|state| {
            let table = &state.table;
            let members = state.membership.nodes();
            let members = members.filter(|(id, _)| !table.is_removed(NodeId(**id)));
            let members: Vec<&str> = members.map(|(_, member)| &*member.name).collect();
            let is_other = |member: &&&str| !member.eq_ignore_ascii_case(name);
            let mut others = members.iter().filter(is_other);
            if let Some(other) = others.find(|other| certificate_has_name(&names, other)) {
                return Err(Status::permission_denied(format!(
                    "the certificate belongs to member {other}: each node needs its own"
                )));
            }
            let removed = table.removed().map(|(_, name)| &**name);
            match barred(&names, removed, &members) {
                None => Ok(()),
                Some(name) => Err(Status::failed_precondition(format!(
                    "{name} was removed from the cluster: to admit it again, run switchyard cluster add NODE \
                     HOST:PORT"
                ))),
            }
        })
    }

    /// Whether the node may still be running. A new leader has no leases at first, so only the
    /// table shows that a node has left or expired.
    fn is_in_use(&self, id: NodeId) -> bool {
        let is_joined = self.core.replica.read(|state| {
            let row = state.table.node(id);
            row.is_some_and(|row| row.incarnation.is_some())
        });
        self.liveness.is_alive(id) || is_joined
    }
}

/// The removed node, if any, that a certificate with `names` belongs to. Current members are
/// exempt, because a node that lost its data had its old identity removed.
fn barred<'a>(
    names: &[String],
    mut removed: impl Iterator<Item = &'a str>,
    members: &[&str],
) -> Option<&'a str> {
    let is_member = |name: &str| {
        members
            .iter()
            .any(|member| member.eq_ignore_ascii_case(name))
    };
    removed.find(|name| certificate_has_name(names, name) && !is_member(name))
}

fn plan(
    (id, member): (u64, &RaftMember),
    votes_as_initial: bool,
    members: &BTreeMap<u64, RaftMember>,
    voters: &BTreeSet<u64>,
) -> AdmissionPlan {
    let same_name = members
        .iter()
        .filter(|(other, former)| **other != id && former.name == member.name);
    let replaces: BTreeSet<u64> = same_name.map(|(other, _)| *other).collect();
    let mut wanted: BTreeSet<u64> = voters.difference(&replaces).copied().collect();
    if votes_as_initial || replaces.iter().any(|old| voters.contains(old)) {
        wanted.insert(id);
    }
    AdmissionPlan {
        is_changed: members.get(&id) != Some(member),
        replaces,
        voters: (wanted != *voters).then_some(wanted),
    }
}

/// Checks on the leader that a new or moved node responds at its advertised address, before the
/// address enters the log. A wrong address would make the node unreachable, perhaps permanently:
/// with two voters, neither could lead to correct it.
#[derive(Clone)]
pub(crate) struct AddressCheck {
    core: Core,
    log: Arc<LogLimit>,
}

impl AddressCheck {
    pub(crate) fn new(core: Core) -> Self {
        Self {
            core,
            log: Arc::default(),
        }
    }

    /// Checks the new addresses in `batch`, which a node proposes for itself.
    ///
    /// # Errors
    ///
    /// `PERMISSION_DENIED` if another node responds there; `UNAVAILABLE` if none does.
    pub(crate) async fn check(&self, batch: &CommandBatch) -> Result<(), Status> {
        for command in batch.0.iter() {
            if let TableCommand::NodeJoined {
                node,
                name,
                address,
                ..
            } = command
                && !self.is_known(*node, address)
            {
                self.check_node(*node, name, address).await?;
            }
        }
        Ok(())
    }

    /// Checks the address of a node that requests admission.
    ///
    /// # Errors
    ///
    /// Always `UNAVAILABLE`, so that the node retries.
    pub(crate) async fn check_new(&self, node: &pb::Member) -> Result<(), Status> {
        let checked = self.check_node(NodeId(node.id), &node.name, &node.address);
        let checked = checked.await;
        checked.map_err(|status| Status::unavailable(status.message()))
    }

    fn is_known(&self, node: NodeId, address: &str) -> bool {
        let member = self.core.member(node.0);
        self.core.address(node.0, member.as_ref()).as_deref() == Some(address)
    }

    async fn check_node(&self, node: NodeId, name: &str, address: &str) -> Result<(), Status> {
        let peer = PeerAddress {
            address: address.to_owned(),
            name: Some(name.to_owned()),
        };
        let status = match cluster::probe_address(&self.core, peer).await {
            Ok(response) if response.id == node.0 => return Ok(()),
            Ok(response) => Status::permission_denied(format!(
                "cluster.advertise is {address}, where node {:?} of cluster {:?} answers",
                response.name, response.cluster
            )),
            Err(reason) => Status::unavailable(format!(
                "no response at its cluster.advertise, {address}: {reason}"
            )),
        };
        if let Some(suppressed) = self.log.admit() {
            let reason = status.message();
            tracing::warn!(
                event = "node_address_unreachable",
                node = name,
                reason,
                suppressed,
                "A node is unreachable at its new address: check its cluster.advertise"
            );
        }
        Err(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str) -> RaftMember {
        RaftMember {
            name: name.to_owned(),
            address: String::new(),
        }
    }

    fn members(names: &[(u64, &str)]) -> BTreeMap<u64, RaftMember> {
        names.iter().map(|(id, name)| (*id, member(name))).collect()
    }

    #[test]
    fn a_wiped_initial_member_replaces_its_old_identity() {
        let members = members(&[(1, "a"), (2, "b"), (3, "c")]);
        let voters = BTreeSet::from([1, 2, 3]);
        let plan = plan((9, &member("b")), true, &members, &voters);
        assert_eq!(plan.replaces, BTreeSet::from([2]));
        assert_eq!(plan.voters, Some(BTreeSet::from([1, 3, 9])));
    }

    #[test]
    fn contract_g1_the_certificate_of_a_removed_node_is_refused() {
        let barred = |names: &[&str], members: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            barred(&names, ["", "b", "c"].into_iter(), members).map(str::to_owned)
        };
        assert_eq!(barred(&["b"], &["a"]).as_deref(), Some("b"));
        assert_eq!(barred(&["B"], &["a"]).as_deref(), Some("b"));
        // Other names in the certificate make no difference.
        assert_eq!(barred(&["localhost", "c"], &["a"]).as_deref(), Some("c"));
        assert_eq!(barred(&["d", "localhost"], &["a"]), None);
        assert_eq!(barred(&["b"], &["a", "b"]), None, "it has lost its data");
        assert_eq!(barred(&[], &["a"]), None, "without certificates");
    }

    #[test]
    fn contract_g1_a_name_in_shared_certificates_is_refused() {
        let own = ["n1", "localhost", "cluster.test"].map(str::to_owned);
        for name in ["localhost", "LocalHost", "Cluster.test"] {
            assert!(is_shared_name(name, "n1", &own), "{name}");
        }
        assert!(!is_shared_name("N1", "n1", &own) && !is_shared_name("n2", "n1", &own));
        assert!(is_shared_name("localhost", "n1", &[]));
    }

    #[test]
    fn a_repeated_request_finds_nothing_left_to_do() {
        let members = members(&[(1, "a"), (9, "b"), (3, "c")]);
        let voters = BTreeSet::from([1, 9, 3]);
        let plan = plan((9, &member("b")), true, &members, &voters);
        assert_eq!(plan, AdmissionPlan::default());
    }

    #[test]
    fn a_node_that_is_not_an_initial_member_becomes_a_learner() {
        let members = members(&[(1, "a"), (2, "b"), (3, "c")]);
        let voters = BTreeSet::from([1, 2, 3]);
        let plan = plan((9, &member("d")), false, &members, &voters);
        assert_eq!(plan.replaces, BTreeSet::new());
        assert_eq!(plan.voters, None);
    }
}
