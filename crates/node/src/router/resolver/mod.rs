//! Decides the route of every batch, for sessions, queue workers and replies alike.

mod chain;
mod directory;
mod known_remote;
mod outbound;
mod quorum_reads;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Sender};
use switchyard_registry::{Incarnation, Registration};
use tokio::time::Instant;

pub(crate) use self::chain::Chain;
use self::chain::Found;
pub(crate) use self::directory::Domains;
use self::known_remote::KnownRemote;
use self::outbound::Exit;
use self::quorum_reads::QuorumReads;
use super::batch::Envelope;
use super::components::Local;
use super::pending::QueueState;
use super::route::{ComponentTarget, Route, Sink, Target, Targets, Wait};
use super::undeliverable::Undeliverable;
use super::uplinks::Uplinks;
use crate::peer::Lineup;

/// How long the router's own replies wait for their recipient. They cannot be bounced, so this exceeds a usual `hold`.
pub(super) const REPLY_HOLD: Duration = Duration::from_secs(60);

pub(crate) struct Resolver {
    pub(crate) domains: Domains,
    pub(crate) uplinks: Uplinks,
    known_remote: Mutex<KnownRemote>,
    reads: QuorumReads,
}

/// The input of [`Resolver::resolve`].
pub(super) struct Request<'a> {
    pub(super) envelope: &'a Envelope,
    /// `None` for the router's own replies.
    pub(super) sender: Option<&'a Sender>,
    pub(super) queue: &'a QueueState,
    pub(super) now: Instant,
    /// When the caller first found the destination unavailable.
    pub(super) absent_since: Option<Instant>,
    /// When the destination's last connection finished closing.
    pub(super) closed_at: Option<Instant>,
}

/// Routes stay valid while this value is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Generation {
    locals: u64,
    table: u64,
    links: u64,
}

impl Resolver {
    pub(super) fn new(domains: Domains) -> Self {
        Self {
            domains,
            uplinks: Uplinks::default(),
            known_remote: Mutex::default(),
            reads: QuorumReads::default(),
        }
    }

    /// Decides the route. Call it only with a batch to send, because it may recall older batches from a link.
    pub(super) fn resolve(&self, request: &Request<'_>) -> Route {
        let Request {
            envelope,
            sender,
            queue,
            now,
            ..
        } = *request;
        let to = &envelope.to;
        // Read before the table, so that the table is at least as new as the confirmation.
        let confirmation = self.reads.outcome(envelope.ticket);
        let targets = match self.domains.find(to, &queue.ended) {
            Some(Found::Entity) => return Route::Entity,
            Some(Found::Local(local)) => Some((self.targets(to, &[], Some(local)), None)),
            Some(Found::Instances(rows)) => Some((self.targets(to, &rows, None), Some(rows))),
            None => None,
        };
        if let Some((targets, rows)) = targets {
            self.known_remote.lock().remove(to);
            return self
                .order_barrier(to, targets.lineup, rows, queue)
                .map_or_else(|| Route::Send(Arc::new(targets)), Route::Queue);
        }
        let exit = match self
            .domains
            .absence(to, request.absent_since.unwrap_or(now))
        {
            Some((since, hold)) => match self.hold(request, since, hold) {
                Some(wait) => return Route::Queue(wait),
                None => Err(Undeliverable::Away),
            },
            None => outbound::exit(&self.domains, &self.uplinks, envelope, sender),
        };
        let needs_confirmation = sender.is_some()
            && self.domains.chain.reaches_other_nodes()
            && !(exit.is_ok() && self.known_remote.lock().touch(to));
        if needs_confirmation {
            match confirmation {
                None => return Route::Queue(Wait::Confirmation),
                Some(false) => return Route::Bounce(Undeliverable::RegistryUnavailable),
                Some(true) if exit.is_ok() => self.note_remote(to),
                Some(true) => {}
            }
        }
        match exit {
            Ok(Exit::Uplinks(group)) => {
                outbound::through_uplinks(&self.domains, &group, &queue.ended, now)
            }
            Ok(Exit::S2s(route)) => route,
            Err(why) => Route::Bounce(why),
        }
    }

    /// The wait for a component that is away (contract P2). `None` when its `hold` has expired.
    fn hold(&self, request: &Request<'_>, since: Instant, hold: Duration) -> Option<Wait> {
        let (domains, to) = (&self.domains, &request.envelope.to);
        let leaving = domains.locals.leaving(to.as_str());
        if leaving.is_some() || domains.is_in_flight(&domains.topology.names_of(to)) {
            return Some(Wait::Leaving(leaving));
        }
        let mut until = request.closed_at.unwrap_or(since).max(since) + hold;
        if request.sender.is_none() {
            until = until.max(request.absent_since.unwrap_or(request.now) + REPLY_HOLD);
        }
        (request.now < until).then_some(Wait::Absent(until))
    }

