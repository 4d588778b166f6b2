//! Keeps the record of room joins across a restart (contract J4).
//!
//! A stopping node writes it to a file. A starting node asks the other members what they have,
//! while it joins the cluster, and `choice.rs` picks the source.

mod choice;
mod file;

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use parking_lot::Mutex;
use switchyard_registry::internal::ClusterMember;
use switchyard_registry::{Caller, NodeId, Registry};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status};

use self::choice::{MemberOffer, Offer, SavePoint, Source, choose};
use super::join::{JoinChange, JoinPhase};
use super::proto::records_client::RecordsClient;
use super::proto::records_server::{Records, RecordsServer};
use super::proto::{CopyRequest, CopyResponse, OfferRequest, OfferResponse, SavedRecord};
use super::replication::{REQUEST_TIMEOUT, Replication, decode, encode};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Short, so that a silent member does not delay the record beyond the election.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node that has joined waits for other members' files. Meanwhile it misses leaves.
const MEMBER_WAIT: Duration = Duration::from_secs(3);
/// The joins of an older file end, because many of their users have left unnoticed.
const MAX_AGE: Duration = Duration::from_secs(3600);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fills this node's record when it starts, and saves it when it stops.
#[derive(Clone)]
pub(crate) struct RecordKeeper {
    replication: Replication,
    registry: Registry,
    path: PathBuf,
    phase: Arc<Mutex<RecordPhase>>,
}

enum RecordPhase {
    /// With the contents of the file, if it had a usable one.
    Starting(Option<SavedRecord>),
    Current,
}

impl RecordKeeper {
    /// Takes the file from `data_dir`. Call it before the node joins.
    pub(crate) fn open(replication: Replication, registry: Registry, data_dir: &Path) -> Self {
        let path = data_dir.join(file::NAME);
        let mut saved = file::take(&path).unwrap_or_else(|error| {
            warn_unused(&path, &error.to_string());
            None
        });
        let owner = (cluster_of(&registry), registry.boot_at_start());
        if let Some(stale) = saved.take_if(|it| (it.cluster, it.boot) != owner)
            && has_joins(&stale)
        {
            warn_unused(&path, "the node has run or was recovered since");
        }
        Self {
            replication,
            registry,
            path,
            phase: Arc::new(Mutex::new(RecordPhase::Starting(saved))),
        }
    }

    pub(crate) fn service(&self) -> RecordsServer<Self> {
        RecordsServer::new(self.clone())
    }

    /// Fills the record, and runs its timers. Those wait until the node has joined, because
    /// no instance can connect earlier.
    pub(crate) async fn run(self) -> Infallible {
        let timers = async {
            let _closed = self
                .registry
                .incarnation()
                .wait_for(Option::is_some)
                .await
                .is_err();
            self.replication.rejoin.run(&*self.replication.router).await
        };
        tokio::join!(self.fill(), timers).1
    }

