//! Connects [`Rooms`] to the router: shows it the routes, runs its timers and sends its output.

mod receipts;

use std::convert::Infallible;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use switchyard_listener::internal::system::HashMap;
use switchyard_listener::{Delivery, Domain, LogLimit, Outbox, jid};
use switchyard_registry::Name;
use tokio::time::{Instant, sleep_until, timeout};

use self::receipts::AcknowledgedLeaves;
use super::guards::gates::ReleasedDelivery;
use super::presence::Occupant;
use super::state::Rooms;
use super::view::DomainView;
use crate::instances::{ClusterView, Failure, InstanceStreamId, LocalInstance, RouteGeneration};
use crate::signal::Signal;
use crate::telemetry::metrics::Count;
use crate::undeliverable::{Rejections, Undeliverable};

/// Stanzas are sent in deliveries of at most this many.
const MAX_BATCH: usize = 128;
/// Of the joins that one crash ends, the newest so many get an event.
const MAX_EVENTS: usize = 50;
/// How long a login waits for the saved joins. One silent member delays them by half a second.
const RESTORE_WAIT: Duration = Duration::from_millis(1500);

/// What rooms need from the router.
pub(crate) trait RoomRouter: Send + Sync {
    /// Calls `read` with the instances of `domain`.
    fn view(&self, domain: &Domain, read: &mut dyn FnMut(&DomainView<'_>));

    /// Queues `batches` for the instance on this node that has `stream`. They are never rerouted or
    /// bounced.
    fn announce(
        &self,
        domain: &Domain,
        stream: InstanceStreamId,
        batches: &mut dyn Iterator<Item = Delivery>,
    );

    /// Sends stanzas that waited at a gate, even to a full outbox. Returns them if their stream has
    /// ended.
    fn release(&self, released: ReleasedDelivery, rejected: &mut Rejections) -> Option<Delivery>;

    /// Routes stanzas again, ahead of newer ones.
    fn reroute(&self, delivery: Delivery);

    /// Routes stanzas that this node has built, according to their addresses.
    fn send(&self, delivery: Delivery);

    /// Whether the route between two domains has no backlog.
    fn is_clear(&self, from: &Domain, to: &Domain) -> bool;

    /// Records the event that a join of `domain` has ended because of crashes.
    fn report_dropped_join(&self, domain: &Domain, cause: &str);

    fn bounce(&self, delivery: &Delivery, why: Undeliverable);

    fn discard(&self, delivery: &Delivery, why: &str);

    /// Makes this node responsible for a delivery from another node.
    fn adopt(&self, delivery: &mut Delivery);

    fn is_adopted(&self, delivery: &Delivery) -> bool;
}

/// This node's [`Rooms`], shared between tasks (contract J).
pub(crate) struct Rejoin {
    pub(super) cluster: Arc<ClusterView>,
    pub(super) state: Mutex<RejoinState>,
    /// The number of joins, readable without the lock.
    len: AtomicUsize,
    /// Whether a replayed join is under way here.
    pub(super) is_replaying: AtomicBool,
    /// Whether this node has started with saved joins, and has yet to fill its record.
    pub(super) is_restoring: AtomicBool,
    /// When this node last joined the cluster again, after it had been declared dead.
    pub(super) returned_at: Mutex<Option<Instant>>,
    /// The time in the id of the newest join that another node has acknowledged.
    pub(super) copied_until: AtomicU64,
    pub(super) changes: Signal,
    acknowledged: Arc<AcknowledgedLeaves>,
    log: LogLimit,
    /// Joins sent to a new instance (contract J2).
    pub(crate) replayed: Count,
    /// Joins whose users were told that they have ended (contract J3).
    pub(crate) lost: Count,
    /// Joins that did not fit into the record (contract J4).
    pub(crate) unrecorded: Count,
}

pub(super) struct RejoinState {
    pub(super) rooms: Rooms,
    /// The routes that all joins were last checked against.
    pub(super) checked: Option<RouteGeneration>,
    /// Released stanzas to route again or to bounce, once the lock is free.
    unsent: Vec<Delivery>,
    rejected: Rejections,
}

impl Rejoin {
    pub(crate) fn new(cluster: Arc<ClusterView>) -> Self {
        Self {
            state: Mutex::new(RejoinState {
                rooms: Rooms::new(cluster.topology.own_node()),
                checked: None,
                unsent: Vec::new(),
                rejected: Vec::new(),
            }),
            cluster,
            len: AtomicUsize::new(0),
            is_replaying: AtomicBool::new(false),
            is_restoring: AtomicBool::new(false),
            returned_at: Mutex::new(None),
            copied_until: AtomicU64::new(0),
            changes: Signal::default(),
            acknowledged: Arc::default(),
            log: LogLimit::default(),
            replayed: Count::default(),
            lost: Count::default(),
            unrecorded: Count::default(),
        }
    }

    /// Replays joins when instances change, and ends those that no instance takes.
    pub(crate) async fn run(&self, router: &dyn RoomRouter) -> Infallible {
        loop {
            let (changes, routes) = (self.changes.count(), self.cluster.generation());
            let (due, has_domains) = self.with_rooms(router, |joins| {
                self.reconcile(router, joins);
                let removal = joins.rooms.resend_removals(Instant::now());
                let paced = send_paced(router, &mut joins.rooms);
                let checks = joins.rooms.domains().filter_map(|(_, due)| due);
                let due = checks.chain(removal).chain(paced).min();
                (due, joins.rooms.domains().next().is_some())
            });
            tokio::select! {
                () = self.changes.changed(changes) => {}
                () = self.cluster.changed(routes), if has_domains || due.is_some() => {}
                leaves = self.acknowledged.next() => self.with_rooms(router, |joins| {
                    for id in leaves {
                        joins.rooms.leave_acknowledged(id, Instant::now());
                    }
                }),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    /// Waits briefly until the record is filled. A new instance would get messages before their joins,
    /// and the record would miss the acceptances and removals that a resumed one sends.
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
        self.len.load(Ordering::Relaxed)
    }

    /// Sets `node.max_join_bytes`. The next change evicts any excess.
    pub(crate) fn set_limit(&self, bytes: usize) {
        self.state.lock().rooms.limit = bytes;
        self.changes.raise();
    }

    /// The bytes that count against the limit, and whether the record is full.
    pub(crate) fn usage(&self) -> (usize, bool) {
        let rooms = &self.state.lock().rooms;
        (rooms.record.bytes(), rooms.is_full())
    }

    /// The domains that have joins, if the record is full.
    pub(crate) fn domains_at_limit(&self) -> Vec<Domain> {
        let rooms = &self.state.lock().rooms;
        let domains = rooms.domains().filter(|_| rooms.is_full());
        domains.map(|it| it.0.clone()).collect()
    }

    /// See [`Rooms::overdue_replays`].
    pub(crate) fn overdue_replays(&self, age: Duration) -> Vec<(Domain, usize)> {
        self.state.lock().rooms.overdue_replays(age, Instant::now())
    }

    /// Tells whether an instance of this node has yet to respond to a join.
    pub(crate) fn owes_join_response(&self) -> impl Fn(&LocalInstance) -> bool {
        let own = self.cluster.topology.own_node();
        let streams = self.state.lock().rooms.record.owing_streams();
        move |instance| !streams.is_empty() && streams.contains(&instance.stream().id(own))
    }

    /// The login with `outbox` was refused, so its end says nothing about a join (contract J7).
    pub(crate) fn note_refusal(&self, name: &Name, outbox: &Outbox) {
        let (locals, own) = (&self.cluster.locals, self.cluster.topology.own_node());
        for domain in self.cluster.domains_of(name) {
            let present = locals.with_outbox(domain.as_str(), outbox);
            if let Some(login) = present.or_else(|| locals.leaving_with(domain.as_str(), outbox)) {
                let rooms = &mut self.state.lock().rooms;
                rooms.note_unsent(&domain, (own, login.registration), Instant::now());
                self.changes.raise();
            }
        }
    }

    /// See [`Rooms::count_end`].
    pub(crate) fn count_end(
        &self,
        router: &dyn RoomRouter,
        instance: &LocalInstance,
        failure: Option<Failure>,
    ) {
        let stream = instance.stream().id(self.cluster.topology.own_node());
        // Behind a silent host, the instance may have crashed as soon as it stopped replying.
        let (outbox, now) = (&instance.outbox, Instant::now());
        let unnoticed = outbox.meter().stall() * u32::from(outbox.is_silent());
        let ended_at = now.checked_sub(unnoticed).unwrap_or(now);
        self.with_rooms(router, |joins| {
            for domain in self.cluster.domains_of(&instance.name) {
                // A node that wakes from a freeze has yet to notice that outage, and sees the end late.
                if !self.cluster.topology.has_lease() {
                    router.view(&domain, &mut |view| {
                        joins.rooms.reconcile(&domain, view, now)
                    });
                }
                joins.rooms.count_end(&domain, stream, failure, ended_at);
            }
        });
    }

    /// See [`Rooms::end_uncopied`].
    pub(crate) fn end_uncopied(&self, router: &dyn RoomRouter, domain: &Domain) -> Vec<Delivery> {
        let copied_until = self.copied_until.load(Ordering::Relaxed);
        let removals = self.with_rooms(router, |joins| {
            joins
                .rooms
                .end_uncopied(domain, copied_until, Instant::now())
        });
        Vec::from_iter(
            removals
                .into_iter()
                .map(|removal| Delivery::reply(removal, 1)),
        )
    }

    /// Runs `change` under the lock, and sends its output.
    pub(super) fn with_rooms<T>(
        &self,
        router: &dyn RoomRouter,
        change: impl FnOnce(&mut RejoinState) -> T,
    ) -> T {
        let mut joins = self.state.lock();
        let before = joins.rooms.version();
        let result = change(&mut joins);
        joins.rooms.trim(Instant::now());
        self.send_to_instances(router, &mut joins);
        let (unsent, rejected) = (take(&mut joins.unsent), take(&mut joins.rejected));
        let (output, len) = (joins.rooms.take_output(), joins.rooms.len());
        let max_join_bytes = joins.rooms.limit;
        self.len.store(len, Ordering::Relaxed);
        if joins.rooms.version() != before {
            self.changes.raise();
        }
        // A user can be a component with `rejoin`, so this may need the lock again.
        drop(joins);
        for delivery in unsent {
            router.reroute(delivery);
        }
        for (delivery, why) in rejected {
            router.bounce(&delivery, why);
        }
        for stanzas in output.to_users.chunks(MAX_BATCH) {
            let (bytes, count) = concat(stanzas.iter());
            router.send(Delivery::reply(bytes, count));
        }
        for (occupant, crashes) in output.crashing.iter().rev().take(MAX_EVENTS) {
            let Occupant { domain, room, user } = &**occupant;
            let cause = format!("{crashes} instances in a row ended after {user} joined {room}");
            router.report_dropped_join(domain, &cause);
        }
        if let Some((occupant, crashes)) = output.crashing.last() {
            tracing::warn!(
                event = "room_join_dropped",
                domain = %occupant.domain, crashes, joins = output.crashing.len(),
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
                joins = len,
                max_join_bytes,
                suppressed,
                "The record of room joins is full: joins of the largest senders will not be replayed"
            );
        }
        result
    }

    /// Checks the domains that are due, or all if the routes have changed.
    pub(super) fn reconcile(&self, router: &dyn RoomRouter, joins: &mut RejoinState) {
        let (generation, now) = (Some(self.cluster.generation()), Instant::now());
        let is_stale = std::mem::replace(&mut joins.checked, generation) != generation;
        let domains: Vec<_> = joins
            .rooms
            .domains()
            .filter(|(_, due)| is_stale || due.is_some_and(|at| at <= now))
            .map(|(domain, _)| domain.clone())
            .collect();
        for domain in domains {
            router.view(&domain, &mut |view| {
                joins.rooms.reconcile(&domain, view, now)
            });
        }
    }

    pub(super) fn send_to_instances(&self, router: &dyn RoomRouter, joins: &mut RejoinState) {
        // Set this before the instance can respond.
        let is_replaying = !joins.rooms.replays.is_empty();
        self.is_replaying.store(is_replaying, Ordering::Release);
        let output = joins.rooms.take_for_instances();
        for run in output.chunk_by(|a, b| (&a.domain, a.stream) == (&b.domain, b.stream)) {
            let mut batches = run.chunks(MAX_BATCH).map(|batch| {
                let (bytes, count) = concat(batch.iter().map(|stanza| &stanza.bytes));
                let leaves = batch.iter().filter_map(|stanza| stanza.leave);
                Delivery {
                    receipt: self.acknowledged.receipt(leaves.collect()),
                    ..Delivery::reply(bytes, count)
                }
            });
            router.announce(&run[0].domain, run[0].stream, &mut batches);
        }
        joins.rejected.extend(joins.rooms.gates.take_rejected());
        for released in joins.rooms.gates.take_released() {
            let has_stream = released.stream.is_some();
            let returned = router.release(released, &mut joins.rejected);
            if let Some(returned) = returned.as_ref().filter(|_| has_stream) {
                joins.rooms.note_rerouted(&returned.bytes);
            }
            joins.unsent.extend(returned);
        }
    }
}

/// Sends departures and session checks, and looks at each route once. Returns when to continue.
fn send_paced(router: &dyn RoomRouter, rooms: &mut Rooms) -> Option<Instant> {
    let mut routes = HashMap::default();
    let mut is_clear = |occupant: &Occupant| {
        let Ok(server) = jid::prepared_domain(occupant.user.as_bytes()) else {
            return true;
        };
        let route = routes.entry((occupant.domain.clone(), server));
        *route.or_insert_with_key(|(from, to)| router.is_clear(from, to))
    };
    let departure = rooms.tell_departures(&mut is_clear, Instant::now());
    let check = rooms.check_sessions(&mut is_clear, Instant::now());
    departure.into_iter().chain(check).min()
}

pub(super) fn concat<'a>(stanzas: impl ExactSizeIterator<Item = &'a Bytes>) -> (Bytes, u32) {
    let count = u32::try_from(stanzas.len()).unwrap_or(u32::MAX);
    let stanzas: Vec<&[u8]> = stanzas.map(|it| &it[..]).collect();
    (stanzas.concat().into(), count)
}
