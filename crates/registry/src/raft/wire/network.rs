//! Implements openraft's network over gRPC, and tracks which peers respond.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Timeout,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_stream::iter;
use tonic::transport::Channel;

use super::channels::{ChannelKind, Channels};
use super::identity::NodeIdentity;
use super::log_check::AcknowledgedIndexes;
use crate::NodeId;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::pb::peer::raft_client::RaftClient;
use crate::raft::replica::Replica;
use crate::raft::type_config::{RaftMember, RaftSnapshot, TypeConfig, Vote};

/// Creates openraft's clients for peers.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    channels: Arc<Channels>,
    identity: Arc<NodeIdentity>,
    replica: Arc<Replica>,
    peers: Arc<Reachability>,
    acknowledged: Arc<AcknowledgedIndexes>,
}

/// openraft's client for one peer. Cheap to create, because [`Channels`] keeps the connection.
#[derive(Debug)]
pub(crate) struct RaftPeer {
    id: u64,
    name: String,
    /// The address with which it became a member.
    address: String,
    network: Network,
}

type RpcError = RPCError<u64, RaftMember, RaftError<u64>>;
type SnapshotRpcError = StreamingError<TypeConfig, Fatal<u64>>;

const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Delay before an unreachable peer is retried.
const BACKOFF: Duration = Duration::from_millis(200);

// === impl Network ===

impl Network {
    pub(crate) fn new(
        channels: Arc<Channels>,
        identity: Arc<NodeIdentity>,
        replica: Arc<Replica>,
    ) -> Self {
        Self {
            channels,
            identity,
            replica,
            peers: Arc::default(),
            acknowledged: Arc::default(),
        }
    }

    /// The record of which peers respond.
    pub(crate) fn peers(&self) -> Arc<Reachability> {
        Arc::clone(&self.peers)
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &RaftMember) -> RaftPeer {
        RaftPeer {
            id: target,
            name: node.name.clone(),
            address: node.address.clone(),
            network: self.clone(),
        }
    }
}

// === impl RaftPeer ===

impl RaftPeer {
    fn client(&self, lane: ChannelKind) -> Result<RaftClient<Channel>, Unreachable> {
        // The table has the current address of a node that has moved.
        let address = self.network.replica.read(|state| {
            let row = state.table.node(NodeId(self.id));
            row.map_or_else(
                || self.address.as_str().into(),
                |row| Arc::clone(&row.address),
            )
        });
        let peer = PeerAddress {
            address: address.to_string(),
            name: Some(self.name.clone()),
        };
        let channel = self.network.channels.get(peer, lane);
        let channel = channel.map_err(|error| Unreachable::new(&error))?;
        // No size limits: peers are trusted, and an entry can be as large as its proposer made it.
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX))
    }

    fn header(&self) -> Option<pb::Header> {
        Some(self.network.identity.header(self.id))
    }

    /// Records the index that the peer acknowledged in its response to `rpc`.
    fn record_acknowledged(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        outcome: &AppendEntriesResponse<u64>,
    ) {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        let matching = match outcome {
            AppendEntriesResponse::Success => last.or(rpc.prev_log_id),
            AppendEntriesResponse::PartialSuccess(matching) => *matching,
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => None,
        };
        if let Some(matching) = matching {
            let peers = &self.network.acknowledged;
            peers.record(self.id, rpc.vote, matching.index);
        }
    }

    /// Applies the timeout of `option`, because a hung call would block openraft. openraft retries
    /// immediately after a timeout, and backs off after any other failure.
    async fn call_with_timeout<T, E: From<Timeout<u64>> + From<Unreachable>>(
        &self,
        option: &RPCOption,
        action: RPCTypes,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, E> {
        let limit = option.hard_ttl();
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(response)) => {
                self.network.peers.reached(self.id, &self.name);
                Ok(response.into_inner())
            }
            Ok(Err(status)) => {
                self.network
                    .peers
                    .failed(self.id, &self.name, status.message());
                Err(Unreachable::new(&status).into())
            }
            Err(_) => Err(E::from(Timeout {
                action,
                id: self.network.identity.id().0,
                target: self.id,
                timeout: limit,
            })),
        }
    }
}