    async fn fill(&self) {
        let mut joined_at = None;
        loop {
            let has_joined = self.registry.incarnation().borrow().is_some();
            joined_at = joined_at.or_else(|| has_joined.then(Instant::now));
            let members = self.registry.members();
            let offers = join_all(members.iter().map(|it| self.ask(it))).await;
            match choose(self.registry.node_id(), &offers) {
                Source::Member(id, head) => {
                    let member = members.iter().find(|it| it.id == id);
                    if self.copy_from(member, head).await.is_some() {
                        break;
                    }
                }
                // Notices need routes.
                Source::OwnFile if has_joined || !self.is_file_too_old() => {
                    self.finish(true);
                    return;
                }
                Source::Nowhere if has_joined => break,
                _ => {}
            }
            if joined_at.is_some_and(|at| at.elapsed() >= MEMBER_WAIT) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        if self.finish(false) && self.replication.rejoin.recorded_joins() == 0 {
            warn_unused(&self.path, "other nodes may have run after this one");
        }
    }

    fn own_offer(&self) -> Offer {
        match &*self.phase.lock() {
            RecordPhase::Starting(None) => Offer::Nothing,
            RecordPhase::Starting(Some(saved)) => Offer::Saved((saved.revision, saved.time)),
            RecordPhase::Current => Offer::Current(self.replication.head()),
        }
    }

    fn is_file_too_old(&self) -> bool {
        let age = |(_, time): SavePoint| Duration::from_micros(wall_clock().saturating_sub(time));
        matches!(self.own_offer(), Offer::Saved(point) if age(point) > MAX_AGE)
    }

    async fn ask(&self, member: &ClusterMember) -> MemberOffer {
        let (id, is_voter, node) = (member.id, member.is_voter, self.registry.node_id());
        let asked = async {
            let Some(channel) = member.channel.clone() else {
                return if id == node {
                    self.own_offer()
                } else {
                    Offer::Unknown
                };
            };
            let request = OfferRequest { node: node.0 };
            let response = RecordsClient::new(channel).offer(request).await;
            match response.map(Response::into_inner) {
                Ok(OfferResponse {
                    head: Some(head), ..
                }) => Offer::Current(head),
                Ok(it) if it.time > 0 => Offer::Saved((it.revision, it.time)),
                Err(status) if status.code() != Code::Unimplemented => Offer::Unknown,
                _ => Offer::Nothing,
            }
        };
        let offer = timeout(OFFER_TIMEOUT, asked)
            .await
            .unwrap_or(Offer::Unknown);
        MemberOffer {
            id,
            is_voter,
            offer,
        }
    }

    /// Merges the record of `member` up to position `head`. A member that is stopping without a
    /// quorum would never send it.
    async fn copy_from(&self, member: Option<&ClusterMember>, head: u64) -> Option<()> {
        let mut client = RecordsClient::new(member?.channel.clone()?);
        let (node, mut after) = (self.registry.node_id().0, 0);
        while after < head {
            let response = timeout(REQUEST_TIMEOUT, client.copy(CopyRequest { node, after }));
            let CopyResponse { position, changes } = response.await.ok()?.ok()?.into_inner();
            if changes.is_empty() {
                break;
            }
            self.replication.merge_all(changes);
            after = position;
        }
        Some(())
    }

    /// Makes the record current. Unless it `restores` the file, it takes only the ends from it,
    /// which this node may have seen alone. Returns whether the file had joins.
    fn finish(&self, restores: bool) -> bool {
        let is_too_old = self.is_file_too_old();
        // Other nodes must not copy the record before it is complete.
        let mut phase = self.phase.lock();
        let RecordPhase::Starting(Some(saved)) =
            std::mem::replace(&mut *phase, RecordPhase::Current)
        else {
            return false;
        };
        let had_joins = has_joins(&saved);
        let Replication { rejoin, router, .. } = &self.replication;
        rejoin.with_rooms(&**router, |joins| {
            let (rooms, now) = (&mut joins.rooms, Instant::now());
            for change in saved.changes.into_iter().filter_map(decode) {
                match change {
                    JoinChange::Put(join, _) if is_too_old && join.phase == JoinPhase::Refused => {}
                    JoinChange::Put(join, _) if is_too_old && restores => {
                        rooms.put(join.clone(), now);
                        rooms.end_and_notify(&join, now);
                    }
                    JoinChange::End(id, _) if rooms.record.get(id).is_some() => {
                        rooms.merge(change, now);
                    }
                    _ if restores => rooms.merge(change, now),
                    _ => {}
                }
            }
        });
        if restores && had_joins {
            tracing::info!(
                event = "room_record_restored",
                joins = rejoin.recorded_joins(),
                "Restored the saved room joins"
            );
        }
        had_joins
    }

    /// Writes the file. An empty record is saved too, because it outdates the other nodes' files.
    pub(crate) async fn save(&self) {
        let written = timeout(WRITE_TIMEOUT, self.write()).await;
        if let Err(error) = written.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(
                event = "room_record_save_failed",
                path = %self.path.display(), %error,
                "Cannot save the room joins"
            );
        }
    }

    async fn write(&self) -> io::Result<()> {
        let Some(mut record) = self.snapshot().filter(|_| !self.registry.was_removed()) else {
            return Ok(());
        };
        record.cluster = cluster_of(&self.registry);
        record.boot = self.registry.latest_boot().await?;
        let path = self.path.clone();
        spawn_blocking(move || file::write(&path, &record)).await?
    }

    /// `None` if this node has had no record since its start.
    fn snapshot(&self) -> Option<SavedRecord> {
        match &*self.phase.lock() {
            RecordPhase::Starting(Some(unused)) => return Some(unused.clone()),
            RecordPhase::Starting(None) if self.replication.head() == 0 => return None,
            _ => {}
        }
        let (revision, state) = (
            self.registry.revision(),
            self.replication.rejoin.state.lock(),
        );
        Some(SavedRecord {
            revision,
            time: wall_clock(),
            changes: state.rooms.since(0).map(|it| encode(it.1)).collect(),
            ..SavedRecord::default()
        })
    }

    fn check_caller<T>(&self, request: &Request<T>, node: u64) -> Result<(), Status> {
        let (gate, caller) = (self.registry.peer_gate(), Caller::of(request.extensions()));
        gate.check_member(&caller, NodeId(node)).map(drop)
    }
}

#[tonic::async_trait]
impl Records for RecordKeeper {
    async fn offer(
        &self,
        request: Request<OfferRequest>,
    ) -> Result<Response<OfferResponse>, Status> {
        self.check_caller(&request, request.get_ref().node)?;
        let mut response = OfferResponse::default();
        match self.own_offer() {
            Offer::Current(head) => response.head = Some(head),
            Offer::Saved(point) => (response.revision, response.time) = point,
            Offer::Unknown | Offer::Nothing => {}
        }
        Ok(Response::new(response))
    }

    async fn copy(&self, request: Request<CopyRequest>) -> Result<Response<CopyResponse>, Status> {
        self.check_caller(&request, request.get_ref().node)?;
        let after = request.get_ref().after.min(self.replication.head());
        let (position, changes) = self.replication.changes_since(after);
        Ok(Response::new(CopyResponse { position, changes }))
    }
}

fn has_joins(saved: &SavedRecord) -> bool {
    saved.changes.iter().any(|it| it.join.is_some())
}

fn cluster_of(registry: &Registry) -> u64 {
    registry.cluster_id().map_or(0, |it| it.0)
}

/// Microseconds since 1970.
fn wall_clock() -> u64 {
    let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn warn_unused(path: &Path, reason: &str) {
    tracing::warn!(
        event = "room_record_unused",
        path = %path.display(), reason,
        "Ignoring the saved room joins"
    );
}
