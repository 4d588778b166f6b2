//! Implements openraft's network over gRPC.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::error::{
    Fatal, NetworkError, PayloadTooLarge, RPCError, RaftError, ReplicationClosed, StreamingError,
    Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, timeout};
use tokio_stream::iter;
use tonic::transport::Channel;

use super::addresses::Addresses;
use super::call_streams::CallStreams;
use super::channels::{ChannelKind, Channels};
use super::clearance::{Clearance, Permission};
use super::early_commit::EarlyCommit;
use super::identity::NodeIdentity;
use super::late_calls::LateCalls;
use super::log_check::AcknowledgedIndexes;
use super::reachability::Reachability;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::pb::peer::raft_client::RaftClient;
use crate::raft::type_config::{LogEntry, LogId, RaftMember, RaftSnapshot, TypeConfig, Vote};

/// Creates openraft's clients for peers.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    channels: Arc<Channels>,
    identity: Arc<NodeIdentity>,
    addresses: Arc<Addresses>,
    clearance: Clearance,
    peers: Arc<Reachability>,
    acknowledged: Arc<AcknowledgedIndexes>,
    appends: Arc<CallStreams<pb::AppendEntriesRequest>>,
    early_commit: Arc<EarlyCommit>,
}

/// openraft's client for one peer. Cheap to create, because [`Channels`] keeps the connection.
pub(crate) struct RaftPeer {
    id: u64,
    name: String,
    /// The address with which it became a member.
    address: String,
    network: Network,
    in_flight: Option<AppendCall>,
    /// By vote and previous entry.
    heartbeats: LateCalls<(Vote, Option<LogId>), AppendResult>,
    is_new: bool,
    /// How much the next call may carry.
    append_bytes: usize,
    /// The entry that the peer has just [committed early](EarlyCommit).
    committed_early: Option<LogId>,
}

/// An `AppendEntries` call with entries. openraft gives each attempt one heartbeat, which a slow
/// link or disk may never meet. The next attempt therefore continues the call.
struct AppendCall {
    /// A call to an address that the peer has left may never end.
    address: Option<Arc<str>>,
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
    started: Instant,
    deadline: Instant,
    /// The mutex only makes it `Sync`.
    response: Mutex<BoxFuture<'static, AppendResult>>,
}

type AppendResult = Result<tonic::Response<pb::AppendEntriesResponse>, tonic::Status>;

type RpcError = RPCError<u64, RaftMember, RaftError<u64>>;
type SnapshotRpcError = StreamingError<TypeConfig, Fatal<u64>>;

/// The receiver has a timeout for each chunk.
const SNAPSHOT_CHUNK_BYTES: usize = 32 * 1024;
/// Heartbeats queue behind a call, so only a single entry may be larger.
const MAX_APPEND_BYTES: usize = 32 * 1024;
/// On a slow line, calls shrink until the peer hears its leader before an election timeout.
const MIN_APPEND_BYTES: usize = 4 * 1024;
/// A call is sent again if it has had no response for this long for each [`MAX_APPEND_BYTES`].
const MAX_APPEND_TIME: Duration = Duration::from_secs(20);
/// Delay before an unreachable peer is retried.
const BACKOFF: Duration = Duration::from_millis(200);

// === impl Network ===

impl Network {
    pub(crate) fn new(
        channels: Arc<Channels>,
        identity: Arc<NodeIdentity>,
        addresses: Arc<Addresses>,
        clearance: Clearance,
        early_commit: Arc<EarlyCommit>,
    ) -> Self {
        Self {
            channels,
            identity,
            addresses,
            clearance,
            peers: Arc::default(),
            acknowledged: Arc::default(),
            appends: Arc::default(),
            early_commit,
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
            in_flight: None,
            heartbeats: LateCalls::new(),
            is_new: true,
            append_bytes: MAX_APPEND_BYTES,
            committed_early: None,
        }
    }
}

// === impl RaftPeer ===

impl RaftPeer {
    fn channel(&self, lane: ChannelKind) -> Result<Channel, Unreachable> {
        let address = self.network.addresses.get(self.id);
        let peer = PeerAddress {
            address: address.as_deref().unwrap_or(&self.address).to_owned(),
            name: Some(self.name.clone()),
        };
        let channel = self.network.channels.get(peer, lane);
        channel.map_err(|error| Unreachable::new(&error))
    }

    fn header(&self) -> Option<pb::Header> {
        Some(self.network.identity.header(self.id))
    }

