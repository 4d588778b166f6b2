//! Drains one pending queue: sends its batches in order, or bounces them when their `hold` expires
//! (contract P2).

use std::future::pending;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use switchyard_listener::{Delivery, Outbox, OutboxAccount};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};

use super::batch::{Envelope, RouteBatch, group};
use super::dispatcher::{DispatchGeneration, Dispatcher, SendRefusal};
use super::egress::Blocked;
use super::pending::{PendingQueues, QueueKey, QueueKind, SlowInstance};
use super::resolver::{Resolver, RouteRequest};
use super::route::{HoldReason, Route, RouteSink, RouteTarget, Targets, Wait};
use crate::config::WaitingLimits;
use crate::instances::RouteGeneration;
use crate::task::spawn;
use crate::telemetry::meters::Meters;
use crate::timers::{DEPARTURE_TIMEOUT, REPLY_HOLD, UPLINK_REPLY_HOLD};
use crate::undeliverable::Undeliverable;

/// The debounce doubles with each wakeup that brings no progress.
const MIN_DEBOUNCE: Duration = Duration::from_millis(1);
const MAX_DEBOUNCE: Duration = Duration::from_millis(32);

/// A dispatcher that starts a worker task for each queue.
pub(super) fn start(
    resolver: Resolver,
    limits: WaitingLimits,
    outboxes: Arc<OutboxAccount>,
    meters: Arc<Meters>,
) -> Arc<Dispatcher> {
    Arc::new_cyclic(|dispatcher: &Weak<Dispatcher>| {
        let dispatcher = Weak::clone(dispatcher);
        let start_worker = move |key, wake| {
            if let Some(dispatcher) = dispatcher.upgrade() {
                spawn(
                    Worker {
                        dispatcher,
                        key,
                        timers: Timers::default(),
                    }
                    .run(wake),
                );
            }
        };
        Dispatcher::new(
            resolver,
            PendingQueues::new(limits, outboxes, Box::new(start_worker)),
            meters,
        )
    })
}

struct Worker {
    dispatcher: Arc<Dispatcher>,
    key: QueueKey,
    timers: Timers,
}

/// What to do about stanzas that stay in the queue.
enum WorkerAction {
    Retry,
    Confirm,
    Wait(Blocker),
    /// The slow instance no longer has these conversations.
    Dissolve,
}

type StepResult = Result<(), (Delivery, WorkerAction)>;

impl Worker {
    async fn run(mut self, wake: Arc<Notify>) {
        let dispatcher = Arc::clone(&self.dispatcher);
        let Dispatcher {
            resolver, pending, ..
        } = &*dispatcher;
        let (mut blockers, mut debounce) = (Blockers::new(resolver), MIN_DEBOUNCE);
        while !pending.end(&self.key) {
            consume_budget().await;
            let seen = dispatcher.generation();
            let Some(RouteBatch { delivery, envelope }) = pending.pop(&self.key) else {
                continue;
            };
            let Err((delivery, next)) = self.step(&envelope, delivery, seen) else {
                pending.note_room();
                (blockers, debounce) = (Blockers::new(resolver), MIN_DEBOUNCE);
                continue;
            };
            // Senders to a component share its route. Senders to a remote domain may each have
            // their own.
            let blocks_all = envelope.from.is_none()
                && !delivery.is_reply()
                && !matches!(next, WorkerAction::Wait(Blocker::UnreadBounces(_)));
            let senders = pending.put_back(&self.key, RouteBatch { delivery, envelope });
            match next {
                WorkerAction::Dissolve => return pending.dissolve(&self.key),
                WorkerAction::Retry => {}
                WorkerAction::Confirm => drop(dispatcher.confirm().await),
                WorkerAction::Wait(blocker) => {
                    blockers.all.push(blocker);
                    if !blocks_all && blockers.all.len() < senders {
                        continue;
                    }
                    blockers.wait(resolver, &wake, debounce).await;
                    debounce = (debounce * 2).min(MAX_DEBOUNCE);
                }
            }
            blockers = Blockers::new(resolver);
        }
    }

