//! Keeps the record of room joins across a restart or crash (contract J4).
//!
//! `saver.rs` and `writer.rs` keep it in a file. A starting node asks the other members what they
//! have, while it joins the cluster, and `choice.rs` picks the source.

mod bounces;
mod choice;
mod file;
mod saver;
mod writer;

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use switchyard_registry::internal::ClusterMember;
use switchyard_registry::{Caller, NodeId, Registry};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status};

use self::choice::{
    MemberOffer, Offer, Source, choose, combine, expects_record, is_lost, is_too_old,
};
use self::saver::{RecordSaver, wall_clock};
use self::writer::ChangeSource;
use super::join::{Join, JoinChange, JoinPhase, NO_STREAM};
use super::proto::records_client::RecordsClient;
use super::proto::records_server::{Records, RecordsServer};
use super::proto::{Change, CopyRequest, CopyResponse, OfferRequest, OfferResponse, SavedRecord};
use super::replication::{REQUEST_TIMEOUT, Replication, decode};
use super::state::Rooms;
use crate::timers::UPLINK_REPLY_HOLD;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Short, so that a silent member does not delay the record beyond the election.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node that has joined waits for other members' files.
const MEMBER_WAIT: Duration = Duration::from_secs(3);
/// The same while a record is expected. A node that gives up outdates all files.
const RECORD_WAIT: Duration = Duration::from_secs(30);
/// After a longer stop, a node does not send the removals that it has saved (contract J3).
const MAX_REMOVAL_AGE: Duration = Duration::from_secs(24 * 3600);

/// Fills this node's record when it starts, and saves it from then on.
#[derive(Clone)]
pub(crate) struct RecordKeeper {
    replication: Replication,
    registry: Registry,
    saver: Arc<RecordSaver>,
    phase: Arc<Mutex<RecordPhase>>,
    /// Those of the file, until the node has joined.
    bounces: Arc<Mutex<Vec<Bytes>>>,
}

enum RecordPhase {
    /// With the contents of the file, if it had a usable one.
    Starting(Option<SavedRecord>),
    /// See [`OfferResponse::lost_at`].
    Current { lost_at: u64 },
}

/// Where a starting node has found the record.
enum Origin {
    /// It has copied the record of the member that made this offer.
    Member(OfferResponse),
    /// Its own file is the newest.
    Files {
        others: Vec<SavedRecord>,
        is_too_old: bool,
    },
    Nowhere {
        is_lost: bool,
    },
}

impl RecordKeeper {
    /// Reads the file in `data_dir`. Call it before the node joins.
    pub(crate) async fn open(
        replication: Replication,
        registry: Registry,
        data_dir: &Path,
    ) -> Self {
        replication.rejoin.state.lock().rooms.early_leaves = Some(Vec::new());
        let saver = RecordSaver::new(replication.clone(), registry.clone(), data_dir);
        let mut saved = saver.load().await;
        let recent = saved
            .as_mut()
            .filter(|file| file.age() <= UPLINK_REPLY_HOLD);
        let bounces = recent.map(|file| std::mem::take(&mut file.bounces));
        let has_joins = saved.as_ref().is_some_and(SavedRecord::has_joins);
        (replication.rejoin.is_restoring).store(has_joins, Ordering::Release);
        Self {
            replication,
            registry,
            phase: Arc::new(Mutex::new(RecordPhase::Starting(saved))),
            saver: Arc::new(saver),
            bounces: Arc::new(Mutex::new(bounces.unwrap_or_default())),
        }
    }

    pub(crate) fn service(&self) -> RecordsServer<Self> {
        RecordsServer::new(self.clone())
    }

