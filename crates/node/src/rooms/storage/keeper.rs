//! Fills the record when the node starts, and saves it from then on.
//!
//! A starting node asks the other members what they have. The newest record among a majority of the
//! voters is in force, because that majority includes a member of the last quorum. The node whose file it
//! is reads that, and the others copy it from a node that has it in memory.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use switchyard_registry::internal::ClusterMember;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Request, Response, Status};

use super::file;
use super::replication::{REQUEST_TIMEOUT, Replication};
use crate::process::spawn_disk_job;
use crate::rooms::driver::wall_clock;
use crate::rooms::machine::Rooms;
use crate::rooms::proto::records_client::RecordsClient;
use crate::rooms::proto::records_server::{Records, RecordsServer};
use crate::rooms::proto::{CopyRequest, CopyResponse, OfferRequest, OfferResponse, SavedRecord};
use crate::timers::{SAVE_TIMEOUT, UPLINK_REPLY_HOLD};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Short, so that a silent member does not delay the record beyond the election.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a write is at least this, and longer if it would exceed the rate.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND: f64 = 1024.0 * 1024.0;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct RecordKeeper {
    replication: Replication,
    /// Locked for the time of a write, which can outlast its caller.
    disk: Arc<tokio::sync::Mutex<()>>,
    path: PathBuf,
    phase: Arc<Mutex<Phase>>,
    /// Those of the file, until the node has joined (contract C4).
    bounces: Arc<Mutex<Vec<Bytes>>>,
}

#[derive(Clone)]
enum Phase {
    /// With the contents of the file. Its time is zero if there was none.
    Starting(SavedRecord),
    /// With the revision of the record that the node has started with. Its own table can be behind that.
    Current(u64),
}

impl RecordKeeper {
    /// Reads the file in `data_dir`. Call it before the node joins.
    pub(crate) async fn open(replication: Replication, data_dir: &Path) -> Self {
        let keeper = Self {
            replication,
            disk: Arc::default(),
            path: data_dir.join(file::NAME),
            phase: Arc::new(Mutex::new(Phase::Starting(SavedRecord::default()))),
            bounces: Arc::default(),
        };
        let _missing = fs::remove_file(keeper.path.with_extension("outdated"));
        let read = file::read(&keeper.path).and_then(|saved| match saved {
            Some(saved) if saved.cluster != keeper.cluster() && !saved.changes.is_empty() => Err(
                io::Error::other("it is from before the cluster was recovered"),
            ),
            saved => Ok(saved.filter(|it| it.cluster == keeper.cluster())),
        });
        let saved = read.unwrap_or_else(|error| {
            tracing::warn!(
                event = "room_record_unused",
                path = %keeper.path.display(), reason = %error,
                "Ignoring the saved room joins"
            );
            None
        });
        let Some(mut saved) = saved else {
            let _missing = fs::remove_file(&keeper.path);
            return keeper;
        };
        let bounces = std::mem::take(&mut saved.bounces);
        if Duration::from_micros(wall_clock().saturating_sub(saved.time)) <= UPLINK_REPLY_HOLD {
            *keeper.bounces.lock() = bounces;
        }
        let is_restoring = &keeper.replication.rejoin.is_restoring;
        is_restoring.store(!saved.changes.is_empty(), Ordering::Release);
        *keeper.phase.lock() = Phase::Starting(saved);
        // That erases any passwords, and a crash then does not repeat the bounces.
        keeper.save(Vec::new(), Instant::now() + SAVE_TIMEOUT).await;
        keeper
    }

    pub(crate) fn service(&self) -> RecordsServer<Self> {
        RecordsServer::new(self.clone())
    }

    /// Fills and saves the record, and runs its timers. Those wait until the node has joined, because
    /// no instance can connect earlier.
    pub(crate) async fn run(self) -> Infallible {
        let Replication {
            rejoin,
            router,
            registry,
            ..
        } = &self.replication;
        let timers = async {
            let _closed = registry
                .incarnation()
                .wait_for(Option::is_some)
                .await
                .is_err();
            router.take_bounces(self.take_bounces());
            rejoin.run(&**router).await
        };
        let saving = async {
            while self.fill().await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
            rejoin.is_restoring.store(false, Ordering::Release);
            rejoin.changes.raise();
            self.save_changes().await
        };
        tokio::select! {
            never = saving => never,
            never = timers => never,
        }
    }