    /// Routes one batch, which was popped at generation `seen`.
    fn step(
        &mut self,
        envelope: &Envelope,
        delivery: Delivery,
        seen: DispatchGeneration,
    ) -> StepResult {
        if delivery.is_fenced() {
            self.dispatcher.bounce(&delivery, Undeliverable::Uncertain);
            return Ok(());
        }
        let now = Instant::now();
        let route = self.dispatcher.resolver.resolve(&RouteRequest {
            envelope,
            sender: delivery.origin.as_ref().map(|it| &*it.sender),
            queue: &self.dispatcher.pending.state(&envelope.to),
            now,
            absent_since: self.timers.absent_since,
            closed_at: self.timers.closed_at(now),
        });
        // An older batch may have returned to the queue, or the instances may have changed.
        if self.dispatcher.generation() != seen {
            return Err((delivery, WorkerAction::Retry));
        }
        if let QueueKind::Instance(slow) = self.key.kind {
            return self.send_to_slow(slow, &route, envelope, delivery);
        }
        let mut unavailable = Undeliverable::PeerUnreachable;
        if envelope.from.is_none() {
            self.timers.on_route(&route, now);
            unavailable = Undeliverable::Away;
        }
        match route {
            Route::Send(targets) => self.distribute(&targets, envelope, delivery, seen),
            Route::Entity => self.bounce(delivery, Undeliverable::UnknownDomain),
            Route::Bounce(Undeliverable::UnknownDomain)
                if envelope.from.is_none()
                    && !self.dispatcher.resolver.domains.contains(&envelope.to) =>
            {
                self.readdress(delivery);
                Ok(())
            }
            Route::Bounce(why) => self.bounce(delivery, why),
            Route::Queue(Wait::Backlog) => Err((delivery, WorkerAction::Retry)),
            Route::Queue(Wait::Confirmation) if self.is_closing() && envelope.from.is_none() => {
                self.bounce(delivery, unavailable)
            }
            Route::Queue(Wait::Confirmation) => Err((delivery, WorkerAction::Confirm)),
            // Even the last node returns these to their sender, which outlasts it (contract C4).
            Route::Queue(Wait::Absent(until))
                if envelope.from.is_some() && can_be_recalled(&delivery) =>
            {
                Err((delivery, WorkerAction::Wait(Blocker::Until(until))))
            }
            Route::Queue(Wait::Absent(until)) => {
                self.wait(delivery, Blocker::Until(until), unavailable)
            }
            Route::Queue(Wait::InFlight(outbox) | Wait::Leaving(outbox)) => self.wait(
                delivery,
                outbox.map_or(Blocker::InFlight, Blocker::Unsettled),
                unavailable,
            ),
        }
    }

    /// Requeues stanzas whose domain was released while they waited (contract P3), with the source
    /// domains that select their way out of the cluster.
    fn readdress(&self, delivery: Delivery) {
        let dispatcher = &self.dispatcher;
        let (batches, stuck): (Vec<_>, Vec<_>) =
            (dispatcher.recover(delivery)).partition(|it| it.envelope.from.is_some());
        for batch in batches.into_iter().rev() {
            dispatcher.pending.put_back(&self.key, batch);
        }
        for batch in stuck {
            dispatcher.bounce(&batch.delivery, Undeliverable::UnknownDomain);
        }
    }

    /// Sends each conversation to its own instance (contract R2).
    fn distribute(
        &mut self,
        targets: &Targets,
        envelope: &Envelope,
        delivery: Delivery,
        seen: DispatchGeneration,
    ) -> StepResult {
        if let Some(index) = targets.sole_target(envelope, &delivery) {
            return self.send(targets, index, envelope, delivery, seen);
        }
        let bytes = delivery.bytes.clone();
        let mut parts = group(delivery, |stanza| {
            targets.selector.choose(&envelope.to, &bytes, stanza)
        })
        .into_iter();
        let sent = parts.try_for_each(|(index, part)| match index {
            Some(index) => self.send(targets, index, envelope, part, seen),
            None => self.drop_orphans(envelope, part, seen),
        });
        for (_, delivery) in parts.rev() {
            self.dispatcher.pending.put_back(
                &self.key,
                RouteBatch {
                    delivery,
                    envelope: envelope.clone(),
                },
            );
        }
        sent
    }

    /// Drops responses to an unknown instance, unless that instance may be too new for this node's
    /// table.
    fn drop_orphans(
        &self,
        envelope: &Envelope,
        responses: Delivery,
        seen: DispatchGeneration,
    ) -> StepResult {
        if self.dispatcher.resolver.may_be_behind(envelope) && !self.is_closing() {
            if self.key.kind == QueueKind::Orphans {
                return Err((responses, WorkerAction::Confirm));
            }
            // Anybody can send such a response, so the domain's traffic must not wait for the
            // quorum read.
            self.dispatcher.pending.park(RouteBatch {
                delivery: responses,
                envelope: envelope.clone(),
            });
            return Ok(());
        }
        if self.dispatcher.generation() != seen {
            return Err((responses, WorkerAction::Retry));
        }
        self.dispatcher.egress.discard(
            &responses,
            "the instance that sent the request has disconnected",
        );
        Ok(())
    }

