//! The local Raft status, and the reports that members contribute to the cluster status.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;

use super::core::Core;
use crate::NodeId;
use crate::pb::peer as pb;
use crate::profile::KeyedSettings;

/// The settings of 10,000 components exceed the default limit of gRPC.
const MAX_REPORT_BYTES: usize = 128 << 20;

/// The Raft state of one node. It is read locally, so it is available without a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    /// A leader is known and was heard from recently.
    pub has_leader: bool,
    /// This node is that leader.
    pub is_leader: bool,
    /// The current term.
    pub term: u64,
    /// The last index of the log that is known to be committed.
    pub committed: u64,
    /// The last index that the table reflects.
    pub applied: u64,
    /// The number of voters.
    pub voters: u64,
}

impl Core {
    pub(crate) fn raft_status(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let has_leader = self.quorum.is_fresh_in(&metrics);
        let applied = metrics.last_applied.map_or(0, |log_id| log_id.index);
        RaftStatus {
            has_leader: has_leader || self.quorum.is_fetching(),
            is_leader: has_leader && metrics.state.is_leader(),
            term: metrics.current_term,
            // Entries that were applied at startup or came in a snapshot are committed too.
            committed: self.store.committed().max(applied),
            applied,
            voters: metrics.membership_config.voter_ids().count() as u64,
        }
    }
}

/// A member's report, or why the request failed.
pub(crate) type MemberReport = Result<pb::ReportResponse, String>;

impl Core {
    /// This node's settings. Hidden ones are digests, keyed with the secret of `requester`.
    pub(crate) fn settings_for(&self, requester: NodeId) -> KeyedSettings {
        let key = self
            .replica
            .read(|state| Some(state.table.node(requester)?.secret.clone()));
        KeyedSettings {
            profile: self.profile.borrow().clone(),
            key: key.unwrap_or_default(),
        }
    }

    /// This node's report, for a `requester` that has the settings with the `known` digests.
    pub(crate) fn report(&self, requester: NodeId, known: &[Vec<u8>]) -> pb::ReportResponse {
        let settings = self.settings_for(requester);
        let bare = pb::ReportResponse {
            drained: self.drain.is_drained(),
            applied: self.replica.read(|state| state.revision()),
            ..settings.report(known)
        };
        let Some(profile) = settings.profile else {
            return bare;
        };
        let fault = self.fitness.fault().map(|fault| fault.reason);
        let latency_warning = self.latency_warning.lock().clone();
        let findings = profile.source.findings();
        pb::ReportResponse {
            version: profile.source.version().to_owned(),
            has_fault: fault.is_some(),
            problems: fault.into_iter().chain(findings.problems).collect(),
            warnings: findings
                .warnings
                .into_iter()
                .chain(latency_warning)
                .collect(),
            ..bare
        }
    }

    /// Requests the reports of all members concurrently, including this node. Needs no leader.
    pub(crate) async fn collect_reports(
        &self,
        known: &[Vec<u8>],
        limit: Duration,
    ) -> BTreeMap<u64, MemberReport> {
        let members = self.membership();
        let reports = members.nodes().map(|(id, _)| async move {
            let report = match timeout(limit, self.request_report(*id, known)).await {
                Ok(report) => report.map_err(|status| status.message().to_owned()),
                Err(_) => Err("request timed out".to_owned()),
            };
            (*id, report)
        });
        join_all(reports).await.into_iter().collect()
    }

    pub(super) async fn request_report(
        &self,
        id: u64,
        known: &[Vec<u8>],
    ) -> Result<pb::ReportResponse, Status> {
        if id == self.id().0 {
            return Ok(self.report(self.id(), known));
        }
        let request = pb::ReportRequest {
            header: Some(self.identity.header(id)),
            known_settings: known.to_vec(),
        };
        let client = self.member_client(id)?;
        let mut client = client.max_decoding_message_size(MAX_REPORT_BYTES);
        Ok(client.report(request).await?.into_inner())
    }
}
