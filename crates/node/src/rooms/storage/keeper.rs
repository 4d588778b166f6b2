//! Fills the record when the node starts, and saves it from then on.
//!
//! A starting node asks the other members what they have. The newest record among a majority of the
//! voters is in force, because that majority includes a member of the last quorum. The node whose file it
//! is reads that, and the others copy it from a node that has it in memory.

use std::convert::Infallible;
use std::mem::take;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use switchyard_registry::ClusterMember;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Request, Response, Status};

use super::file;
use super::replication::{REQUEST_TIMEOUT, Replication};
use crate::process::spawn_disk_job;
use crate::rooms::driver::wall_clock;
use crate::rooms::proto::records_client::RecordsClient;
use crate::rooms::proto::records_server::{Records, RecordsServer};
use crate::rooms::proto::{CopyRequest, CopyResponse, OfferRequest, OfferResponse, SavedRecord};
use crate::timers::{SAVE_TIMEOUT, UPLINK_REPLY_HOLD};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Short, so that a silent member does not delay the record beyond the election.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a write is a second, or longer if it would exceed this rate.
const BYTES_PER_SECOND: f64 = 1024.0 * 1024.0;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct RecordKeeper {
    node: Replication,
    /// Locked for the time of a write, which can outlast its caller.
    disk: Arc<tokio::sync::Mutex<()>>,
    path: PathBuf,
    start: Arc<Mutex<Start>>,
}

#[derive(Default)]
struct Start {
    /// The contents of the file, until the record is filled. Its time is zero if there was none.
    saved: SavedRecord,
    /// Those of the file, until the node has joined (contract C4).
    bounces: Vec<Bytes>,
    /// The revision of the record once it is filled. The node's own table can be behind that.
    filled_at: Option<u64>,
}