    fn send(
        &mut self,
        targets: &Targets,
        index: usize,
        envelope: &Envelope,
        delivery: Delivery,
        seen: DispatchGeneration,
    ) -> StepResult {
        let sent = self
            .dispatcher
            .send(targets, index, seen, envelope, delivery.into());
        if !matches!(
            sent,
            Err((_, SendRefusal::Blocked(Blocked::Gone) | SendRefusal::Stale))
        ) {
            self.timers.on_reachable();
        }
        let Err((delivery, refusal)) = sent else {
            return Ok(());
        };
        match refusal {
            SendRefusal::Stale => Err((delivery, WorkerAction::Retry)),
            // Replies stay, because another node takes them over when this one exits (contract C4).
            SendRefusal::Slow(_) if self.is_closing() && !delivery.is_reply() => {
                self.bounce(delivery, Undeliverable::Overloaded)
            }
            SendRefusal::Slow(slow) => {
                let batch = RouteBatch {
                    delivery,
                    envelope: envelope.clone(),
                };
                self.dispatcher
                    .pending
                    .divert(slow, batch, seen.queues)
                    .map_or(Ok(()), |batch| Err((batch.delivery, WorkerAction::Retry)))
            }
            SendRefusal::Blocked(Blocked::Full(sink)) => {
                let blocker = Blocker::Full(sink, delivery.bytes.len());
                self.wait(delivery, blocker, Undeliverable::Overloaded)
            }
            SendRefusal::Blocked(Blocked::Reopening(outbox)) => self.wait(
                delivery,
                Blocker::Unsettled(outbox),
                Undeliverable::PeerUnreachable,
            ),
            SendRefusal::Blocked(Blocked::Gone) => {
                let hold = match &targets.all[index] {
                    _ if !delivery.is_reply() => targets.hold,
                    RouteTarget::Uplink { .. } => UPLINK_REPLY_HOLD,
                    _ => REPLY_HOLD.max(targets.hold),
                };
                match self.timers.on_unreachable(hold, Instant::now()) {
                    Some(until) => self.wait(
                        delivery,
                        Blocker::Until(until),
                        Undeliverable::PeerUnreachable,
                    ),
                    None => self.bounce(delivery, Undeliverable::PeerUnreachable),
                }
            }
        }
    }

    fn send_to_slow(
        &mut self,
        slow: SlowInstance,
        route: &Route,
        envelope: &Envelope,
        delivery: Delivery,
    ) -> StepResult {
        let is_it = |target: &&RouteTarget| {
            target
                .component()
                .is_some_and(|it| it.connection == slow.connection)
        };
        if let Route::Send(targets) = route
            && let Some(target) = targets.all.iter().find(is_it)
        {
            return match self
                .dispatcher
                .send_to(targets, target, envelope, delivery.into())
            {
                Ok(()) => Ok(()),
                Err((delivery, Blocked::Full(sink))) => {
                    let blocker = Blocker::Full(sink, delivery.bytes.len());
                    self.wait(delivery, blocker, Undeliverable::Overloaded)
                }
                Err((delivery, _)) => match target.component().and_then(|it| it.held) {
                    Some(held) => self.wait_for_return(delivery, held, targets.hold),
                    None => Err((delivery, WorkerAction::Dissolve)),
                },
            };
        }
        Err((delivery, WorkerAction::Dissolve))
    }

    /// Waits until a held instance is back, or its share passes to another (contract C1).
    fn wait_for_return(
        &mut self,
        delivery: Delivery,
        held: HoldReason,
        hold: Duration,
    ) -> StepResult {
        let until = match held {
            HoldReason::Unreachable(until) => Some(until),
            // The leader ends the hold, so this timer matters only without a quorum.
            HoldReason::Awaited => self
                .timers
                .on_unreachable(hold + 2 * DEPARTURE_TIMEOUT, Instant::now()),
        };
        match until {
            Some(until) => self.wait(delivery, Blocker::Until(until), Undeliverable::Away),
            None => self.bounce(delivery, Undeliverable::Away),
        }
    }

    /// Waits for `blocker`. A node that is about to exit bounces with `why` instead, but keeps
    /// trying replies.
    fn wait(&self, delivery: Delivery, blocker: Blocker, why: Undeliverable) -> StepResult {
        if self.is_closing() && !delivery.is_reply() {
            return self.bounce(delivery, why);
        }
        if let Blocker::Full(sink, _) = &blocker {
            self.dispatcher.pending.note_blocked(&self.key, sink);
        }
        Err((delivery, WorkerAction::Wait(blocker)))
    }

    /// Bounces are longer than their stanzas, so they are built only as fast as the sender reads
    /// them (contract G3).
    fn bounce(&self, delivery: Delivery, why: Undeliverable) -> StepResult {
        let outbox = delivery.origin.as_ref().map(|it| &it.sender.outbox);
        if let Some(outbox) = outbox
            .filter(|it| it.is_overfull() && !self.is_closing())
            .cloned()
        {
            return Err((delivery, WorkerAction::Wait(Blocker::UnreadBounces(outbox))));
        }
        self.dispatcher.bounce(&delivery, why);
        Ok(())
    }