    /// The wait that keeps a batch behind older ones which were sent to a different set of instances (contract D2).
    /// Links return the older batches that the peer never received, and bounce the rest if they come back late.
    /// `rows` are the instances behind the batch's targets. A second lookup would differ if a link opened or closed.
    fn order_barrier(
        &self,
        to: &Domain,
        lineup: Lineup,
        rows: Option<Arc<[Registration]>>,
        queue: &QueueState,
    ) -> Option<Wait> {
        let leaving = self.domains.locals.leaving(to.as_str());
        if leaving.is_some() || queue.slow.iter().any(|slow| slow.lineup != lineup) {
            return Some(Wait::InFlight(leaving));
        }
        let links = self.domains.topology.busy_links();
        if links.is_empty() {
            return None;
        }
        let (rows, names) = (
            rows.unwrap_or_else(|| self.domains.rows(to, &queue.ended)),
            self.domains.topology.names_of(to),
        );
        // This node's own instance may not be in the table yet.
        let own = self.domains.topology.own_node();
        let local = self
            .domains
            .locals
            .at(to.as_str())
            .map(|local| (own, local.registration));
        let lineup: Lineup = rows
            .iter()
            .filter(|it| it.node != own)
            .map(|it| (it.node, it.id))
            .chain(local)
            .collect();
        let mut is_clear = true;
        for link in links {
            let is_listed = |id| {
                rows.iter()
                    .any(|it| (it.incarnation, it.id) == (link.peer().incarnation, id))
            };
            is_clear &= link.make_way(&names, |id, sent_to| sent_to == lineup && is_listed(id));
        }
        (!is_clear).then_some(Wait::InFlight(None))
    }

    fn targets(&self, domain: &Domain, rows: &[Registration], local: Option<Local>) -> Targets {
        let own = self.domains.topology.own_node();
        let on_this_node = |local: Local| ComponentTarget {
            node: own,
            // A local connection outlives this node's incarnations.
            instance: (Incarnation(0), local.registration),
            is_internal: !local.outbox.is_federated(),
            sink: Some(Sink::Outbox(local.outbox)),
        };
        let listed = rows.iter().map(|row| {
            match (row.node == own)
                .then(|| self.domains.locals.at(domain.as_str()))
                .flatten()
            {
                Some(local) => on_this_node(local),
                None => ComponentTarget {
                    node: row.node,
                    instance: (row.incarnation, row.id),
                    is_internal: row.internal,
                    sink: self.domains.sink(row),
                },
            }
        });
        Targets {
            all: listed
                .chain(local.map(on_this_node))
                .map(Target::Component)
                .collect(),
            lineup: Lineup::of(rows),
            hold: self.domains.hold(domain).unwrap_or_default(),
            announcements: self.uplinks.announcements(domain.as_str()),
        }
    }

    /// Every instance of `domain`, including those that this node does not route to.
    pub(crate) fn instances(&self, domain: &Domain) -> Targets {
        let own = self.domains.topology.own_node();
        let rows = self
            .domains
            .topology
            .lookup(domain.as_str())
            .unwrap_or_default();
        let remote: Vec<_> = rows.iter().filter(|row| row.node != own).cloned().collect();
        Targets {
            lineup: Lineup::of(&rows),
            ..self.targets(domain, &remote, self.domains.locals.at(domain.as_str()))
        }
    }

    /// Records that another server has `domain`.
    pub(crate) fn note_remote(&self, domain: &Domain) {
        self.known_remote.lock().insert(domain);
    }

    /// No server has `domain`, so it may be a component that is about to connect.
    pub(super) fn forget_remote(&self, domain: &Domain) {
        if self.known_remote.lock().remove(domain) {
            self.invalidate();
        }
    }

    /// See [`Envelope::ticket`].
    pub(super) fn ticket(&self) -> u64 {
        self.reads.ticket()
    }

    /// Makes a quorum read. False without quorum.
    pub(super) async fn confirm(&self) -> bool {
        self.reads.run(self.domains.topology.confirm()).await
    }

    pub(crate) fn generation(&self) -> Generation {
        let topology = &self.domains.topology;
        Generation {
            locals: self.domains.locals.generation(),
            table: topology.generation(),
            links: topology.link_events().phases.count(),
        }
    }

    /// Discards all cached routes and wakes the queue workers.
    pub(crate) fn invalidate(&self) {
        self.domains.locals.changed();
    }

    /// Waits until the generation differs from `seen`.
    pub(crate) async fn changed(&self, seen: Generation) {
        let topology = &self.domains.topology;
        tokio::select! {
            biased;
            () = self.domains.locals.changes.changed(seen.locals) => {}
            () = topology.changed(seen.table) => {}
            () = topology.link_events().phases.changed(seen.links) => {}
        }
    }
}