    /// The call that sends `rpc` with its converted `entries`, and with `offered` as its commit index if
    /// there is one.
    fn append_call(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        entries: Vec<pb::Entry>,
        offered: Option<LogId>,
    ) -> Result<BoxFuture<'static, AppendResult>, Unreachable> {
        let request = pb::AppendEntriesRequest {
            header: self.header(),
            vote: Some(rpc.vote.into()),
            previous: rpc.prev_log_id.map(Into::into),
            entries,
            committed: offered.or(rpc.leader_commit).map(Into::into),
            acknowledged: self.network.acknowledged.get(self.id, rpc.vote),
        };
        let (id, channel) = (self.id, self.channel(ChannelKind::Raft)?);
        let appends = Arc::clone(&self.network.appends);
        // A peer whose disk has stalled refuses every call, so entries follow only an empty one.
        let is_unreachable = self.network.peers.is_unreachable(self.id);
        // openraft searches for the end of a peer's log with full calls, most of which conflict.
        let is_searching = rpc.entries.len() > 1 && request.acknowledged == 0;
        let must_probe = is_searching || !rpc.entries.is_empty() && is_unreachable;
        Ok(Box::pin(async move {
            if must_probe {
                let mut probe = request.clone();
                probe.entries.clear();
                let response = appends.call(id, channel.clone(), probe).await?;
                if append_outcome(*response.get_ref()) != Some(AppendEntriesResponse::Success) {
                    return Ok(response);
                }
            }
            appends.call(id, channel, request).await
        }))
    }

    /// Sends the entries of `rpc`, or waits for the call that has the first of them. Also returns
    /// the last entry of that call. Cancel safe.
    async fn send_entries(
        &mut self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        heartbeat: Duration,
    ) -> Result<(AppendResult, Option<LogId>), RpcError> {
        let address = self.network.addresses.get(self.id);
        let earlier = self.in_flight.take().filter(|call| {
            (call.vote, call.previous) == (rpc.vote, rpc.prev_log_id)
                && call.address == address
                && Instant::now() < call.deadline
        });
        // Stays `None` for a slow call, after which the peer needs the next heartbeat.
        let mut offered = None;
        let call = match earlier {
            Some(call) => call,
            None => {
                let entries = entries_that_fit(&rpc.entries, self.append_bytes);
                if entries.len() < rpc.entries.len() {
                    return Err(PayloadTooLarge::new_entries_hint(entries.len() as u64).into());
                }
                offered = self.network.early_commit.offer(self.id, rpc);
                AppendCall {
                    address,
                    vote: rpc.vote,
                    previous: rpc.prev_log_id,
                    last: rpc.entries.last().map(|entry| entry.log_id),
                    started: Instant::now(),
                    deadline: Instant::now() + append_time(&entries),
                    response: Mutex::new(self.append_call(rpc, entries, offered)?),
                }
            }
        };
        let (last, started) = (call.last, call.started);
        let response = self.in_flight.insert(call).response.get_mut().await;
        self.in_flight = None;
        let in_time =
            self.append_bytes as f64 * (3 * heartbeat).div_duration_f64(started.elapsed());
        self.append_bytes = (in_time as usize).clamp(MIN_APPEND_BYTES, MAX_APPEND_BYTES);
        self.committed_early = offered.filter(|_| is_success(&response));
        Ok((response, last))
    }

    /// Sends `rpc`, which has no entries. If its response takes longer than `limit`, the late response
    /// to an earlier heartbeat counts instead. A conflict does not, because it may be outdated.
    async fn send_heartbeat(
        &mut self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<Option<AppendResult>, Unreachable> {
        let is_lasting = |result: &AppendResult| result.is_err() || is_success(result);
        let (request, call) = (
            (rpc.vote, rpc.prev_log_id),
            self.append_call(rpc, Vec::new(), None)?,
        );
        Ok(self.heartbeats.call(request, call, limit, is_lasting).await)
    }

    /// Records whether the peer has responded.
    fn record_response<T>(
        &self,
        response: Result<tonic::Response<T>, tonic::Status>,
    ) -> Result<T, Unreachable> {
        let peers = &self.network.peers;
        match response {
            Ok(response) => {
                peers.reached(self.id, &self.name);
                Ok(response.into_inner())
            }
            Err(status) => {
                peers.failed(self.id, &self.name, status.message());
                Err(Unreachable::new(&status))
            }
        }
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

    /// A hung call would block openraft. It retries immediately after this error, and backs off after
    /// any other.
    fn timed_out(&self, action: RPCTypes, limit: Duration) -> Timeout<u64> {
        Timeout {
            action,
            id: self.network.identity.id().0,
            target: self.id,
            timeout: limit,
        }
    }
}

impl RaftNetwork<TypeConfig> for RaftPeer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        self.network.clearance.until(Permission::Request).await;
        if self.network.peers.is_suppressed(self.id) {
            let reason = AnyError::error("leadership is being handed over");
            return Err(Unreachable::new(&reason).into());
        }
        let last = rpc.entries.last().map(|entry| entry.log_id);
        let (limit, is_new) = (option.hard_ttl(), std::mem::take(&mut self.is_new));
        let is_known = |early: &mut LogId| Some(*early) == rpc.leader_commit;
        if self.committed_early.take_if(is_known).is_some() && last.is_none() {
            // This call would only announce the commit. openraft does not repeat it after an error.
            let reason = AnyError::error("the peer has the commit index already");
            return Err(NetworkError::new(&reason).into());
        }
        let response = match last {
            // openraft confirms the leadership through new clients. Nothing waits behind that call,
            // so only the longer timeout of `SeededRuntime` applies.
            None if is_new => Some((self.append_call(&rpc, Vec::new(), None)?.await, None)),
            None => self.send_heartbeat(&rpc, limit).await?.map(|it| (it, None)),
            Some(_) => timeout(limit, self.send_entries(&rpc, limit))
                .await
                .ok()
                .transpose()?,
        };
        let (response, sent) =
            response.ok_or_else(|| self.timed_out(RPCTypes::AppendEntries, limit))?;
        let outcome = match append_outcome(self.record_response(response)?) {
            Some(AppendEntriesResponse::Success) if sent < last => {
                AppendEntriesResponse::PartialSuccess(sent)
            }
            outcome => outcome.ok_or_else(|| malformed("append"))?,
        };
        self.record_acknowledged(&rpc, &outcome);
        Ok(outcome)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        self.network.clearance.until(Permission::Request).await;
        let mut client = RaftClient::new(self.channel(ChannelKind::Raft)?);
        let request = pb::VoteRequest {
            header: self.header(),
            vote: Some(rpc.vote.into()),
            last_log_id: rpc.last_log_id.map(Into::into),
        };
        let response = timeout(option.hard_ttl(), client.vote(request)).await;
        let response = response.map_err(|_| self.timed_out(RPCTypes::Vote, option.hard_ttl()))?;
        let response = self.record_response(response)?;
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
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, SnapshotRpcError> {
        if !self.network.clearance.has(Permission::Request) {
            return Err(Unreachable::new(&AnyError::error("this node is starting")).into());
        }
        let mut client = RaftClient::new(self.channel(ChannelKind::Snapshot)?);
        let head = pb::SnapshotHead {
            header: self.header(),
            vote: Some(vote.into()),
            size: snapshot.snapshot.len() as u64,
        };
        // It takes as long as the line needs. A silent peer ends the connection.
        let call = client.install_snapshot(iter(chunks(head, *snapshot.snapshot)));
        let response = tokio::select! {
            response = call => self.record_response(response)?,
            closed = cancel => return Err(closed.into()),
        };
        let vote = response.vote.ok_or_else(|| malformed("snapshot"))?;
        Ok(SnapshotResponse::new(vote.into()))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// The first of `entries`, and as many more as one call may carry.
fn entries_that_fit(entries: &[LogEntry], limit: usize) -> Vec<pb::Entry> {
    let mut size = 0;
    let converted = entries.iter().map(pb::Entry::from).enumerate();
    let fitting = converted.take_while(|(index, entry)| {
        size += entry.encoded_len();
        size <= limit || *index == 0
    });
    fitting.map(|(_, entry)| entry).collect()
}

fn append_time(entries: &[pb::Entry]) -> Duration {
    // Only a single entry can be larger than one part.
    let size = entries.first().map_or(0, Message::encoded_len);
    MAX_APPEND_TIME * (1 + size / MAX_APPEND_BYTES) as u32
}

fn is_success(result: &AppendResult) -> bool {
    let outcome = result.as_ref().map(|it| append_outcome(*it.get_ref()));
    matches!(outcome, Ok(Some(AppendEntriesResponse::Success)))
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
