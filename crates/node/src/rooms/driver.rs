//! Shares [`Rooms`] between tasks, runs its timers and sends its output.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use switchyard_listener::internal::system;
use switchyard_listener::{Delivery, Domain, LogLimit};
use tokio::time::{Instant, sleep_until, timeout};

use super::machine::{Output, Recipient, Rooms};
use super::view::DomainView;
use crate::instances::{ClusterView, InstanceStreamId, RouteGeneration};
use crate::signal::Signal;
use crate::telemetry::metrics::Count;
use crate::undeliverable::{Rejections, Undeliverable};

/// Stanzas are sent in deliveries of at most this many.
const MAX_BATCH: usize = 128;
/// How long a login waits for the saved joins. One silent member delays them by half a second.
const RESTORE_WAIT: Duration = Duration::from_millis(1500);

/// What rooms need from the router.
pub(crate) trait RoomRouter: Send + Sync {
    fn view(&self, domain: &Domain) -> DomainView;

    /// Queues `batches` for the instance on this node that has `stream`. They are never rerouted or
    /// bounced.
    fn announce(
        &self,
        domain: &Domain,
        stream: InstanceStreamId,
        batches: &mut dyn Iterator<Item = Delivery>,
    );

    /// Sends users' stanzas to that instance, even if its outbox is full.
    fn release(
        &self,
        domain: &Domain,
        stream: InstanceStreamId,
        delivery: Delivery,
        rejected: &mut Rejections,
    );

    /// Routes stanzas that this node has built, according to their addresses.
    fn send(&self, delivery: Delivery);

    /// Whether the route between two domains works, and has no backlog.
    fn is_clear(&self, from: &Domain, to: &Domain) -> bool;

    /// Records the event that a join of `domain` has ended because of crashes.
    fn report_dropped_join(&self, domain: &Domain, cause: &str);

    fn bounce(&self, delivery: &Delivery, why: Undeliverable);

    fn discard(&self, delivery: &Delivery, why: &str);

    /// Makes this node responsible for a delivery from another node.
    fn adopt(&self, delivery: &mut Delivery);

    /// Routes the bounces that a stopped node has left (contract C4). False if this node is about to
    /// exit too.
    fn take_bounces(&self, bounces: Vec<Bytes>) -> bool;
}

/// This node's [`Rooms`] (contract J).
pub(crate) struct Rejoin {
    pub(super) cluster: Arc<ClusterView>,
    /// With the routes that its views are from.
    pub(super) state: Mutex<(Rooms, Option<RouteGeneration>)>,
    /// The number of joins, readable without the lock.
    len: AtomicUsize,
    /// Whether this node has started with saved joins, and has yet to fill its record.
    pub(super) is_restoring: AtomicBool,
    /// The record has changed.
    pub(super) changes: Signal,
    /// [`Self::run`] has work earlier than it knows.
    pub(super) timers: Signal,
    log: LogLimit,
    /// Joins sent to a new instance (contract J3).
    pub(crate) replayed: Count,
    /// Joins whose users were told that they have ended.
    pub(crate) lost: Count,
    /// Joins that did not fit into the record.
    pub(crate) unrecorded: Count,
}

impl Rejoin {
    pub(crate) fn new(cluster: Arc<ClusterView>) -> Self {
        let rooms = Rooms::new(cluster.topology.own_node(), Instant::now());
        Self {
            state: Mutex::new((rooms, None)),
            cluster,
            len: AtomicUsize::new(0),
            is_restoring: AtomicBool::new(false),
            changes: Signal::default(),
            timers: Signal::default(),
            log: LogLimit::default(),
            replayed: Count::default(),
            lost: Count::default(),
            unrecorded: Count::default(),
        }
    }

