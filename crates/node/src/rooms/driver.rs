//! Shares [`Rooms`] between tasks, runs its timers and sends its output.

use std::convert::Infallible;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use switchyard_listener::{Delivery, Domain, LogLimit, system};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::machine::{Output, Recipient, Rooms};
use super::view::DomainView;
use crate::instances::{ClusterView, RouteGeneration};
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

    /// Queues stanzas of this node for one of its instances. They are never rerouted or bounced.
    fn announce(&self, to: &Recipient, batches: &mut dyn Iterator<Item = Delivery>);

    /// Queues users' stanzas for it, even if its outbox is full. Returns those to bounce.
    fn release(&self, to: &Recipient, delivery: Delivery) -> Rejections;

    /// Routes stanzas that this node has built, according to their addresses.
    fn send(&self, delivery: Delivery);

    /// Whether the route between two domains works, and has no backlog.
    fn is_clear(&self, from: &Domain, to: &Domain) -> bool;

    /// Reports that crashes have ended the join of `user` in `room`.
    fn report_dropped_join(&self, domain: &Domain, room: &str, user: &str);

    /// Bounces stanzas, or without a reason drops them.
    fn refuse(&self, delivery: &Delivery, why: Option<Undeliverable>);

    /// Routes the bounces that a stopped node has left (contract C4). False if this node is about to
    /// exit too.
    fn take_bounces(&self, bounces: Vec<Bytes>) -> bool;
}

/// With the routes that its views are from.
type State = (Rooms, Option<RouteGeneration>);

/// This node's [`Rooms`] (contract J).
pub(crate) struct Rejoin {
    pub(super) cluster: Arc<ClusterView>,
    state: Mutex<State>,
    started: Instant,
    /// The number of joins, readable without the lock.
    len: AtomicUsize,
    /// Whether this node has started with saved joins, and has yet to fill its record.
    pub(super) is_restoring: watch::Sender<bool>,
    /// The record has changed.
    pub(super) changes: Signal,
    /// [`Self::run`] has work earlier than it knows.
    pub(super) timers: Signal,
    log: LogLimit,
    /// The joins that were replayed, that ended with a notice, and that did not fit into the record.
    pub(crate) counts: [Count; 3],
}

impl Rejoin {
    pub(crate) fn new(cluster: Arc<ClusterView>) -> Self {
        Self {
            state: Mutex::new((Rooms::new(cluster.topology.own_node()), None)),
            cluster,
            started: Instant::now(),
            len: AtomicUsize::new(0),
            is_restoring: watch::Sender::new(false),
            changes: Signal::default(),
            timers: Signal::default(),
            log: LogLimit::default(),
            counts: Default::default(),
        }
    }

    /// Follows the routes, and runs the timers.
    pub(super) async fn run(&self, router: &dyn RoomRouter) -> Infallible {
        loop {
            let (timers, routes) = (self.timers.count(), self.cluster.generation());
            self.with_rooms(router, |it| it.tick(|from, to| router.is_clear(from, to)));
            let (due, has_views) = self.read(|rooms| (rooms.due, rooms.has_views()));
            tokio::select! {
                () = self.timers.changed(timers) => {}
                () = self.cluster.changed(routes), if has_views => {}
                () = sleep_until(self.started + due.unwrap_or_default()), if due.is_some() => {}
            }
        }
    }

    /// Waits briefly until the record is filled. A new instance would get messages before their joins,
    /// and the record would miss the removals that a resumed one sends.
    pub(crate) async fn await_record(&self) {
        let mut is_restoring = self.is_restoring.subscribe();
        let _gave_up = timeout(RESTORE_WAIT, is_restoring.wait_for(|it| !it)).await;
    }

    pub(crate) fn recorded_joins(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Sets `node.max_join_bytes`.
    pub(crate) fn set_limit(&self, bytes: usize) {
        self.lock().0.limit = bytes;
        self.timers.raise();
    }

    /// The bytes that count against the limit, and whether the record is full.
    pub(crate) fn usage(&self) -> (usize, bool) {
        self.read(Rooms::usage)
    }

    /// Each domain that has joins, with the number that have moved and are not confirmed yet.
    pub(crate) fn domains(&self) -> Vec<(Domain, usize)> {
        self.read(|rooms| rooms.cx.record.domains())
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Rooms) -> T) -> T {
        read(&self.state.lock().0)
    }

    /// The state, at the present time.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        (state.0.cx.now, state.0.cx.clock) = (self.started.elapsed(), wall_clock());
        state
    }

    /// Runs `run` under the lock, with views of the present routes, and sends its output.
    pub(super) fn with_rooms<T>(
        &self,
        to: &dyn RoomRouter,
        run: impl FnOnce(&mut Rooms) -> T,
    ) -> T {
        self.with_steps(to, |rooms, _| run(rooms))
    }

    /// The same, and `run` gets a function that sends the output so far to the instances.
    pub(super) fn with_steps<T>(
        &self,
        router: &dyn RoomRouter,
        run: impl FnOnce(&mut Rooms, &dyn Fn(&mut Rooms)) -> T,
    ) -> T {
        let mut state = self.lock();
        let (rooms, viewed) = &mut *state;
        let (head, due, routes) = (rooms.cx.record.head, rooms.due, self.cluster.generation());
        let had_views = rooms.has_views();
        let flush = |rooms: &mut Rooms| {
            rooms.settle(|domain| router.view(domain));
            self.len.store(rooms.cx.record.len(), Ordering::Release);
            send_to_instances(router, &mut rooms.cx.out);
        };
        if viewed.replace(routes) != Some(routes) {
            rooms.outdate_views();
            flush(rooms);
        }
        let result = run(rooms, &flush);
        flush(rooms);
        if rooms.cx.record.head != head {
            self.changes.raise();
        }
        let is_due_sooner = rooms.due.is_some() && due.is_none_or(|due| rooms.due < Some(due));
        if is_due_sooner || rooms.has_views() && !had_views {
            self.timers.raise();
        }
        let (output, max_join_bytes) = (take(&mut rooms.cx.out), rooms.limit);
        // A user can be a component with `rejoin`, so the rest may need the lock again.
        drop(state);
        for (delivery, why) in output.refused {
            router.refuse(&delivery, why);
        }
        for stanzas in output.to_users.chunks(MAX_BATCH) {
            router.send(concat(stanzas.iter()));
        }
        for join in output.dropped {
            router.report_dropped_join(&join.domain, join.occupant.room(), join.occupant.user());
        }
        let counts = [output.replayed, output.lost, output.unrecorded];
        (self.counts.iter().zip(counts)).for_each(|(counter, count)| counter.add(count));
        if let Some(Some(suppressed)) = (output.unrecorded > 0).then(|| self.log.admit()) {
            tracing::warn!(
                event = "room_record_full",
                joins = self.recorded_joins(),
                max_join_bytes,
                suppressed,
                "The record of room joins is full: joins of the largest senders will not be replayed"
            );
        }
        result
    }
}

fn send_to_instances(router: &dyn RoomRouter, output: &mut Output) {
    for run in take(&mut output.to_instances).chunk_by(|a, b| a.0 == b.0) {
        let mut batches = (run.chunks(MAX_BATCH)).map(|it| concat(it.iter().map(|it| &it.1)));
        router.announce(&run[0].0, &mut batches);
    }
    for (recipient, delivery) in take(&mut output.released) {
        let rejected = router.release(&recipient, delivery).into_iter();
        (output.refused).extend(rejected.map(|(delivery, why)| (delivery, Some(why))));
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
