//! Connects [`Rooms`] to the router: shows it the routes and the passing stanzas, runs its timers
//! and sends its output.

use std::convert::Infallible;
use std::mem::take;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use switchyard_listener::{Decision, Delivery, Domain, LogLimit, Stanza, jid};
use tokio::time::{Instant, sleep_until};

use super::gates::ReleasedDelivery;
use super::join::JoinLocation;
use super::presence::{Occupant, UserRequest};
use super::state::Rooms;
use super::view::DomainView;
use crate::instances::{ClusterView, InstanceStreamId, LocalInstance, RouteGeneration};
use crate::signal::Signal;
use crate::stanzas::{FramedDelivery, split};
use crate::telemetry::metrics::Count;
use crate::undeliverable::{Rejections, Undeliverable};

/// Stanzas are sent in deliveries of at most this many.
const MAX_BATCH: usize = 128;

/// What rooms need from the router.
pub(crate) trait RoomRouter: Send + Sync {
    /// Calls `read` with the instances of `domain`.
    fn view(&self, domain: &Domain, read: &mut dyn FnMut(&DomainView<'_>));

    /// Queues batches of stanzas, each with its count, for the instance on this node that has
    /// `stream`. They are never rerouted or bounced.
    fn announce(
        &self,
        domain: &Domain,
        stream: InstanceStreamId,
        batches: &mut dyn Iterator<Item = (Bytes, u32)>,
    );

    /// Sends stanzas that waited at a gate. Returns them if their stream cannot take them.
    fn release(&self, released: ReleasedDelivery, rejected: &mut Rejections) -> Option<Delivery>;

    /// Routes stanzas again, ahead of newer ones.
    fn reroute(&self, delivery: Delivery);

    /// Routes stanzas that this node has built, according to their addresses.
    fn send(&self, delivery: Delivery);

    fn bounce(&self, delivery: &Delivery, why: Undeliverable);

    fn discard(&self, delivery: &Delivery, why: &str);

    /// Makes this node responsible for a delivery from another node.
    fn adopt(&self, delivery: &mut Delivery);
}

/// A delivery that has passed the record. The egress takes no other, so no path to an instance can
/// skip [`Rejoin::deliver_after_joins`].
pub(crate) struct Recorded(FramedDelivery);

impl Recorded {
    pub(crate) fn into_framed(self) -> FramedDelivery {
        self.0
    }
}

impl From<ReleasedDelivery> for Recorded {
    fn from(released: ReleasedDelivery) -> Self {
        Self(released.delivery.into())
    }
}

impl Deref for Recorded {
    type Target = FramedDelivery;

    fn deref(&self) -> &FramedDelivery {
        &self.0
    }
}

impl DerefMut for Recorded {
    fn deref_mut(&mut self) -> &mut FramedDelivery {
        &mut self.0
    }
}

/// This node's [`Rooms`], shared between tasks (contract J).
pub(crate) struct Rejoin {
    pub(super) cluster: Arc<ClusterView>,
    pub(super) state: Mutex<RejoinState>,
    /// The number of joins, readable without the lock.
    len: AtomicUsize,
    /// Whether a replayed join is under way here.
    pub(super) is_replaying: AtomicBool,
    pub(super) changes: Signal,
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
    checked: Option<RouteGeneration>,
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
            changes: Signal::default(),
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
            let due = self.with_rooms(router, |joins| {
                self.reconcile(router, joins);
                let removal = joins.rooms.resend_removals(Instant::now());
                let checks = joins.rooms.domains().filter_map(|(_, due)| due);
                checks.chain(removal).min()
            });
            tokio::select! {
                () = self.changes.changed(changes) => {}
                () = self.cluster.changed(routes), if self.recorded_joins() > 0 => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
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
    fn reconcile(&self, router: &dyn RoomRouter, joins: &mut RejoinState) {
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

    fn send_to_instances(&self, router: &dyn RoomRouter, joins: &mut RejoinState) {
        // Set this before the instance can respond.
        let is_replaying = !joins.rooms.replays.is_empty();
        self.is_replaying.store(is_replaying, Ordering::Release);
        let output = joins.rooms.take_for_instances();
        for run in output.chunk_by(|a, b| (&a.0, a.1) == (&b.0, b.1)) {
            let (domain, stream, _) = &run[0];
            let mut batches = run
                .chunks(MAX_BATCH)
                .map(|it| concat(it.iter().map(|it| &it.2)));
            router.announce(domain, *stream, &mut batches);
        }
        joins.rejected.extend(joins.rooms.gates.take_rejected());
        for released in joins.rooms.gates.take_released() {
            joins
                .unsent
                .extend(router.release(released, &mut joins.rejected));
        }
    }
}

impl Rejoin {
    /// Queues `delivery` for `instance` with `push`, after replaying the joins that its senders
    /// need.
    ///
    /// `taken` holds the result to return if a gate keeps the stanzas, and a predicate that tells
    /// whether a result means that they were accepted.
    #[inline]
    pub(crate) fn deliver_after_joins<T>(
        &self,
        router: &dyn RoomRouter,
        instance: Option<&LocalInstance>,
        delivery: FramedDelivery,
        push: impl FnOnce(Recorded) -> T,
        taken: (T, fn(&T) -> bool),
    ) -> T {
        match instance.filter(|it| it.rejoins()) {
            Some(instance) => self.push_behind_joins(router, instance, delivery, push, taken),
            None => push(Recorded(delivery)),
        }
    }

    fn push_behind_joins<T>(
        &self,
        router: &dyn RoomRouter,
        instance: &LocalInstance,
        delivery: FramedDelivery,
        push: impl FnOnce(Recorded) -> T,
        (taken, is_taken): (T, fn(&T) -> bool),
    ) -> T {
        let topology = &self.cluster.topology;
        let location = JoinLocation {
            moves: 0,
            stream: instance.stream().id(topology.own_node()),
            connection: (topology.own_node(), instance.registration),
            revision: topology.revision(),
            hold: instance.hold,
        };
        // Messages and iqs matter only while a join is elsewhere or being replayed.
        let domains = recipient_domains(&delivery);
        let is_steady = |rooms: &Rooms| {
            domains
                .iter()
                .all(|it| rooms.is_steady(it, location.stream))
        };
        let was_steady = is_steady(&self.state.lock().rooms);
        let mut requests = requests_in(&delivery, instance, was_steady);
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (now, time) = (Instant::now(), u64::try_from(time.as_micros()).unwrap_or(0));
        // The lock is held throughout, so that the instance's response finds the join in the
        // record.
        self.with_rooms(router, |joins| {
            for (occupant, request) in &requests {
                if matches!(request, UserRequest::Leave) {
                    joins.rooms.leave(occupant, now);
                }
            }
            if joins.checked != Some(self.cluster.generation()) {
                self.reconcile(router, joins);
            }
            let rooms = &mut joins.rooms;
            if was_steady && !is_steady(rooms) {
                requests = requests_in(&delivery, instance, false);
            }
            for (occupant, request) in &requests {
                rooms.resume_wait(occupant, &location);
                if !matches!(request, UserRequest::Join(_))
                    && rooms.is_on_other_stream(occupant, location.stream)
                {
                    router.view(&occupant.domain, &mut |view| {
                        if let Some(member) =
                            view.members.iter().find(|it| it.stream == location.stream)
                        {
                            rooms.catch_up(occupant, member, view, now);
                        }
                    });
                }
            }
            self.send_to_instances(router, joins);
            let rooms = &mut joins.rooms;
            let waiting = requests
                .iter()
                .find(|it| rooms.must_wait(&it.0, location.stream));
            let result = match waiting {
                Some((first, _)) if !instance.outbox.is_congested() => {
                    hold(router, rooms, (&first.domain, location.stream), delivery);
                    taken
                }
                _ => push(Recorded(delivery)),
            };
            if is_taken(&result) {
                for request in requests {
                    rooms.delivered(location, request, (now, time));
                }
            }
            result
        })
    }
}

/// The domains that `delivery` is for: usually one.
fn recipient_domains(delivery: &FramedDelivery) -> Vec<Domain> {
    let (mut domains, mut last): (_, &[u8]) = (Vec::new(), b"");
    for stanza in delivery.stanzas() {
        let spelling = jid::domain_of(stanza.recipient_in(&delivery.bytes));
        if std::mem::replace(&mut last, spelling) != spelling {
            domains.extend(jid::prepared_domain(spelling));
        }
    }
    domains
}

/// The requests that the access rule of `instance` admits. With `only_changes`, those that can
/// change a join.
fn requests_in(
    delivery: &FramedDelivery,
    instance: &LocalInstance,
    only_changes: bool,
) -> Vec<(Arc<Occupant>, UserRequest)> {
    let (bytes, access) = (&delivery.bytes, instance.outbox.access());
    let is_wanted = |stanza: &&Stanza| {
        (!only_changes || UserRequest::may_change_join(bytes, stanza))
            && (access.as_ref())
                .is_none_or(|it| it.decide(stanza.sender_in(bytes)) != Decision::Deny)
    };
    let stanzas = delivery.stanzas().iter().filter(is_wanted);
    stanzas
        .filter_map(|it| UserRequest::parse(bytes, it))
        .collect()
}

/// Takes `delivery` over, and puts the stanzas that must wait behind their gates.
fn hold(
    router: &dyn RoomRouter,
    rooms: &mut Rooms,
    (domain, stream): (&Domain, InstanceStreamId),
    mut delivery: FramedDelivery,
) {
    // A link cannot report on stanzas that are written out of order.
    if let Some(receipt) = delivery.take_receipt() {
        receipt.written();
        router.adopt(delivery.unframed());
    }
    let bytes = delivery.bytes.clone();
    let parts = split(delivery, |stanza| {
        let (occupant, _) = UserRequest::parse(&bytes, stanza)?;
        // Each waits for its own time.
        let key = (Arc::clone(&occupant), stanza.span.start);
        rooms.must_wait(&occupant, stream).then_some(key)
    });
    for (occupant, mut delivery) in parts {
        match occupant {
            Some((occupant, _)) => {
                // A slice would keep its whole read buffer.
                delivery.bytes = Bytes::copy_from_slice(&delivery.bytes);
                rooms.hold(&occupant, delivery, Instant::now());
            }
            None => rooms.gates.pass(ReleasedDelivery {
                domain: domain.clone(),
                stream: Some(stream),
                delivery,
            }),
        }
    }
}

pub(super) fn concat<'a>(stanzas: impl ExactSizeIterator<Item = &'a Bytes>) -> (Bytes, u32) {
    let count = u32::try_from(stanzas.len()).unwrap_or(u32::MAX);
    let stanzas: Vec<&[u8]> = stanzas.map(|it| &it[..]).collect();
    (stanzas.concat().into(), count)
}