impl RaftNetwork<TypeConfig> for RaftPeer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        if self.network.peers.is_suppressed(self.id) {
            let reason = AnyError::error("leadership is being handed over");
            return Err(Unreachable::new(&reason).into());
        }
        let mut client = self.client(ChannelKind::Raft)?;
        let request = || pb::AppendEntriesRequest {
            header: self.header(),
            vote: Some(rpc.vote.into()),
            previous: rpc.prev_log_id.map(Into::into),
            entries: rpc.entries.iter().map(Into::into).collect(),
            committed: rpc.leader_commit.map(Into::into),
            acknowledged: self.network.acknowledged.get(self.id, rpc.vote),
        };
        let call = async {
            match client.append_entries(request()).await {
                Err(status) if status.code() == tonic::Code::InvalidArgument => {
                    client.append_entries(for_version_1(request())).await
                }
                outcome => outcome,
            }
        };
        let response =
            self.call_with_timeout::<_, RpcError>(&option, RPCTypes::AppendEntries, call);
        let outcome = append_outcome(response.await?).ok_or_else(|| malformed("append"))?;
        self.record_acknowledged(&rpc, &outcome);
        Ok(outcome)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let mut client = self.client(ChannelKind::Raft)?;
        let request = pb::VoteRequest {
            header: self.header(),
            vote: Some(rpc.vote.into()),
            last_log_id: rpc.last_log_id.map(Into::into),
        };
        let call = client.vote(request);
        let response = self.call_with_timeout::<_, RpcError>(&option, RPCTypes::Vote, call);
        let response = response.await?;
        let vote: Vote = response.vote.ok_or_else(|| malformed("vote"))?.into();
        Ok(VoteResponse {
            vote,
            vote_granted: response.granted,
            last_log_id: response.last_log_id.map(Into::into),
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, SnapshotRpcError> {
        let mut client = self.client(ChannelKind::Snapshot)?;
        let head = pb::SnapshotHead {
            header: self.header(),
            vote: Some(vote.into()),
            size: snapshot.snapshot.len() as u64,
        };
        let call = client.install_snapshot(iter(chunks(head, *snapshot.snapshot)));
        let response =
            self.call_with_timeout::<_, SnapshotRpcError>(&option, RPCTypes::InstallSnapshot, call);
        let response = tokio::select! {
            response = response => response?,
            closed = cancel => return Err(closed.into()),
        };
        let vote = response.vote.ok_or_else(|| malformed("snapshot"))?;
        Ok(SnapshotResponse::new(vote.into()))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// Omits the commands that version 1 rejects, for a node that was added or downgraded after they
/// were written. They only maintain the list of absent domains, which such a node does not have.
fn for_version_1(mut request: pb::AppendEntriesRequest) -> pb::AppendEntriesRequest {
    use pb::command::Kind::{Expected, HourPassed};
    for entry in &mut request.entries {
        if let Some(pb::entry::Payload::Batch(batch)) = &mut entry.payload {
            batch
                .commands
                .retain(|command| !matches!(command.kind, Some(Expected(_) | HourPassed(_))));
        }
    }
    request
}

fn append_outcome(response: pb::AppendEntriesResponse) -> Option<AppendEntriesResponse<u64>> {
    use pb::append_entries_response::Outcome;
    Some(match response.outcome? {
        Outcome::Success(_) => AppendEntriesResponse::Success,
        Outcome::Partial(partial) => {
            AppendEntriesResponse::PartialSuccess(partial.matching.map(Into::into))
        }
        Outcome::Conflict(_) => AppendEntriesResponse::Conflict,
        Outcome::HigherVote(vote) => AppendEntriesResponse::HigherVote(vote.into()),
    })
}

fn chunks(head: pb::SnapshotHead, mut bytes: Bytes) -> Vec<pb::SnapshotChunk> {
    let mut chunks = vec![pb::SnapshotChunk {
        head: Some(head),
        data: Bytes::new(),
    }];
    while !bytes.is_empty() {
        let data = bytes.split_to(SNAPSHOT_CHUNK_BYTES.min(bytes.len()));
        chunks.push(pb::SnapshotChunk { head: None, data });
    }
    chunks
}

fn malformed(what: impl fmt::Display) -> NetworkError {
    NetworkError::new(&AnyError::error(format!(
        "the answer to {what} is incomplete"
    )))
}

// === impl Reachability ===

/// Tracks which peers fail to respond and why, so that each outage is logged once and not on every
/// attempt.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    unreachable: Mutex<BTreeMap<u64, String>>,
    /// Peers to which this leader currently sends no `AppendEntries`.
    suppressed: Mutex<BTreeSet<u64>>,
    /// When each peer last responded.
    last_responses: Mutex<BTreeMap<u64, Instant>>,
}

/// Ends the suppression when dropped; see [`Reachability::suppress_appends`].
pub(crate) struct SuppressGuard<'a>(&'a Reachability);

impl Drop for SuppressGuard<'_> {
    fn drop(&mut self) {
        self.0.suppressed.lock().clear();
    }
}

impl Reachability {
    /// Withholds log entries and heartbeats from exactly these peers until the guard is dropped.
    pub(crate) fn suppress_appends(&self, peers: BTreeSet<u64>) -> SuppressGuard<'_> {
        *self.suppressed.lock() = peers;
        SuppressGuard(self)
    }

    fn is_suppressed(&self, id: u64) -> bool {
        self.suppressed.lock().contains(&id)
    }

    pub(crate) fn last_response(&self, id: u64) -> Option<Instant> {
        self.last_responses.lock().get(&id).copied()
    }

    pub(crate) fn reached(&self, id: u64, peer: &str) {
        self.last_responses.lock().insert(id, Instant::now());
        if self.unreachable.lock().remove(&id).is_some() {
            tracing::info!(
                event = "peer_reachable",
                id,
                peer,
                "Peer is reachable again"
            );
        }
    }

    /// Why the last request to the peer failed. Empty if it succeeded or there was none.
    pub(crate) fn problem(&self, id: u64) -> String {
        self.unreachable
            .lock()
            .get(&id)
            .cloned()
            .unwrap_or_default()
    }

    /// Whether the last request to the peer failed.
    pub(crate) fn is_unreachable(&self, id: u64) -> bool {
        self.unreachable.lock().contains_key(&id)
    }

    pub(crate) fn failed(&self, id: u64, peer: &str, reason: &str) {
        let known = self.unreachable.lock().insert(id, reason.to_owned());
        if known.as_deref() != Some(reason) {
            tracing::warn!(
                event = "peer_unreachable",
                id,
                peer,
                reason,
                "Peer is unreachable"
            );
        }
    }
}
