//! Decides the route of every batch, for sessions, queue workers and replies alike.

mod chain;
mod domains;
mod outbound;
mod takers;
mod targets;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::system::HashSet;
use switchyard_listener::{ConnectionId, Domain, Sender};
use switchyard_registry::{InstanceId, Listing, Name, Policy};
use tokio::time::Instant;

pub(crate) use self::chain::Chain;
use self::chain::ChainMatch;
pub(crate) use self::domains::Domains;
use self::outbound::Exit;
use self::takers::Takers;
use self::targets::Scope;
use super::batch::Envelope;
use super::pending::{QueueState, SlowInstance};
use super::route::{HoldReason, Route, Targets, Wait};
use crate::instances::LocalInstance;
use crate::peer::PeerLink;
use crate::timers::{DEPARTURE_TIMEOUT, REPLY_HOLD};
use crate::undeliverable::Undeliverable;
use crate::uplink::Uplinks;

pub(crate) struct Resolver {
    pub(crate) domains: Domains,
    pub(crate) uplinks: Arc<Uplinks>,
    known_remote: Mutex<KnownRemote>,
    reads: QuorumReads,
    takers: Mutex<Takers>,
}

/// The input of [`Resolver::resolve`].
pub(super) struct RouteRequest<'a> {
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

impl Resolver {
    pub(super) fn new(domains: Domains) -> Self {
        Self {
            domains,
            uplinks: Arc::default(),
            known_remote: Mutex::default(),
            reads: QuorumReads::default(),
            takers: Mutex::default(),
        }
    }