    /// Fills and saves the record, and runs its timers. Those wait until the node has joined, because
    /// no instance can connect earlier.
    pub(crate) async fn run(self) -> Infallible {
        let timers = async {
            let _closed = self
                .registry
                .incarnation()
                .wait_for(Option::is_some)
                .await
                .is_err();
            self.replication.route_bounces(self.take_bounces());
            self.replication.rejoin.run(&*self.replication.router).await
        };
        let saving = async {
            let origin = self.find_record().await;
            let lost_at = match origin {
                Origin::Member(offer) => offer.lost_at,
                Origin::Nowhere { is_lost: true } => self.registry.revision(),
                _ => 0,
            };
            self.finish(origin, lost_at);
            if lost_at > 0
                && let Some(mut file) = self.saver.load_outdated(lost_at).await
            {
                self.restore_removals(&mut file);
                self.report_lost_joins(file.changes);
            }
            self.saver.run().await
        };
        tokio::select! {
            never = saving => never,
            never = timers => never,
        }
    }

    async fn find_record(&self) -> Origin {
        let mut joined_at = None;
        loop {
            let has_joined = self.registry.incarnation().borrow().is_some();
            joined_at = joined_at.or_else(|| has_joined.then(Instant::now));
            let members = self.registry.members();
            let responses = join_all(members.iter().map(|member| self.ask(member))).await;
            let asked = || members.iter().zip(responses.iter().copied());
            let offers = Vec::from_iter(asked().map(member_offer));
            let is_too_old = is_too_old(responses.iter().flatten(), wall_clock());
            let is_lost = is_lost(&offers);
            match choose(self.registry.node_id(), &offers) {
                // A member that is stopping without a quorum would never send its record unasked.
                Source::Member(id, head) => {
                    let merge = |changes| self.replication.merge_all(changes);
                    if let Some((member, Some(offer))) = asked().find(|(member, _)| member.id == id)
                        && self.copy_from(member, Some(head), merge).await.is_some()
                    {
                        // A member with a fault or a stale file does not follow the uplinks.
                        let owes_checks = responses.iter().flatten().any(|it| it.owes_checks);
                        return Origin::Member(OfferResponse {
                            owes_checks,
                            ..offer
                        });
                    }
                }
                // Notices need routes.
                Source::OwnFile if has_joined || !is_too_old => {
                    let files =
                        join_all(asked().map(|(member, offer)| self.file_of(member, offer))).await;
                    let others = files.into_iter().flatten().collect();
                    return Origin::Files { others, is_too_old };
                }
                Source::Nowhere if has_joined => return Origin::Nowhere { is_lost },
                _ => {}
            }
            let wait = if expects_record(&offers) {
                RECORD_WAIT
            } else {
                MEMBER_WAIT
            };
            if joined_at.is_some_and(|at| at.elapsed() >= wait) {
                return Origin::Nowhere { is_lost };
            }
            // A node that has joined records joins, and saves none until this returns.
            let mut incarnation = self.registry.incarnation();
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                true = async { incarnation.wait_for(Option::is_some).await.is_ok() }, if !has_joined => {}
            }
        }
    }

    fn own_offer(&self) -> OfferResponse {
        let owes_checks = || {
            self.replication
                .rejoin
                .state
                .lock()
                .rooms
                .owes_session_checks()
        };
        match &*self.phase.lock() {
            RecordPhase::Starting(None) => OfferResponse::default(),
            RecordPhase::Starting(Some(saved)) => OfferResponse {
                revision: saved.revision,
                time: saved.time,
                was_running: saved.was_running,
                ..OfferResponse::default()
            },
            &RecordPhase::Current { lost_at } => OfferResponse {
                lost_at,
                head: Some(self.replication.head()),
                revision: self.saver.revision(),
                lacks_lease: !self.registry.has_valid_lease(),
                owes_checks: owes_checks(),
                ..OfferResponse::default()
            },
        }
    }

    /// `None` if `member` does not respond. An older release counts as running without a file.
    async fn ask(&self, member: &ClusterMember) -> Option<OfferResponse> {
        let node = self.registry.node_id();
        if member.id == node {
            return Some(self.own_offer());
        }
        let mut client = RecordsClient::new(member.channel.clone()?);
        let response = timeout(OFFER_TIMEOUT, client.offer(OfferRequest { node: node.0 })).await;
        match response.ok()? {
            Ok(response) => Some(response.into_inner()),
            Err(status) => (status.code() == Code::Unimplemented).then(|| OfferResponse {
                was_running: true,
                ..OfferResponse::default()
            }),
        }
    }

    /// The file that another member has offered.
    async fn file_of(
        &self,
        member: &ClusterMember,
        offer: Option<OfferResponse>,
    ) -> Option<SavedRecord> {
        let mut file = SavedRecord {
            revision: offer.filter(|offer| offer.time > 0)?.revision,
            ..SavedRecord::default()
        };
        self.copy_from(member, None, |changes| file.changes.extend(changes))
            .await?;
        Some(file)
    }

    /// Gives `take` the record of `member` up to position `head`, or else its file.
    async fn copy_from(
        &self,
        member: &ClusterMember,
        head: Option<u64>,
        mut take: impl FnMut(Vec<Change>),
    ) -> Option<()> {
        let mut client = RecordsClient::new(member.channel.clone()?);
        let (node, mut after) = (self.registry.node_id().0, 0);
        while head.is_none_or(|head| after < head) {
            let response = timeout(REQUEST_TIMEOUT, client.copy(CopyRequest { node, after }));
            let CopyResponse {
                position,
                changes,
                saved,
            } = response.await.ok()?.ok()?.into_inner();
            if saved != head.is_none() {
                return None;
            }
            if changes.is_empty() {
                break;
            }
            take(changes);
            after = position;
        }
        Some(())
    }

    /// Merges what counts of the files, and makes the record current.
    fn finish(&self, origin: Origin, lost_at: u64) {
        // Other nodes must not copy the record before it is complete.
        let mut phase = self.phase.lock();
        let mut own = match std::mem::replace(&mut *phase, RecordPhase::Current { lost_at }) {
            RecordPhase::Starting(Some(saved)) => saved,
            _ => SavedRecord::default(),
        };
        let (revision, has_missed_gap) = match &origin {
            // Release 0.3.0 does not state its revision.
            Origin::Member(offer) => (
                (offer.revision > 0).then_some(offer.revision),
                offer.lacks_lease || offer.owes_checks,
            ),
            Origin::Files { .. } => (Some(own.revision), true),
            Origin::Nowhere { .. } => (None, false),
        };
        self.saver.start_at(own.revision.max(revision.unwrap_or(0)));
        // A node that has run on has the same recent notices.
        if !(own.was_running && matches!(origin, Origin::Member(_))) {
            self.restore_removals(&mut own);
        }
        let (restores, had_joins) = (matches!(origin, Origin::Files { .. }), own.has_joins());
        let (mut files, is_too_old) = match origin {
            Origin::Files { others, is_too_old } => (others, is_too_old),
            _ => (Vec::new(), false),
        };
        let revision = revision.unwrap_or(u64::MAX);
        let is_outdated = own.revision < revision;
        let lost = (own.revision < lost_at).then(|| own.changes.clone());
        files.push(own);
        let changes = combine(files, revision);
        let Replication { rejoin, router, .. } = &self.replication;
        rejoin.with_rooms(&**router, |joins| {
            let (rooms, now) = (&mut joins.rooms, Instant::now());
            for change in changes.filter_map(decode) {
                match change {
                    JoinChange::Put(join, _) if is_too_old => end_saved(rooms, &join, now),
                    // It would displace a more recent end.
                    JoinChange::End(id, _) if is_outdated && rooms.record.get(id).is_none() => {}
                    // The other nodes have missed this end, so the instance may have too.
                    JoinChange::End(id, _) if is_outdated => {
                        rooms.merge(JoinChange::End(id, NO_STREAM), now)
                    }
                    _ => rooms.merge(change, now),
                }
            }
            rooms.apply_early_leaves(now);
            rooms.note_start(has_missed_gap);
            joins.checked = None;
        });
        rejoin.is_restoring.store(false, Ordering::Release);
        rejoin.changes.raise();
        if had_joins && !restores && rejoin.recorded_joins() == 0 {
            self.saver
                .warn_unused("other nodes may have run after this one");
        } else if had_joins && restores {
            tracing::info!(
                event = "room_record_restored",
                joins = rejoin.recorded_joins(),
                "Restored the saved room joins"
            );
        }
        self.report_lost_joins(lost.unwrap_or_default());
    }

    fn restore_removals(&self, file: &mut SavedRecord) {
        let (rejoin, removals) = (&self.replication.rejoin, std::mem::take(&mut file.removals));
        if file.age() <= MAX_REMOVAL_AGE {
            let rooms = &mut rejoin.state.lock().rooms;
            for removal in removals {
                rooms.restore_removal(removal, Instant::now());
            }
        }
        rejoin.changes.raise();
    }

    /// Tells the users of joins that cannot be restored, unless they have joined again.
    fn report_lost_joins(&self, changes: Vec<Change>) {
        let Replication { rejoin, router, .. } = &self.replication;
        rejoin.with_rooms(&**router, |joins| {
            for change in changes.into_iter().filter_map(decode) {
                if let JoinChange::Put(join, _) = change
                    && !joins.rooms.is_in_room(&join.occupant)
                {
                    end_saved(&mut joins.rooms, &join, Instant::now());
                }
            }
        });
    }

    /// Writes the file of a stopped node, with the `bounces` that no other node takes. It waits for the
    /// disk for a bounded time.
    pub(crate) async fn save(&self, bounces: Vec<Bytes>) {
        let bounces = [self.take_bounces(), bounces].concat();
        let (has_record, unused) = match &*self.phase.lock() {
            RecordPhase::Starting(unused) => (unused.is_some(), unused.clone()),
            RecordPhase::Current { .. } => (true, None),
        };
        if has_record {
            self.saver.close(unused, &bounces).await;
        } else {
            self.replication.hand_over_bounces(&bounces).await;
        }
    }

    fn take_bounces(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.bounces.lock())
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
        Ok(Response::new(self.own_offer()))
    }

    async fn copy(&self, request: Request<CopyRequest>) -> Result<Response<CopyResponse>, Status> {
        let CopyRequest { node, after } = *request.get_ref();
        self.check_caller(&request, node)?;
        let (saved, (position, changes)) = match &*self.phase.lock() {
            RecordPhase::Starting(Some(file)) => (true, file.after(after)),
            _ => (
                false,
                self.replication.after(after.min(self.replication.head())),
            ),
        };
        Ok(Response::new(CopyResponse {
            position,
            changes,
            saved,
        }))
    }
}

/// Ends a join from a file, and tells its user.
fn end_saved(rooms: &mut Rooms, join: &Join, now: Instant) {
    if join.phase == JoinPhase::Refused {
        return;
    }
    rooms.put(join.clone(), now);
    // Several files can have it.
    if rooms.record.get(join.id).is_some() {
        rooms.end_and_notify(join, now);
        // A resumed instance still has its rooms.
        if !join.location.is_plain() {
            rooms.keep_leave(Arc::clone(&join.occupant), join.presence.bytes(), now);
        }
    }
}

const fn member_offer((member, response): (&ClusterMember, Option<OfferResponse>)) -> MemberOffer {
    MemberOffer {
        id: member.id,
        is_voter: member.is_voter,
        offer: match response {
            None => Offer::Unknown,
            Some(OfferResponse {
                head: Some(head), ..
            }) => Offer::Current(head),
            Some(OfferResponse {
                time: 0,
                was_running: true,
                ..
            }) => Offer::Unsupported,
            Some(OfferResponse { time: 0, .. }) => Offer::Nothing,
            Some(file) => Offer::Saved((file.revision, file.time)),
        },
    }
}