    /// Follows the routes, and runs the timers.
    pub(super) async fn run(&self, router: &dyn RoomRouter) -> Infallible {
        loop {
            let (timers, routes) = (self.timers.count(), self.cluster.generation());
            self.with_rooms(router, |rooms| {
                rooms.tick(|from, to| router.is_clear(from, to))
            });
            let due = self.read(Rooms::due);
            tokio::select! {
                () = self.timers.changed(timers) => {}
                () = self.cluster.changed(routes) => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    /// Waits briefly until the record is filled. A new instance would get messages before their joins,
    /// and the record would miss the removals that a resumed one sends.
    pub(crate) async fn await_record(&self) {
        let restored = async {
            while let seen = self.changes.count()
                && self.is_restoring.load(Ordering::Acquire)
            {
                self.changes.changed(seen).await;
            }
        };
        let _gave_up = timeout(RESTORE_WAIT, restored).await;
    }

    pub(crate) fn recorded_joins(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Sets `node.max_join_bytes`.
    pub(crate) fn set_limit(&self, bytes: usize) {
        self.state.lock().0.limit = bytes;
        self.timers.raise();
    }

    /// The bytes that count against the limit, and whether the record is full.
    pub(crate) fn usage(&self) -> (usize, bool) {
        self.read(|rooms| (rooms.bytes(), rooms.is_full()))
    }

    /// The domains that have joins, if the record is full.
    pub(crate) fn domains_at_limit(&self) -> Vec<Domain> {
        self.read(|rooms| {
            let domains = rooms.record().domains().filter(|_| rooms.is_full());
            domains.map(|(domain, _)| domain.clone()).collect()
        })
    }

    /// For each domain that has any, the number of joins that have moved and are not confirmed yet.
    pub(crate) fn unconfirmed_joins(&self) -> Vec<(Domain, usize)> {
        self.read(|rooms| {
            let domains = rooms.record().domains().filter(|(_, count)| *count > 0);
            domains.map(|(it, count)| (it.clone(), count)).collect()
        })
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Rooms) -> T) -> T {
        read(&self.state.lock().0)
    }

    /// Runs `change` under the lock, with views of the present routes, and sends its output.
    pub(super) fn with_rooms<T>(
        &self,
        router: &dyn RoomRouter,
        change: impl FnOnce(&mut Rooms) -> T,
    ) -> T {
        self.with_steps(router, |rooms, _| change(rooms))
    }

    /// Like [`Self::with_rooms`]. `change` also gets a function that sends the output so far to the
    /// instances.
    pub(super) fn with_steps<T>(
        &self,
        router: &dyn RoomRouter,
        change: impl FnOnce(&mut Rooms, &mut dyn FnMut(&mut Rooms)) -> T,
    ) -> T {
        let mut state = self.state.lock();
        let (rooms, viewed) = &mut *state;
        let (head, due, generation) = (
            rooms.record().head(),
            rooms.due(),
            self.cluster.generation(),
        );
        let mut rejected = Vec::new();
        let mut flush = |rooms: &mut Rooms| {
            rooms.settle(|domain| router.view(domain));
            // The instance's response must not be seen before this.
            self.len.store(rooms.record().len(), Ordering::Release);
            send_to_instances(router, rooms.output(), &mut rejected);
        };
        rooms.set_time(Instant::now(), wall_clock());
        if viewed.replace(generation) != Some(generation) {
            rooms.outdate_views();
            flush(rooms);
        }
        let result = change(rooms, &mut flush);
        flush(rooms);
        let (output, limit) = (std::mem::take(rooms.output()), rooms.limit);
        if rooms.record().head() != head {
            self.changes.raise();
        }
        if rooms
            .due()
            .is_some_and(|now_due| due.is_none_or(|due| now_due < due))
        {
            self.timers.raise();
        }
        // A user can be a component with `rejoin`, so this may need the lock again.
        drop(state);
        for (delivery, why) in rejected {
            router.bounce(&delivery, why);
        }
        self.send_to_users(router, output, limit);
        result
    }

    fn send_to_users(&self, router: &dyn RoomRouter, output: Output, max_join_bytes: usize) {
        for (delivery, why) in output.refused {
            match why {
                Some(why) => router.bounce(&delivery, why),
                None => router.discard(&delivery, "the user is not in the room"),
            }
        }
        for stanzas in output.to_users.chunks(MAX_BATCH) {
            router.send(concat(stanzas.iter()));
        }
        for join in output.dropped {
            let (user, room) = (join.occupant.user(), join.occupant.room());
            let cause = format!("2 instances in a row ended after {user} joined {room}");
            router.report_dropped_join(&join.domain, &cause);
            tracing::warn!(
                event = "room_join_dropped",
                domain = %join.domain,
                "A room join is no longer replayed, because instances crash after it"
            );
        }
        for (counter, count) in [
            (&self.replayed, output.replayed),
            (&self.lost, output.lost),
            (&self.unrecorded, output.unrecorded),
        ] {
            counter.add(count);
        }
        if output.unrecorded > 0
            && let Some(suppressed) = self.log.admit()
        {
            tracing::warn!(
                event = "room_record_full",
                joins = self.recorded_joins(),
                max_join_bytes,
                suppressed,
                "The record of room joins is full: joins of the largest senders will not be replayed"
            );
        }
    }
}

fn send_to_instances(router: &dyn RoomRouter, output: &mut Output, rejected: &mut Rejections) {
    let own: Vec<(Recipient, Bytes)> = std::mem::take(&mut output.to_instances);
    for run in own.chunk_by(|a, b| a.0 == b.0) {
        let ((domain, stream), _) = &run[0];
        let batches = run.chunks(MAX_BATCH);
        let mut batches = batches.map(|batch| concat(batch.iter().map(|(_, stanza)| stanza)));
        router.announce(domain, *stream, &mut batches);
    }
    for ((domain, stream), delivery) in output.released.drain(..) {
        router.release(&domain, stream, delivery, rejected);
    }
}

fn concat<'a>(stanzas: impl Iterator<Item = &'a Bytes>) -> Delivery {
    let stanzas = Vec::from_iter(stanzas.map(|stanza| &stanza[..]));
    Delivery::reply(stanzas.concat().into(), stanzas.len() as u32)
}

/// Microseconds since 1970.
pub(super) fn wall_clock() -> u64 {
    let time = system::now().duration_since(SystemTime::UNIX_EPOCH);
    u64::try_from(time.unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}