    fn is_closing(&self) -> bool {
        self.dispatcher.is_closing.load(Ordering::Relaxed)
    }
}

/// Whether `delivery` comes from a resumable connection that is still open.
fn can_be_recalled(delivery: &Delivery) -> bool {
    let outbox = delivery.origin.as_ref().map(|it| &it.sender.outbox);
    outbox.is_some_and(|it| it.resumable_stream().is_some() && it.close_reason().is_none())
}

/// A link stops waiting for a silent peer after its grace period, and raises no event when that
/// ends.
const GRACE_CHECK: Duration = Duration::from_millis(250);

/// Why one sender's next batch cannot leave the queue.
enum Blocker {
    /// The sink has no room for this many bytes.
    Full(Box<RouteSink>, usize),
    /// The sender has not read its earlier bounces.
    UnreadBounces(Arc<Outbox>),
    /// The outbox of an ended connection can still return stanzas.
    Unsettled(Arc<Outbox>),
    /// A link can still return stanzas.
    InFlight,
    Until(Instant),
}

/// The blockers of one pass over a queue, with the state from before that pass.
struct Blockers {
    all: Vec<Blocker>,
    routes: RouteGeneration,
    acknowledgements: u64,
}

impl Blockers {
    fn new(resolver: &Resolver) -> Self {
        let acknowledgements = resolver
            .domains
            .cluster
            .topology
            .link_events()
            .progress
            .count();
        Self {
            all: Vec::new(),
            routes: resolver.domains.cluster.generation(),
            acknowledgements,
        }
    }

    /// Waits until another pass can make progress. Events that every queue of the node sees count
    /// only after `debounce`.
    async fn wait(&self, resolver: &Resolver, wake: &Notify, debounce: Duration) {
        let mut cleared: FuturesUnordered<_> = self.all.iter().map(Blocker::cleared).collect();
        let acknowledged = async {
            if !self.all.iter().any(|it| matches!(it, Blocker::InFlight)) {
                pending::<()>().await;
            }
            resolver
                .domains
                .cluster
                .topology
                .link_events()
                .progress
                .changed(self.acknowledgements)
                .await;
        };
        let shared = async {
            sleep(debounce).await;
            tokio::select! {
                biased;
                () = resolver.domains.cluster.changed(self.routes) => {}
                () = acknowledged => {}
            }
        };
        tokio::select! {
            biased;
            () = wake.notified() => {}
            _ = cleared.next() => {}
            () = shared => {}
        }
    }
}

impl Blocker {
    async fn cleared(&self) {
        match self {
            Self::Full(sink, bytes) => sink.wait_for_room(*bytes).await,
            Self::UnreadBounces(outbox) => outbox.wait_for_reply_room().await,
            Self::Unsettled(outbox) => outbox.settled().await,
            Self::InFlight => sleep(GRACE_CHECK).await,
            Self::Until(deadline) => sleep_until(*deadline).await,
        }
    }
}

/// The state machine that decides how long a queue waits. Time is an input.
#[derive(Default)]
struct Timers {
    /// Since when the destination has been absent or unreachable.
    absent_since: Option<Instant>,
    closed_at: Option<Instant>,
    phase: Phase,
}

#[derive(Default, PartialEq)]
enum Phase {
    #[default]
    Present,
    /// The last connection is still closing.
    Leaving,
    Absent,
}

impl Timers {
    /// When the last connection finished closing, assuming that it has by `now`.
    fn closed_at(&mut self, now: Instant) -> Option<Instant> {
        if self.phase == Phase::Leaving {
            self.closed_at = Some(now);
        }
        self.closed_at
    }

    /// Follows the route to a component.
    fn on_route(&mut self, route: &Route, now: Instant) {
        match route {
            Route::Queue(Wait::Leaving(_)) => self.phase = Phase::Leaving,
            Route::Queue(Wait::Absent(_) | Wait::Confirmation) | Route::Bounce(_) => {
                self.phase = Phase::Absent;
                self.absent_since.get_or_insert(now);
            }
            _ if self.phase != Phase::Present => *self = Self::default(),
            _ => {}
        }
    }

    /// The target took a batch or is merely full.
    fn on_reachable(&mut self) {
        self.absent_since = None;
    }

    /// The target cannot be reached. Returns the deadline, or `None` when `hold` has expired.
    fn on_unreachable(&mut self, hold: Duration, now: Instant) -> Option<Instant> {
        Some(*self.absent_since.get_or_insert(now) + hold).filter(|until| now < *until)
    }
}
