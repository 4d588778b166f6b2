//! Gives [`Rooms`](crate::rooms::Rooms) its view of the routes, runs its timers and sends its output.

use std::convert::Infallible;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain};
use tokio::time::{Instant, sleep_until};

use super::{Member, Occupant, Released, View};
use crate::router::batch::Envelope;
use crate::router::dispatcher::{Dispatcher, Joins};
use crate::router::egress::Rejections;
use crate::router::route::{ComponentTarget, Sink};

/// Stanzas are sent in deliveries of at most this many.
const BATCH: usize = 128;

impl Dispatcher {
    /// Replays joins when instances change, and ends those that no instance takes.
    pub(crate) async fn follow_rooms(self: Arc<Self>) -> Infallible {
        loop {
            let (changes, routes) = (self.rooms.changes.count(), self.resolver.generation());
            let due = self.with_rooms(|joins| {
                self.reconcile(joins);
                joins.rooms.domains().filter_map(|(_, due)| due).min()
            });
            tokio::select! {
                () = self.rooms.changes.changed(changes) => {}
                () = self.resolver.changed(routes), if self.recorded_joins() > 0 => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    pub(crate) fn recorded_joins(&self) -> usize {
        self.rooms.len.load(Ordering::Relaxed)
    }

    /// Runs `change` under the lock, and sends its output.
    pub(super) fn with_rooms<T>(self: &Arc<Self>, change: impl FnOnce(&mut Joins) -> T) -> T {
        let mut joins = self.rooms.state.lock();
        let before = joins.rooms.version();
        let result = change(&mut joins);
        joins.rooms.trim(Instant::now());
        self.send_to_instances(&mut joins);
        let (unsent, rejected) = (take(&mut joins.unsent), take(&mut joins.rejected));
        let (output, len) = (joins.rooms.take_output(), joins.rooms.len());
        self.rooms.len.store(len, Ordering::Relaxed);
        if joins.rooms.version() != before {
            self.rooms.changes.raise();
        }
        // A user can be a component with `rejoin`, so this may need the lock again.
        drop(joins);
        for batch in unsent.into_iter().flat_map(|it| self.recover(it)) {
            self.take_back(batch, None);
        }
        for (delivery, why) in rejected {
            self.bounce(&delivery, why);
        }
        for stanzas in output.to_users.chunks(BATCH) {
            let (bytes, count) = concat(stanzas.iter());
            self.reply(None, Delivery::reply(bytes, count));
        }
        let metrics = &self.egress.metrics;
        for (counter, count) in [
            (&metrics.joins_replayed, output.replayed),
            (&metrics.joins_lost, output.lost),
            (&metrics.joins_unrecorded, output.unrecorded),
        ] {
            counter.add(count);
        }
        if output.unrecorded > 0
            && let Some(suppressed) = self.rooms.log.admit()
        {
            tracing::warn!(
                event = "room_record_full",
                joins = len,
                suppressed,
                "The record of room joins is full: joins of the largest senders will not be replayed"
            );
        }
        result
    }

    /// Checks the domains that are due, or all if the routes have changed.
    pub(super) fn reconcile(&self, joins: &mut Joins) {
        let (generation, now) = (Some(self.resolver.generation()), Instant::now());
        let is_stale = std::mem::replace(&mut joins.checked, generation) != generation;
        let domains: Vec<_> = joins
            .rooms
            .domains()
            .filter(|(_, due)| is_stale || due.is_some_and(|at| at <= now))
            .map(|(domain, _)| domain.clone())
            .collect();
        for domain in domains {
            self.view(&domain, |view| joins.rooms.reconcile(&domain, view, now));
        }
    }

    pub(super) fn view<T>(&self, domain: &Domain, read: impl FnOnce(&View<'_>) -> T) -> T {
        let topology = &self.resolver.domains.topology;
        let revision = topology.revision();
        let targets = self.resolver.instances_for_any_node(domain);
        let members: Vec<_> = targets.components().map(member).collect();
        let rows = topology.lookup(domain.as_str()).unwrap_or_default();
        let listed = rows.iter().filter(|it| it.node == topology.own_node());
        let mut listed: Vec<_> = listed.map(|it| it.id).collect();
        let connected = members.iter().filter(|it| it.is_local);
        let mut connected: Vec<_> = connected.map(|it| it.connection.1).collect();
        listed.sort_unstable();
        connected.sort_unstable();
        // The components of the last node lose their connections, but not their rooms.
        let is_closing = self.is_closing.load(Ordering::Relaxed);
        let serving = |it: &Occupant| {
            let found = targets.serving(domain, it.bare_user().as_bytes(), it.room.as_bytes())?;
            targets.components().position(|it| std::ptr::eq(it, found))
        };
        read(&View {
            members,
            policy: targets.selector.policy,
            serving: &serving,
            revision,
            is_settled: topology.has_lease() && listed == connected && !is_closing,
            node_rank: topology.node_rank(),
        })
    }

    pub(super) fn send_to_instances(self: &Arc<Self>, joins: &mut Joins) {
        // Before the instance can respond.
        let is_replaying = joins.rooms.gates.is_any_closed();
        self.rooms
            .is_replaying
            .store(is_replaying, Ordering::Release);
        let output = joins.rooms.take_for_instances();
        for run in output.chunk_by(|a, b| (&a.0, a.1) == (&b.0, b.1)) {
            let (domain, stream, _) = &run[0];
            let targets = self.resolver.instances(domain);
            let mut components = targets.components();
            let Some(component) = components.find(|it| it.stream.id(it.node) == *stream) else {
                continue;
            };
            for stanzas in run.chunks(BATCH) {
                let (bytes, count) = concat(stanzas.iter().map(|it| &it.2));
                self.egress.announce_now(&targets, component, bytes, count);
            }
        }
        for released in joins.rooms.gates.take_released() {
            joins
                .unsent
                .extend(self.release(released, &mut joins.rejected));
        }
    }

    /// Returns the stanzas if their stream cannot take them.
    fn release(
        self: &Arc<Self>,
        released: Released,
        rejected: &mut Rejections,
    ) -> Option<Delivery> {
        let Released {
            domain,
            stream,
            delivery,
        } = released;
        let targets = self.resolver.instances(&domain);
        let is_meant =
            |it: &ComponentTarget| it.holder.is_some() && Some(it.stream.id(it.node)) == stream;
        let mut all = targets.all.iter();
        let Some(target) = all.find(|it| it.component().is_some_and(is_meant)) else {
            return Some(delivery);
        };
        let envelope = Envelope {
            needs_inspection: true,
            ..Envelope::new(domain, 0)
        };
        let sent = self
            .egress
            .try_send((&targets, target), &envelope, delivery, self, rejected);
        sent.err().map(|(delivery, _)| delivery)
    }
}

fn member(target: &ComponentTarget) -> Member {
    let local = target.holder.as_ref();
    Member {
        stream: target.stream.id(target.node),
        connection: (target.node, target.connection.1),
        is_connected: match &target.sink {
            Some(Sink::Outbox(outbox)) => outbox.close_reason().is_none(),
            Some(Sink::Link(link, _)) => !link.is_down(),
            None => false,
        },
        is_active: target.is_active,
        is_local: local.is_some(),
        runs_command: local.is_some_and(|it| it.runs_command.load(Ordering::Relaxed)),
        rejoin: local.filter(|it| it.rejoins()).map(|it| it.hold),
    }
}

fn concat<'a>(stanzas: impl ExactSizeIterator<Item = &'a Bytes>) -> (Bytes, u32) {
    let count = u32::try_from(stanzas.len()).unwrap_or(u32::MAX);
    let stanzas: Vec<&[u8]> = stanzas.map(|it| &it[..]).collect();
    (stanzas.concat().into(), count)
}