    /// Decides the route. Call it only with a batch to send, because it may recall older batches
    /// from a link.
    pub(super) fn resolve(&self, request: &RouteRequest<'_>) -> Route {
        let RouteRequest {
            envelope,
            sender,
            queue,
            now,
            ..
        } = *request;
        let to = &envelope.to;
        // Read before the table, so that the table is at least as new as the confirmation.
        let confirmation = self.reads.outcome(envelope.ticket);
        let listing = self.domains.cluster.topology.listing(to.as_str());
        let targets = match self.domains.find(to, &queue.ended) {
            Some(ChainMatch::Entity) => return Route::Entity,
            found => found.map(|it| {
                let scope = Scope::of(Some(&it));
                let (domains, uplinks) = (&self.domains, &self.uplinks);
                targets::build(domains, uplinks, (to, &listing), &queue.ended, scope)
            }),
        };
        if let Some(targets) = targets.filter(|it| it.components().any(|it| it.is_active)) {
            if let Some(until) = departure(&listing, queue).filter(|until| now < *until) {
                return Route::Queue(Wait::Absent(until));
            }
            self.known_remote.lock().remove(to);
            if let Some(wait) = self.order_barrier(to, &targets, queue) {
                return Route::Queue(wait);
            }
            if self.is_promotion_open(&listing, &targets, queue) {
                let until = request.absent_since.unwrap_or(now) + targets.hold + DEPARTURE_TIMEOUT;
                return match now < until {
                    true => Route::Queue(Wait::Absent(until)),
                    false => Route::Bounce(Undeliverable::Away),
                };
            }
            targets.note_in_use();
            return Route::Send(Arc::new(targets));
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
                Some(false)
                    if exit.is_ok() && self.domains.cluster.topology.is_server_domain(to) =>
                {
                    self.note_remote(to)
                }
                Some(false) => return Route::Bounce(Undeliverable::RegistryUnavailable),
                Some(true) if exit.is_ok() => self.note_remote(to),
                Some(true) => {}
            }
        }
        match exit {
            Ok(Exit::Uplinks(group)) => {
                outbound::through_uplinks(&self.domains, &group, sender, &queue.ended, now)
            }
            Ok(Exit::S2s(route)) => route,
            Err(why) => Route::Bounce(why),
        }
    }

    /// Whether the table has yet to learn that the active instance has lost its resumable
    /// connection. That instance may return (contract C3), and a standby whose command
    /// never starts would then keep the stanzas for ever.
    fn is_promotion_open(&self, listing: &Listing, targets: &Targets, queue: &QueueState) -> bool {
        let topology = &self.domains.cluster.topology;
        if targets.selector.policy != Policy::Standby || !topology.has_lease() {
            return false;
        }
        let oldest = (listing.seats.iter())
            .filter(|listed| !listed.registration.placement.is_draining)
            .min_by_key(|listed| listed.registration.rank.order);
        oldest.is_some_and(|listed| {
            let row = &listed.registration;
            (row.node == topology.own_node() || queue.ended.contains(&(row.incarnation, row.id)))
                && listed.seat.token.is_some()
                && !targets
                    .components()
                    .any(|target| (target.node, target.connection.1) == listed.key())
        })
    }

    /// The wait for a component that is away (contract P2). `None` when its `hold` has expired.
    fn hold(&self, request: &RouteRequest<'_>, since: Instant, hold: Duration) -> Option<Wait> {
        let (domains, to) = (&self.domains, &request.envelope.to);
        let leaving = domains.cluster.locals.leaving(to.as_str());
        if leaving.is_some() || domains.is_in_flight(&domains.cluster.topology.names_of(to)) {
            return Some(Wait::Leaving(leaving));
        }
        let noticed = request.absent_since.unwrap_or(request.now);
        let mut until = request.closed_at.unwrap_or(since).max(since) + hold;
        if request.sender.is_none() {
            until = until.max(noticed + REPLY_HOLD);
        }
        // The component could not return before its required uplink (contract U8). The server's
        // first stanzas can arrive before the table shows that.
        if let Some(group) = self.uplinks.group_of(to)
            && group.required_hold().is_some()
            && let is_outside = request.sender.is_some_and(|it| it.is_outside)
            && let Some(at) =
                (group.outage.lock().ended_at()).or_else(|| is_outside.then_some(noticed))
        {
            until = until.max(at + hold);
        }
        (request.now < until).then_some(Wait::Absent(until))
    }

    /// The wait that keeps a batch behind older ones which were sent to a different set of
    /// instances (contract D2). Links return the older batches that the peer never received, and
    /// bounce the rest if they come back late.
    fn order_barrier(&self, to: &Domain, targets: &Targets, queue: &QueueState) -> Option<Wait> {
        let set_hash = targets.set_hash;
        let leaving = self.domains.cluster.locals.leaving(to.as_str());
        let is_current = |slow: &SlowInstance| {
            slow.set_hash == set_hash
                && targets
                    .components()
                    .any(|it| it.connection == slow.connection)
        };
        if leaving.is_some() || queue.must_merge || !queue.slow.iter().all(is_current) {
            return Some(Wait::InFlight(leaving));
        }
        let links = self.domains.cluster.topology.busy_links();
        if links.is_empty() {
            return None;
        }
        let names = self.domains.cluster.topology.names_of(to);
        let mut is_clear = true;
        for link in links {
            is_clear &= prepare_reroute(&link, &names, targets);
        }
        (!is_clear).then_some(Wait::InFlight(None))
    }

    /// Every instance of `domain`, including those that take no new traffic.
    pub(crate) fn instances(&self, domain: &Domain) -> Targets {
        self.targets(domain, Scope::of(self.domains.find(domain, &[]).as_ref()))
    }

    /// The same without the preference for this node's instances, so that all nodes make the same
    /// choice.
    pub(super) fn instances_for_any_node(&self, domain: &Domain) -> Targets {
        self.targets(domain, Scope::Routed)
    }

    /// The same with the instances that this node's routing modules do not find.
    pub(crate) fn instances_in_cluster(&self, domain: &Domain) -> Targets {
        self.targets(domain, Scope::Table)
    }

    /// Whether the instance of `connection`, which is on this node, gets new traffic for `domain`.
    pub(super) fn takes_traffic(&self, domain: &Domain, connection: ConnectionId) -> bool {
        let find = || {
            let targets = self.instances(domain);
            let active = targets.components().filter(|target| target.is_active);
            let locals = active.filter_map(|target| Some(target.local.as_ref()?.connection));
            (locals.collect(), targets.all.len())
        };
        (self.takers.lock()).contains(domain, connection, Instant::now(), find)
    }

    /// The id of `instance`, and whether `domain` has other instances. `None` unless `instance` is
    /// reached at `domain`.
    pub(super) fn identify(
        &self,
        domain: &Domain,
        instance: &LocalInstance,
    ) -> Option<(InstanceId, bool)> {
        let cluster = &self.domains.cluster;
        let locals = cluster.locals.count_beside(domain.as_str(), instance)?;
        let listing = cluster.topology.listing(domain.as_str());
        let key = (cluster.topology.own_node(), instance.registration);
        let id = targets::local_record(&listing, key).map_or(InstanceId(key), |it| it.instance);
        Some((id, locals > 0 || self.instances(domain).all.len() > 1))
    }

    fn targets(&self, domain: &Domain, scope: Scope) -> Targets {
        let listing = self.domains.cluster.topology.listing(domain.as_str());
        targets::build(&self.domains, &self.uplinks, (domain, &listing), &[], scope)
    }

    /// Whether a quorum read could still add instances that had connected when the batch was read.
    pub(super) fn may_be_behind(&self, envelope: &Envelope) -> bool {
        self.reads.outcome(envelope.ticket).is_none() && self.domains.cluster.topology.has_lease()
    }

    /// Records that another server has `domain`.
    pub(crate) fn note_remote(&self, domain: &Domain) {
        self.known_remote.lock().insert(domain);
    }

    /// No server has `domain`, so it may be a component that is about to connect.
    pub(super) fn forget_remote(&self, domain: &Domain) {
        if self.known_remote.lock().remove(domain) {
            self.domains.cluster.invalidate();
        }
    }

    /// See [`Envelope::ticket`].
    pub(super) fn ticket(&self) -> u64 {
        self.reads.ticket()
    }

    /// Makes a quorum read. False without quorum.
    pub(super) async fn confirm(&self) -> bool {
        self.reads
            .run(self.domains.cluster.topology.confirm())
            .await
    }
}

