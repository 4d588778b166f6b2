//! What nodes say of themselves when the status of the cluster is asked for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Code;

use super::core::Core;
use crate::NodeId;
use crate::pb::peer as pb;
use crate::profile::keyed_digest;
use crate::raft::Member;

/// Where Raft stands on one node. Nobody is asked for it, so it is there without a quorum too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    /// A leader is known that has been heard lately.
    pub has_leader: bool,
    /// This node is that leader.
    pub is_leader: bool,
    /// The present term.
    pub term: u64,
    /// The last index of the log that is known to be committed.
    pub committed: u64,
    /// The last index that the table reflects.
    pub applied: u64,
    /// Members that have a vote.
    pub voters: u64,
}

impl Core {
    /// As of now.
    pub(crate) fn raft_status(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let has_leader = self.quorum.is_fresh_in(&metrics);
        let applied = metrics.last_applied.map_or(0, |log_id| log_id.index);
        RaftStatus {
            has_leader,
            is_leader: has_leader && metrics.state.is_leader(),
            term: metrics.current_term,
            // What was applied at the start, or came in a snapshot, is committed as well.
            committed: self.store.committed().max(applied),
            applied,
            voters: metrics.membership_config.voter_ids().count() as u64,
        }
    }
}

/// What came of asking a member.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum MemberReport {
    Received(pb::ReportResponse),
    /// It is there, in a version that does not know the question.
    Unsupported,
    /// Why there is no answer.
    Missing(String),
}

impl Core {
    /// What this node says of itself to the member `requester`.
    pub(crate) fn report(&self, requester: NodeId) -> pb::ReportResponse {
        let (applied, key) = self.replica.read(|state| {
            let key = state.table.node(requester).map(|row| row.secret.clone());
            (state.revision(), key.unwrap_or_default())
        });
        let bare = pb::ReportResponse {
            drained: self.drain.is_drained(),
            applied,
            ..pb::ReportResponse::default()
        };
        let Some(profile) = self.profile.borrow().clone() else {
            return bare;
        };
        let latency_warning = self.latency_warning.lock().clone();
        let (settings, findings) = (profile.settings().iter(), profile.findings());
        pb::ReportResponse {
            version: profile.version().to_owned(),
            settings: settings.filter_map(|setting| setting.told(&key)).collect(),
            key_check: keyed_digest(&key, &[]).unwrap_or_default(),
            problems: findings.problems,
            warnings: findings
                .warnings
                .into_iter()
                .chain(latency_warning)
                .collect(),
            ..bare
        }
    }

    /// Asks all members at once, this node included. Needs no leader.
    pub(crate) async fn collect_reports(&self, limit: Duration) -> BTreeMap<u64, MemberReport> {
        let members = Arc::clone(&self.raft.metrics().borrow().membership_config);
        let reports = members.nodes().map(|(id, member)| async move {
            let report = timeout(limit, self.fetch_report(*id, member)).await;
            let late = |_| MemberReport::Missing("request timed out".to_owned());
            (*id, report.unwrap_or_else(late))
        });
        join_all(reports).await.into_iter().collect()
    }

    async fn fetch_report(&self, id: u64, member: &Member) -> MemberReport {
        if id == self.id().0 {
            return MemberReport::Received(self.report(self.id()));
        }
        let address = self.address(id, Some(member)).unwrap_or_default();
        let header = Some(self.identity.header(id));
        let call = async {
            let mut client = self.client_named(id, Some(member.name.clone()), &address)?;
            client.report(pb::ReportRequest { header }).await
        };
        match call.await {
            Ok(report) => MemberReport::Received(report.into_inner()),
            Err(status) if status.code() == Code::Unimplemented => MemberReport::Unsupported,
            Err(status) => MemberReport::Missing(status.message().to_owned()),
        }
    }
}
