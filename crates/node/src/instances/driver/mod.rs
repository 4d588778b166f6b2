//! Runs the [`Lifecycle`] on this node's registry, router and peers.

mod registrar;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use switchyard_listener::system::{self, HashMap};
use switchyard_listener::{
    Admission, CloseReason, ConnectionId, Delivery, Outbox, PingStanding, RegisterError,
};
use switchyard_registry::{
    Loss, Name, NodeId, Registration, RegistrationError, RegistrationId, Registry,
};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::changes::Changed;
use super::lifecycle::{Action, Context, Lifecycle, QUERY_TIMEOUT, best_standing, millis, restart};
use super::local_instance::LocalInstance;
use super::peers;
use super::view::ClusterView;
use crate::events::{EventKind, EventSource};
use crate::task::spawn;
use crate::telemetry::meters::Meters;
use crate::timers::{ANNOUNCEMENT_TIMEOUT, TURN_TIMEOUT};
use crate::undeliverable::Undeliverable;

/// How long a closing connection can still produce a response or a bounce for a request that its
/// drain has already bounced.
const CLOSING_PERIOD: Duration = Duration::from_secs(60);

/// What instances need from the router.
pub(crate) trait InstanceRouter: Send + Sync {
    /// Why no component may register `domain`, if the router or a server has it.
    fn reservation(&self, domain: &str) -> Option<&'static str>;

    /// Reports a new instance.
    fn connected(&self, name: &Name, outbox: &Outbox);

    /// Whether the instance of `name` with `connection` gets new traffic.
    fn takes_traffic(&self, name: &Name, connection: ConnectionId) -> bool;

    /// Whether one of the domains of `name` requires an uplink that is down (contract U8).
    fn lacks_uplink<'a>(&'a self, name: &'a Name, is_resuming: bool) -> BoxFuture<'a, bool>;

    /// Waits for such an uplink, at most for its hold.
    fn await_uplink<'a>(&'a self, name: &'a Name, is_resuming: bool) -> BoxFuture<'a, ()>;

    /// Waits briefly if the node has yet to restore its room joins.
    fn await_room_joins(&self) -> BoxFuture<'_, ()>;

    /// Tells the remaining instances which requests `instance` has left open (contract B2).
    fn report_open_requests(&self, instance: &LocalInstance);

    fn bounce(&self, delivery: &Delivery, why: Undeliverable);
}

/// Registers this node's component connections as instances, and ends them.
#[derive(Clone)]
pub(crate) struct Instances(Arc<Driver>);

struct Driver {
    registry: Registry,
    cluster: Arc<ClusterView>,
    router: Arc<dyn InstanceRouter>,
    meters: Arc<Meters>,
    /// The listener's calls that wait for the machine. Held from an event until its actions have
    /// started, which keeps them in order.
    callers: Mutex<Callers>,
    /// Never held during an action, because a writer asks for permits under locks of its own.
    lifecycle: Mutex<Lifecycle>,
    /// The machine has an earlier deadline, or has begun to wait for the table.
    is_due: Notify,
}

type Callers = HashMap<ConnectionId, oneshot::Sender<Result<Admission, RegisterError>>>;

impl Instances {
    pub(crate) fn new(
        registry: Registry,
        cluster: Arc<ClusterView>,
        router: Arc<dyn InstanceRouter>,
        meters: Arc<Meters>,
    ) -> Arc<Self> {
        Arc::new(Self(Arc::new(Driver {
            registry,
            cluster,
            router,
            meters,
            callers: Mutex::default(),
            lifecycle: Mutex::default(),
            is_due: Notify::new(),
        })))
    }