/// Recalls the batches for `names` that `link` has for other instances than `targets`. Returns
/// whether a newer batch may be sent.
fn prepare_reroute(link: &PeerLink, names: &[Name], targets: &Targets) -> bool {
    let is_listed = |id| {
        targets.components().any(|it| {
            (it.node, it.connection) == (link.peer().node, (link.peer().incarnation, id))
                && it.held != Some(HoldReason::Awaited)
        })
    };
    link.prepare_reroute(names, |id, sent_to| {
        sent_to == targets.set_hash && is_listed(id)
    })
}

/// Until when stanzas wait for the table, because a listed connection has ended and its instance
/// may be awaited.
fn departure(listing: &Listing, queue: &QueueState) -> Option<Instant> {
    let has_ended = listing.seats.iter().any(|it| {
        let row = &it.registration;
        !it.is_awaited && queue.ended.contains(&(row.incarnation, row.id))
    });
    queue
        .ended_at
        .filter(|_| has_ended)
        .map(|at| at + DEPARTURE_TIMEOUT)
}

/// Domains per generation. The set holds at most twice as many.
const GENERATION_SIZE: usize = 16 * 1024;

/// Recently used domains that belong to other servers. Routing to them needs no quorum read
/// (contract R7).
#[derive(Default)]
struct KnownRemote {
    young: HashSet<Domain>,
    old: HashSet<Domain>,
}

impl KnownRemote {
    fn insert(&mut self, domain: &Domain) {
        if self.young.insert(domain.clone()) && self.young.len() >= GENERATION_SIZE {
            self.old = std::mem::take(&mut self.young);
        }
    }

    /// Whether `domain` is known. A hit delays its eviction.
    fn touch(&mut self, domain: &Domain) -> bool {
        if self.old.remove(domain) {
            self.insert(domain);
            return true;
        }
        self.young.contains(domain)
    }

    fn remove(&mut self, domain: &Domain) -> bool {
        self.young.remove(domain) | self.old.remove(domain)
    }
}

/// Numbers this node's quorum reads. One read confirms the table for every stanza that arrived
/// before it started.
#[derive(Default)]
struct QuorumReads {
    started: AtomicU64,
    succeeded: AtomicU64,
    failed: AtomicU64,
}

impl QuorumReads {
    /// The ticket of a stanza that has just arrived.
    fn ticket(&self) -> u64 {
        self.started.load(SeqCst)
    }

    /// Runs `read`, which must not start before it is polled.
    async fn run(&self, read: impl Future<Output = bool>) -> bool {
        let number = self.started.fetch_add(1, SeqCst) + 1;
        let succeeded = read.await;
        let latest = if succeeded {
            &self.succeeded
        } else {
            &self.failed
        };
        latest.fetch_max(number, SeqCst);
        succeeded
    }

    /// Whether a read that started after `ticket` succeeded. `None` if none has finished.
    fn outcome(&self, ticket: u64) -> Option<bool> {
        let succeeded = self.succeeded.load(SeqCst) > ticket;
        (succeeded || self.failed.load(SeqCst) > ticket).then_some(succeeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_the_set_is_bounded_and_keeps_domains_in_use() {
        let domain = |number: usize| Domain::prepare(&format!("{number}.example")).unwrap();
        let (mut known, used) = (KnownRemote::default(), domain(0));
        for number in 0..3 * GENERATION_SIZE {
            known.insert(&domain(number));
            assert!(known.touch(&used));
        }
        assert!(!known.touch(&domain(1)));
        assert!(known.young.len() + known.old.len() <= 2 * GENERATION_SIZE);
    }
}