impl RecordKeeper {
    /// Reads the file in `data_dir`. Call it before the node joins.
    pub(crate) async fn open(node: Replication, data_dir: &Path) -> Self {
        let keeper = Self {
            node,
            disk: Arc::default(),
            path: data_dir.join(file::NAME),
            start: Arc::default(),
        };
        let (path, cluster) = (&keeper.path, keeper.header().cluster);
        let _missing = fs::remove_file(path.with_extension("outdated"));
        let mut saved = file::read(path, cluster).unwrap_or_else(|reason| {
            tracing::warn!(
                event = "room_record_unused",
                path = %path.display(), %reason,
                "Ignoring the saved room joins"
            );
            let _failed = fs::remove_file(path);
            SavedRecord::default()
        });
        let age = Duration::from_micros(wall_clock().saturating_sub(saved.time));
        let bounces = Some(take(&mut saved.bounces)).filter(|_| age <= UPLINK_REPLY_HOLD);
        (keeper.node.rejoin.is_restoring).send_replace(file::count_joins(&saved) > 0);
        keeper.start.lock().saved = saved;
        keeper.start.lock().bounces = bounces.unwrap_or_default();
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
        let (node, mut incarnation) = (&self.node, self.node.registry.incarnation());
        let timers = async {
            let _closed = incarnation.wait_for(Option::is_some).await.is_err();
            node.router.take_bounces(self.take_bounces());
            node.rejoin.run(&*node.router).await
        };
        let saving = async {
            while self.fill().await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
            node.rejoin.is_restoring.send_replace(false);
            // An empty record is saved too, because it outdates the other nodes' files.
            loop {
                let (head, mut header) = (node.head(), self.header());
                header.was_running = true;
                if let Some(bytes) = self.report(self.write(header, true).await) {
                    let seconds = (bytes as f64 / BYTES_PER_SECOND).max(1.0);
                    sleep(Duration::from_secs_f64(seconds)).await;
                    node.changed(head).await;
                } else {
                    sleep(RETRY_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            never = saving => never,
            never = timers => never,
        }
    }

    /// The bounces of the file, if they have not been routed.
    pub(crate) fn take_bounces(&self) -> Vec<Bytes> {
        take(&mut self.start.lock().bounces)
    }

    /// Writes the file of a node that does not run, with `bounces`. Waits for the disk until `deadline`.
    pub(crate) async fn save(&self, bounces: Vec<Bytes>, deadline: Instant) {
        let mut saved = self.start.lock().saved.clone();
        let is_filled = self.start.lock().filled_at.is_some();
        if self.node.registry.was_removed() || !is_filled && saved.time == 0 && bounces.is_empty() {
            let _missing = fs::remove_file(&self.path);
            return;
        } else if saved.time == 0 {
            saved = self.header();
            saved.removals = self.node.rejoin.read(|rooms| rooms.unsent_notices());
        }
        saved.bounces = bounces;
        let written = timeout_at(deadline, self.write(saved, is_filled)).await;
        self.report(written.unwrap_or_else(|elapsed| Err(elapsed.into())));
    }

    /// `None` unless the record is now the one in force.
    async fn fill(&self) -> Option<()> {
        let (node, members) = (&self.node, self.node.registry.members());
        let offers = join_all(members.iter().map(|member| self.ask(member))).await;
        let offers = Vec::from_iter(offers.into_iter().flatten());
        // Clocks order only the files of the same revision.
        let rank = |offer: &OfferResponse| (offer.revision, offer.head.is_some(), offer.time);
        let (member, newest) = offers.iter().max_by_key(|(_, offer)| rank(offer))?;
        let voters = members.iter().filter(|member| member.is_voter).count();
        let has_majority = offers.iter().filter(|(it, _)| it.is_voter).count() * 2 > voters;
        match newest.head {
            Some(head) => self.copy_from(member, head).await?,
            None => (has_majority && rank(newest) == rank(&self.own_offer())).then_some(())?,
        }
        // Other nodes must not copy the record before it is complete.
        let (mut start, is_from_file) = (self.start.lock(), newest.head.is_none());
        let mut saved = take(&mut start.saved);
        start.filled_at = Some(newest.revision);
        saved.changes.retain(|_| is_from_file);
        // The nodes that have run on have sent the notices of one that has crashed.
        saved
            .removals
            .retain(|_| is_from_file || !saved.was_running);
        if let joins @ 1.. = file::count_joins(&saved) {
            tracing::info!(
                event = "room_record_restored",
                joins,
                "Restored the saved room joins"
            );
        }
        node.merge_all(saved.changes, &saved.removals);
        (node.rejoin).with_rooms(&*node.router, |rooms| rooms.note_start(is_from_file));
        Some(())
    }

    /// `None` if `member` does not respond.
    async fn ask<'a>(&self, of: &'a ClusterMember) -> Option<(&'a ClusterMember, OfferResponse)> {
        let node = self.node.registry.node_id().0;
        if of.id.0 == node {
            return Some((of, self.own_offer()));
        }
        let mut client = RecordsClient::new(of.channel.clone()?);
        let response = timeout(OFFER_TIMEOUT, client.offer(OfferRequest { node }));
        Some((of, response.await.ok()?.ok()?.into_inner()))
    }

    /// Merges the record of `member` up to position `head`.
    async fn copy_from(&self, member: &ClusterMember, head: u64) -> Option<()> {
        let mut client = RecordsClient::new(member.channel.clone()?);
        let (node, mut after) = (self.node.registry.node_id().0, 0);
        while after < head {
            let response = timeout(REQUEST_TIMEOUT, client.copy(CopyRequest { node, after }));
            let part = response.await.ok()?.ok()?.into_inner();
            // Otherwise the member has restarted.
            after = (!part.saved && part.position > after).then_some(part.position)?;
            self.node.merge_all(part.changes, &[]);
        }
        Some(())
    }

    fn own_offer(&self) -> OfferResponse {
        let start = self.start.lock();
        let current = start
            .filled_at
            .map(|it| it.max(self.node.registry.revision()));
        OfferResponse {
            head: current.map(|_| self.node.head()),
            revision: current.unwrap_or(start.saved.revision),
            time: start.saved.time,
            was_running: start.saved.was_running,
            ..OfferResponse::default()
        }
    }

    /// Writes `saved`, and returns its size. That runs on a thread of its own, so a stalled disk delays
    /// nothing else. `with_record`, it adds the joins in parts, so routing continues.
    async fn write(&self, mut saved: SavedRecord, with_record: bool) -> io::Result<usize> {
        let (disk, this) = (Arc::clone(&self.disk).lock_owned().await, self.clone());
        let (done, result) = tokio::sync::oneshot::channel();
        spawn_disk_job(file::NAME, move || {
            // No later incarnation outdates a file.
            saved.boot = u64::MAX;
            let (mut body, began, mut seen) = (saved.encode_to_vec(), this.node.head(), 0);
            let mut part = SavedRecord::default();
            // A member that has missed an end would bring its join back.
            let keeps_ends = !this.node.registry.absent_members().is_empty();
            while with_record && seen < this.node.head() {
                (seen, part.changes) = this.node.changes_since(seen);
                // An end from during the write can concern a join in the file.
                (part.changes).retain(|it| it.join.is_some() || keeps_ends || seen > began);
                // Encoded messages add up.
                body.extend(part.encode_to_vec());
            }
            let _gone = done.send(file::write(&this.path, &body).map(|()| body.len()));
            drop(disk);
        })?;
        result.await.map_err(io::Error::other)?
    }

    fn header(&self) -> SavedRecord {
        SavedRecord {
            cluster: self.node.registry.cluster_id().map_or(0, |id| id.0),
            revision: self.own_offer().revision,
            time: wall_clock(),
            ..SavedRecord::default()
        }
    }

    fn report(&self, written: io::Result<usize>) -> Option<usize> {
        if let Err(error) = &written {
            tracing::warn!(
                event = "room_record_save_failed",
                path = %self.path.display(), %error,
                "Cannot save the room joins"
            );
        }
        written.ok()
    }
}

#[tonic::async_trait]
impl Records for RecordKeeper {
    async fn offer(&self, request: Request<OfferRequest>) -> Reply<OfferResponse> {
        self.node.check_caller(&request, request.get_ref().node)?;
        Ok(Response::new(self.own_offer()))
    }

    async fn copy(&self, request: Request<CopyRequest>) -> Reply<CopyResponse> {
        let CopyRequest { node, after } = *request.get_ref();
        self.node.check_caller(&request, node)?;
        if self.start.lock().filled_at.is_none() {
            return Err(Status::unavailable("this node is starting"));
        }
        let mut response = CopyResponse::default();
        (response.position, response.changes) = self.node.changes_since(after);
        Ok(Response::new(response))
    }
}