    /// Passes time and the changes of the table to the machine, until the registry ends.
    pub(crate) async fn run(self: Arc<Self>, mut losses: UnboundedReceiver<Loss>) {
        let (this, registry) = (&self.0, &self.0.registry);
        let (mut incarnation, mut quorum) = (registry.incarnation(), registry.quorum_lost());
        spawn(Arc::clone(&this.cluster).report_changes());
        let cluster = Arc::clone(&this.cluster);
        // Only a connector waits for the rows of its name.
        let is_wanted = move |name: &str| cluster.locals.may_have_connector(name);
        let (mut feed, mut changed) = (this.cluster.locals.by_domain.feed(is_wanted), None);
        loop {
            let seen = registry.routes().generation();
            while let Ok(loss) = losses.try_recv() {
                this.update(|it, cx| it.lost(&loss, cx));
            }
            this.update(|lifecycle, cx| match changed.take() {
                Some(Changed::All) => lifecycle.tick(cx),
                Some(Changed::Only(domains)) => lifecycle.tick_for(&domains, cx),
                None => lifecycle.tick_for(&[], cx),
            });
            let (deadline, waits_for_table) = this.lifecycle.lock().wakes();
            tokio::select! {
                loss = losses.recv() => match loss {
                    Some(loss) => this.update(|it, cx| it.lost(&loss, cx)),
                    None => return,
                },
                // Routes under `standby` depend on the node's lease, and a stop waits while there is a quorum.
                Ok(()) = incarnation.changed() => this.cluster.invalidate(),
                Ok(()) = quorum.changed() => {
                    this.cluster.invalidate();
                    changed = Some(Changed::All);
                }
                domains = feed.next() => changed = Some(domains),
                () = registry.routes().changed(seen), if waits_for_table => {}
                () = this.is_due.notified() => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }

    /// Starts to drain an instance of this node, and closes it within `limit`. False if there is no
    /// such instance.
    ///
    /// # Errors
    ///
    /// When the cluster cannot record the drain.
    pub(crate) fn drain(
        &self,
        domain: &str,
        id: RegistrationId,
        limit: Duration,
    ) -> Result<bool, RegistrationError> {
        let mut instances = self.0.cluster.locals.all_at(domain).into_iter();
        let found = instances.find(|it| it.registration == id);
        let drained = found.map(|it| self.0.drain(&it, limit, "drained by an operator"));
        Ok(drained.transpose()?.is_some())
    }

    /// Lets commands run for their `hold` if the quorum ends with this node (contract C7), and
    /// waits for the nodes that are already stopping. Call it before the node begins to stop.
    pub(crate) async fn announce_stop(&self) {
        let (registry, topology) = (&self.0.registry, &self.0.cluster.topology);
        let has_peers = !topology.is_last_node();
        let Some(row) = self.0.read(|_, cx| restart::announcement(cx, has_peers)) else {
            return;
        };
        let prepared = async {
            registry.register(row).await.ok()?;
            self.wait_until(|| registry.view(restart::is_prepared))
                .await;
            Some(())
        };
        let _best_effort = timeout(ANNOUNCEMENT_TIMEOUT, prepared).await;
        let _best_effort = timeout(TURN_TIMEOUT, self.wait_until(|| self.has_turn())).await;
    }

    /// Waits while all nodes are stopping, until those that began before this one have left.
    pub(crate) async fn until_earlier_nodes_leave(&self) {
        self.wait_until(|| self.has_turn() || !self.are_all_stopping())
            .await;
    }

    fn has_turn(&self) -> bool {
        let (registry, topology) = (&self.0.registry, &self.0.cluster.topology);
        topology.is_last_node() || registry.view(|it| restart::has_turn(it, registry.node_id()))
    }

    fn are_all_stopping(&self) -> bool {
        let registry = &self.0.registry;
        registry.view(restart::stopping_nodes).len() >= registry.routes().nodes().len()
    }

    /// Returns when components have no node to come back to, because all that could serve are stopping.
    pub(crate) async fn until_all_stop(&self) {
        let (registry, topology) = (&self.0.registry, &self.0.cluster.topology);
        let stopping = || registry.view(restart::stopping_nodes);
        let rest_cannot_serve = async {
            loop {
                let known = stopping();
                if known.len() > 1
                    && registry.has_successor_besides(known.clone()).await == Some(false)
                {
                    return;
                }
                self.wait_until(|| stopping() != known).await;
            }
        };
        tokio::select! {
            biased;
            () = self.wait_until(|| topology.is_last_node() || self.are_all_stopping()) => {}
            () = rest_cannot_serve => {}
        }
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool) {
        while let seen = self.0.cluster.generation()
            && !is_done()
        {
            self.0.cluster.changed(seen).await;
        }
    }

    /// Ends the connections of this node's instances of `domain`. False: there is none.
    pub(crate) fn disconnect(&self, domain: &str) -> bool {
        let instances = self.0.cluster.locals.all_at(domain).into_iter();
        let closed = instances.filter(|it| it.outbox.close(CloseReason::Disconnected));
        closed.count() > 0
    }

    pub(crate) fn best_standing(&self, domain: &str) -> Option<PingStanding> {
        self.0.read(|_, cx| best_standing(domain, cx))
    }

    /// Whether the node is ending all connections, because it is stopped, drained or has a fault.
    pub(crate) fn is_closing(&self) -> bool {
        self.0.cluster.is_stopping.load(Ordering::Relaxed)
    }

    /// The number of delayed kicks, and of components whose name another node has taken.
    pub(crate) fn conflicts(&self) -> (u64, u64) {
        self.0.lifecycle.lock().conflicts()
    }
}

// === events and actions ===

impl Driver {
    /// The refusal of `name`, if one of its domains is reserved (contract S8, U11).
    fn reservation(&self, name: &Name) -> Option<RegisterError> {
        let mut domains = self.cluster.locals.domains_of(name).into_iter();
        domains.find_map(|domain| {
            let why = self.router.reservation(domain.as_str())?;
            Some(RegisterError::Conflict(format!("{domain} {why}")))
        })
    }

    /// `why` applies unless the instance's connector has given a cause.
    fn drain(
        self: &Arc<Self>,
        instance: &LocalInstance,
        limit: Duration,
        why: &str,
    ) -> Result<(), RegistrationError> {
        self.registry.check_drain()?;
        let outbox = &instance.outbox;
        outbox.explain(why);
        let (source, _) = self.event_source(&instance.name, instance.registration, outbox);
        let cause = outbox.explanation().unwrap_or_else(|| why.to_owned());
        (self.meters.events()).record(EventKind::Draining, &source, &cause, system::now());
        self.update(|it, cx| it.drain(instance.connection, limit, cx));
        Ok(())
    }

    /// Starts to observe a connection. `previous` is the node on which its token was last.
    fn admitted(
        &self,
        name: &Name,
        connection: ConnectionId,
        outbox: &Arc<Outbox>,
        previous: Option<NodeId>,
    ) {
        let instance = self.cluster.locals.by_connection(connection);
        // It may have been replaced already.
        let id = instance.map_or_else(
            || self.cluster.locals.next_registration(),
            |it| it.registration,
        );
        let (source, is_resumed) = self.event_source(name, id, outbox);
        let kind = match is_resumed {
            true => EventKind::Resumed,
            false => EventKind::Connected,
        };
        let previous = previous.and_then(|it| self.registry.routes().node(it));
        let cause = previous.map(|it| format!("its connection to {} ended", it.name));
        let events = self.meters.events();
        events.record(kind, &source, &cause.unwrap_or_default(), system::now());
        self.meters.add_component(source, outbox);
    }

    /// Also returns whether the connection continues an earlier one.
    fn event_source(
        &self,
        name: &Name,
        id: RegistrationId,
        outbox: &Outbox,
    ) -> (EventSource, bool) {
        let (instance, resumptions) = self.registry.instance_of(name, id).unwrap_or_default();
        let peer = outbox.meter().endpoint();
        let peer = peer.and_then(|it| it.address.parse::<SocketAddr>().ok());
        let source = EventSource {
            registration: id,
            domain: name.domain.as_str().to_owned(),
            instance,
            address: peer
                .map(|it| it.ip().to_canonical().to_string())
                .unwrap_or_default(),
        };
        (source, resumptions > 0)
    }

    /// For an event that yields no action.
    fn read<T>(&self, event: impl FnOnce(&mut Lifecycle, Context<'_>) -> T) -> T {
        let (mut lifecycle, locals) = (self.lifecycle.lock(), &self.cluster.locals);
        self.registry.view(|table| {
            let now = Instant::now();
            event(&mut lifecycle, Context { table, locals, now })
        })
    }

    fn update<T>(self: &Arc<Self>, event: impl FnOnce(&mut Lifecycle, Context<'_>) -> T) -> T {
        self.perform(&mut self.callers.lock(), event)
    }

    /// For an event that the machine responds to.
    fn call(
        self: &Arc<Self>,
        connection: ConnectionId,
        event: impl FnOnce(&mut Lifecycle, Context<'_>),
    ) -> oneshot::Receiver<Result<Admission, RegisterError>> {
        let ((reply, outcome), mut callers) = (oneshot::channel(), self.callers.lock());
        callers.insert(connection, reply);
        self.perform(&mut callers, event);
        outcome
    }

    fn perform<T>(
        self: &Arc<Self>,
        callers: &mut Callers,
        event: impl FnOnce(&mut Lifecycle, Context<'_>) -> T,
    ) -> T {
        let (result, actions, now) = self.read(|lifecycle, cx| {
            let ((before, waited), result) = (lifecycle.wakes(), event(lifecycle, cx));
            let (deadline, waits) = lifecycle.wakes();
            if waits && !waited || deadline.is_some_and(|at| before.is_none_or(|it| at < it)) {
                self.is_due.notify_one();
            }
            (result, lifecycle.take_actions(), cx.now)
        });
        for action in actions {
            self.start(action, callers, now);
        }
        result
    }

    fn start(self: &Arc<Self>, action: Action, callers: &mut Callers, now: Instant) {
        let (this, registry) = (Arc::clone(self), &self.registry);
        match action {
            Action::Register(connection, new, placement, record) => {
                // The request must precede the removal of its row.
                let (id, pending) = (new.id, registry.request(new, placement, record));
                spawn(async move {
                    let result = async { this.registry.outcome(pending?).await }.await;
                    this.update(|it, cx| it.registered(connection, id, result, cx));
                });
            }
            Action::Unregister(name, id, None) => registry.unregister(&name, id),
            Action::Unregister(name, id, Some(hold)) => {
                registry.unregister_with_hold(&name, id, hold);
            }
            Action::MarkDraining(name, id) => registry.mark_draining(&name, id),
            Action::SetAside(name, id, is_aside) => registry.set_aside(&name, id, is_aside),
            Action::SetHold(name, id, hold) => registry.set_hold(&name, id, millis(hold)),
            Action::CancelSuccession(name, id) => registry.cancel_succession(&name, id),
            Action::Confirm(connection) => drop(spawn(async move {
                let has_quorum = this.registry.confirm().await.is_ok();
                this.update(|it, cx| it.confirmed(connection, has_quorum, cx));
            })),
            Action::Dismiss(connection, name, key) => drop(spawn(async move {
                let has_quorum = this.registry.dismiss(&name, &[key]).await.is_ok();
                this.update(|it, cx| it.confirmed(connection, has_quorum, cx));
            })),
            Action::Probe(connection, rows) => drop(spawn(async move {
                let probe = async |row: &Registration| {
                    (
                        (row.node, row.id),
                        peers::probe(&this.registry, &this.cluster, row).await,
                    )
                };
                let nodes = join_all(rows.iter().map(probe)).await;
                this.update(|it, cx| it.probed(connection, &nodes, cx));
            })),
            Action::FindReplacement(name, wanted, nodes) => drop(spawn(async move {
                let query =
                    peers::is_any_responsive(&this.registry, &this.cluster, &name, &nodes, wanted);
                if timeout(QUERY_TIMEOUT, query).await == Ok(true) {
                    this.lifecycle
                        .lock()
                        .found_replacement(&(name, wanted), now);
                }
            })),
            Action::Admit(connection, outcome) => {
                // A caller that has stopped waiting closes the connection itself.
                let _unread = callers.remove(&connection).map(|it| it.send(outcome));
            }
            Action::Departed(connection) => drop(callers.remove(&connection)),
            Action::ReportOpenRequests(instance) => self.router.report_open_requests(&instance),
            Action::FailRequests(instance) => drop(spawn(async move {
                // Once the outbox has settled, the unwritten requests have gone to another instance.
                instance.outbox.settled().await;
                let requests = instance.state.lock().fail_requests();
                if requests.count > 0 {
                    this.router.bounce(&requests, Undeliverable::Drained);
                }
                sleep(CLOSING_PERIOD).await;
                this.cluster.locals.set_draining(&instance, false);
            })),
        }
    }
}