    /// The bounces of the file, if they have not been routed.
    pub(crate) fn take_bounces(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.bounces.lock())
    }

    /// Writes the file of a node that does not run, with `bounces`. Waits for the disk until `deadline`.
    pub(crate) async fn save(&self, bounces: Vec<Bytes>, deadline: Instant) {
        if self.replication.registry.was_removed() {
            let _missing = fs::remove_file(&self.path);
            return;
        }
        let phase = self.phase.lock().clone();
        let (saved, source) = match phase {
            Phase::Starting(saved) if saved.time > 0 => (saved, None),
            Phase::Starting(_) if bounces.is_empty() => return,
            Phase::Starting(_) => (self.header(), None),
            Phase::Current(_) => {
                let removals = self.replication.rejoin.read(Rooms::unsent_notices);
                let saved = SavedRecord {
                    removals,
                    ..self.header()
                };
                (saved, Some(self.replication.clone()))
            }
        };
        let written = timeout_at(
            deadline,
            self.write(SavedRecord { bounces, ..saved }, source),
        );
        if let Err(error) = written.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            self.warn_unsaved(&error);
        }
    }

    /// `None` unless the record is now the one in force.
    async fn fill(&self) -> Option<()> {
        let Replication {
            rejoin,
            router,
            registry,
            ..
        } = &self.replication;
        let members = registry.members();
        let offers = join_all(members.iter().map(|member| self.ask(member))).await;
        let offers = members.iter().zip(offers);
        let offers = Vec::from_iter(offers.filter_map(|(member, offer)| Some((member, offer?))));
        // Clocks order only the files of the same revision.
        let rank = |offer: &OfferResponse| (offer.revision, offer.head.is_some(), offer.time);
        let (member, newest) = offers
            .iter()
            .max_by_key(|(it, offer)| (rank(offer), it.id))?;
        let voters = members.iter().filter(|member| member.is_voter).count();
        let has_majority = offers.iter().filter(|(it, _)| it.is_voter).count() * 2 > voters;
        match newest.head {
            Some(head) => self.copy_from(member, head).await?,
            None if has_majority && rank(newest) == rank(&self.own_offer()) => {}
            None => return None,
        }
        // Other nodes must not copy the record before it is complete.
        let mut phase = self.phase.lock();
        let Phase::Starting(saved) =
            std::mem::replace(&mut *phase, Phase::Current(newest.revision))
        else {
            return Some(());
        };
        let is_from_file = newest.head.is_none();
        if is_from_file && !saved.changes.is_empty() {
            let joins = saved.changes.len();
            tracing::info!(
                event = "room_record_restored",
                joins,
                "Restored the saved room joins"
            );
        }
        // The nodes that have run on have sent the notices of one that has crashed.
        let notices = (is_from_file || !saved.was_running).then_some(saved.removals);
        let changes = is_from_file.then_some(saved.changes);
        (self.replication).merge_all(changes.unwrap_or_default(), notices.unwrap_or_default());
        rejoin.with_rooms(&**router, |rooms| rooms.note_start(is_from_file));
        Some(())
    }

    /// `None` if `member` does not respond.
    async fn ask(&self, member: &ClusterMember) -> Option<OfferResponse> {
        let node = self.replication.registry.node_id();
        if member.id == node {
            return Some(self.own_offer());
        }
        let mut client = RecordsClient::new(member.channel.clone()?);
        let response = timeout(OFFER_TIMEOUT, client.offer(OfferRequest { node: node.0 }));
        Some(response.await.ok()?.ok()?.into_inner())
    }

    /// Merges the record of `member` up to position `head`.
    async fn copy_from(&self, member: &ClusterMember, head: u64) -> Option<()> {
        let mut client = RecordsClient::new(member.channel.clone()?);
        let (node, mut after) = (self.replication.registry.node_id().0, 0);
        while after < head {
            let response = timeout(REQUEST_TIMEOUT, client.copy(CopyRequest { node, after }));
            let part = response.await.ok()?.ok()?.into_inner();
            // The member has restarted.
            if part.saved || part.position <= after {
                return None;
            }
            self.replication.merge_all(part.changes, Vec::new());
            after = part.position;
        }
        Some(())
    }

    fn own_offer(&self) -> OfferResponse {
        let registry = &self.replication.registry;
        match &*self.phase.lock() {
            Phase::Starting(saved) => OfferResponse {
                revision: saved.revision,
                time: saved.time,
                was_running: saved.was_running,
                ..OfferResponse::default()
            },
            Phase::Current(first_revision) => OfferResponse {
                head: Some(self.replication.head()),
                revision: registry.revision().max(*first_revision),
                ..OfferResponse::default()
            },
        }
    }

    /// An empty record is saved too, because it outdates the other nodes' files.
    async fn save_changes(&self) -> Infallible {
        let mut has_failed = false;
        loop {
            let head = self.replication.head();
            let header = SavedRecord {
                was_running: true,
                ..self.header()
            };
            let written = self.write(header, Some(self.replication.clone())).await;
            let had_failed = std::mem::replace(&mut has_failed, written.is_err());
            match written {
                Ok(bytes) => {
                    let pause = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
                    sleep(pause.max(WRITE_INTERVAL)).await;
                    self.replication.changed(head).await;
                }
                Err(error) => {
                    if !had_failed {
                        self.warn_unsaved(&error);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Writes `saved` and the joins of `source`, and returns their size. That runs on a thread of its
    /// own, so a stalled disk delays nothing else, and reads the joins in parts, so routing continues.
    async fn write(&self, saved: SavedRecord, source: Option<Replication>) -> io::Result<usize> {
        let (disk, path) = (Arc::clone(&self.disk).lock_owned().await, self.path.clone());
        let (done, result) = oneshot::channel();
        spawn_disk_job(file::NAME, move || {
            // A file is not outdated by later incarnations.
            let mut body = SavedRecord {
                boot: u64::MAX,
                ..saved
            }
            .encode_to_vec();
            let (began, mut seen) = (source.as_ref().map_or(0, Replication::head), 0);
            while let Some((last, mut changes)) = source.as_ref().map(|it| it.changes_since(seen))
                && last > seen
            {
                // Only an end from during the write can concern a join in the file.
                changes.retain(|change| change.join.is_some() || last > began);
                // Encoded messages add up.
                body.extend(
                    SavedRecord {
                        changes,
                        ..SavedRecord::default()
                    }
                    .encode_to_vec(),
                );
                seen = last;
            }
            let _gone = done.send(file::write(&path, &body).map(|()| body.len()));
            drop(disk);
        })?;
        result.await.map_err(io::Error::other)?
    }

    fn header(&self) -> SavedRecord {
        SavedRecord {
            cluster: self.cluster(),
            revision: self.own_offer().revision,
            time: wall_clock(),
            ..SavedRecord::default()
        }
    }

    fn cluster(&self) -> u64 {
        self.replication.registry.cluster_id().map_or(0, |id| id.0)
    }

    fn warn_unsaved(&self, error: &io::Error) {
        tracing::warn!(
            event = "room_record_save_failed",
            path = %self.path.display(), %error,
            "Cannot save the room joins"
        );
    }
}

#[tonic::async_trait]
impl Records for RecordKeeper {
    async fn offer(
        &self,
        request: Request<OfferRequest>,
    ) -> Result<Response<OfferResponse>, Status> {
        (self.replication).check_caller(&request, request.get_ref().node)?;
        Ok(Response::new(self.own_offer()))
    }

    async fn copy(&self, request: Request<CopyRequest>) -> Result<Response<CopyResponse>, Status> {
        let CopyRequest { node, after } = *request.get_ref();
        self.replication.check_caller(&request, node)?;
        if self.own_offer().head.is_none() {
            return Err(Status::unavailable("this node is starting"));
        }
        let (position, changes) = self.replication.changes_since(after);
        Ok(Response::new(CopyResponse {
            position,
            changes,
            saved: false,
        }))
    }
}
