//! Builds a node from its subsystems, runs its tasks, and shuts it down in order.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::FutureExt;
use switchyard_listener::{Domain, Listener, OutboxAccount};
use switchyard_registry::{DomainKey, JoinError, MAX_REQUEST_BYTES, PeerServices, Registry};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::service::RoutesBuilder;

use super::descriptors::DescriptorBudget;
use super::draining::{Drainer, stop_connections};
use super::links::follow_nodes;
use super::ports::{BoundPorts, ComponentPorts};
use super::readiness::ServiceState;
use super::reload::{ReloadCounters, Reloader};
use super::renewal::CertificateWatcher;
use super::security::PortSecurity;
use super::self_check::SelfCheck;
use super::{api_server, node_metrics, peer_server, settings};
use crate::admin::domains::DomainMonitor;
use crate::admin::events::EventService;
use crate::admin::http::{HttpServer, HttpState};
use crate::admin::page::{self, HistoryRecorder, PageReporter};
use crate::admin::status::StatusService;
use crate::admin::traffic::{TrafficScope, TrafficService};
use crate::config::profile::NodeProfile;
use crate::config::{Http, NodeConfig, PageAccess};
use crate::entity::Entity;
use crate::events::{self, EventCopier, EventFile, EventKind};
use crate::federation::{DialbackKeys, Federation};
use crate::instances::Instances;
use crate::logging::Logging;
use crate::peer::Peers;
use crate::process::run_on_own_thread;
use crate::rooms::{RecordKeeper, Replication};
use crate::router::Switch;
use crate::telemetry::metrics::MetricsRegistry;
use crate::timers::{
    COMPONENT_DRAIN, FINAL_WAITING_DRAIN, LAST_HOLDER_TIMEOUT, LINK_DRAIN, SAVE_TIMEOUT,
    WAITING_DRAIN,
};
use crate::uplink::UplinkManager;

/// The subsystems and tasks of a started node.
pub(super) struct RunningNode {
    registry: Registry,
    switch: Switch,
    instances: Arc<Instances>,
    federation: Arc<Federation>,
    peers: Arc<Peers>,
    joins: Replication,
    record: RecordKeeper,
    event_file: EventFile,
    components: Arc<ComponentPorts>,
    uplinks: Arc<UplinkManager>,
    domains: Arc<DomainMonitor>,
    tasks: ServerTasks,
    state: ServiceState,
    must_withdraw: watch::Sender<bool>,
}

/// The node stopped because it was removed from its cluster, or runs on a copy of another's data. It
/// must not be restarted.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct NodeRemoved(anyhow::Error);

/// The node's long-running tasks, and the token that stops its servers.
#[derive(Default)]
struct ServerTasks {
    /// The node stops when any of these ends.
    servers: JoinSet<anyhow::Result<()>>,
    stop_servers: CancellationToken,
}

impl RunningNode {
    /// Builds the subsystems and serves every port. Components are accepted at once, and refused
    /// with a stream error until the node has joined. Also returns the reloader for `config`, which
    /// was read from `file`.
    pub(super) async fn start(
        config: NodeConfig,
        file: &Path,
        logging: Logging,
        security: PortSecurity,
        ports: BoundPorts,
        registry: Registry,
        peer_services: PeerServices,
    ) -> anyhow::Result<(Self, Reloader)> {
        registry.set_profile(Arc::new(NodeProfile::new(&config, &[])));
        let entity = Entity::new(config.disco.clone());
        let (budget, descriptors) = DescriptorBudget::new(&config)?;
        let keys = DialbackKeys::new(registry.clone());
        let meters = Arc::default();
        let outboxes = Arc::new(OutboxAccount::new(config.node.max_outbox_bytes));
        let federation = Federation::new(
            config.federation(),
            keys,
            budget.dialled,
            Arc::clone(&meters),
            Arc::clone(&outboxes),
        );
        let switch_config = settings::switch(
            &config,
            Arc::clone(&federation),
            Arc::clone(&meters),
            Arc::clone(&outboxes),
        );
        let switch = Switch::new(switch_config, registry.clone(), entity);
        (switch.dispatcher.rejoin).set_limit(config.node.join_limit());
        settings::declare(
            &config,
            &switch,
            ports.components.iter().map(Listener::handle),
        );
        let routing = Arc::new(switch.clone());
        let instances = Instances::new(
            registry.clone(),
            Arc::clone(&switch.dispatcher.cluster),
            routing.clone(),
            Arc::clone(&meters),
        );
        let peers = Peers::new(
            settings::peers(
                &config,
                &registry,
                security.dialer(),
                meters,
                Arc::clone(&outboxes),
            ),
            routing.clone(),
            routing.clone(),
        )
        .context("cannot get random numbers from the operating system")?;
        let peers = Arc::new(peers);
        switch.set_peers(Arc::clone(&peers));
        let components = ComponentPorts::new(
            Arc::clone(&instances),
            switch.clone(),
            &budget,
            Arc::clone(&outboxes),
        );
        let components = Arc::new(components);
        let uplinks = UplinkManager::new(switch.uplinks.clone(), routing, outboxes);
        uplinks.set(&config.uplinks);
        let domains = DomainMonitor::new(switch.clone(), Arc::clone(&uplinks), &config);
        let reloader = Reloader {
            file: file.to_owned(),
            running: config,
            registry: registry.clone(),
            ports: Arc::clone(&components),
            descriptors,
            switch: switch.clone(),
            federation: Arc::clone(&federation),
            uplinks: Arc::clone(&uplinks),
            domains: Arc::clone(&domains),
            logging,
            security: security.clone(),
            counters: Arc::default(),
            watcher: CertificateWatcher::default(),
            pending: Some(Vec::new()),
        };
        let joins = Replication::new(
            Arc::clone(&switch.dispatcher.rejoin),
            Arc::new(Arc::clone(&switch.dispatcher)),
            registry.clone(),
        );
        let data_dir = &reloader.running.node.data_dir;
        let events = switch.meters().events();
        events.attach(registry.clone());
        let mut node = Self {
            event_file: EventFile::open(events.clone(), data_dir),
            state: ServiceState::new(registry.clone()),
            record: RecordKeeper::open(joins.clone(), data_dir).await,
            joins,
            instances,
            registry,
            switch,
            federation,
            peers,
            components,
            uplinks,
            domains,
            tasks: ServerTasks::default(),
            must_withdraw: watch::Sender::default(),
        };
        node.serve(
            ports,
            peer_services,
            &budget,
            &security,
            reloader.counters(),
            reloader.running.http.as_ref(),
        );
        Ok((node, reloader))
    }

    fn serve(
        &mut self,
        ports: BoundPorts,
        peer_services: PeerServices,
        budget: &DescriptorBudget,
        security: &PortSecurity,
        reloads: &Arc<ReloadCounters>,
        http: Option<&Http>,
    ) {
        let http_state = self.http_state(reloads, security);
        let (federation, uplinks) = (Arc::clone(&self.federation), Arc::clone(&self.uplinks));
        let traffic = TrafficService::new(
            self.switch.clone(),
            Arc::clone(&self.instances),
            federation,
            uplinks,
            self.registry.clone(),
        );
        let (for_peers, for_all) = (
            traffic.server(TrafficScope::Node),
            traffic.server(TrafficScope::Cluster),
        );
        let recorder = HistoryRecorder::new(self.registry.clone(), traffic.clone());
        let history = recorder.service();
        let status = StatusService {
            registry: self.registry.clone(),
            monitor: Arc::clone(&self.domains),
            traffic,
            events: self.switch.meters().events().clone(),
        };
        let http = ports
            .http
            .map(|server| server.with_routes(self.domains.routes()))
            .zip(http)
            .map(|(server, http)| self.add_page(server, http, status.clone(), recorder));
        let events = self.serve_events();
        let stop = &self.tasks.stop_servers;
        let servers = &mut self.tasks.servers;
        if let Some(listener) = ports.peers {
            let mut services = RoutesBuilder::default();
            peer_services.add_to(&mut services);
            services.add_service(self.peers.service());
            services.add_service(for_peers);
            services.add_service(history);
            services.add_service(self.domains.service());
            services.add_service(events.copier.service());
            services.add_service(self.joins.service());
            services.add_service(self.record.service());
            servers.spawn(
                peer_server::serve(
                    listener,
                    security.peer_server(),
                    budget.peers.clone(),
                    services.routes(),
                    self.registry.peer_gate(),
                    stop.clone(),
                )
                .boxed(),
            );
        }
        let mut api = RoutesBuilder::default();
        self.registry
            .api_services(prepare)
            .with_balancer(Arc::new(self.switch.clone()))
            .add_to(&mut api);
        api.add_service(for_all.max_decoding_message_size(MAX_REQUEST_BYTES));
        api.add_service(events.server());
        api.add_service(status.server());
        let api = api_server::serve(
            ports.api,
            security.api_server(),
            (budget.api.clone(), Arc::clone(&budget.streams)),
            Arc::clone(security.gate()),
            api,
            self.state.clone(),
            stop.clone(),
        );
        servers.spawn(run_on_own_thread("API", || api).boxed());
        let check = SelfCheck {
            registry: self.registry.clone(),
            peers: Arc::clone(&self.peers),
            certificates: security.certificates().clone(),
            must_withdraw: self.must_withdraw.clone(),
        };
        servers.spawn(async { match check.run().await {} }.boxed());
        let reminding = security.certificates().clone().log_reminders();
        servers.spawn(async { match reminding.await {} }.boxed());
        let following = Arc::clone(&self.domains).follow_symptoms();
        servers.spawn(async { match following.await {} }.boxed());
        let recording = self.record.clone().run();
        servers.spawn(async { match recording.await {} }.boxed());
        let replicating = self.joins.clone().run();
        servers.spawn(async { match replicating.await {} }.boxed());
        let follow_links = follow_nodes(self.registry.clone(), self.peers.clone());
        let follow_table = Arc::clone(&self.instances).run(self.registry.losses());
        let sample = Arc::clone(self.switch.meters()).run();
        servers.spawn(
            async {
                tokio::select! {
                    _ = async { tokio::join!(follow_links, follow_table) } => {}
                    () = sample => {}
                }
                Ok(())
            }
            .boxed(),
        );
        if let Some(http) = http {
            let counting = Arc::clone(&self.domains).run();
            servers.spawn(async { match counting.await {} }.boxed());
            let (max_connections, stop) = (budget.http, stop.clone());
            servers.spawn(
                run_on_own_thread("HTTP server", move || async move {
                    Ok(http.serve(http_state, max_connections, stop).await?)
                })
                .boxed(),
            );
        }
        for listener in ports.components {
            self.components.serve(listener);
        }
    }

    /// Starts the tasks that record, copy and save events.
    fn serve_events(&mut self) -> EventService {
        let (log, registry) = (self.switch.meters().events().clone(), self.registry.clone());
        let copier = EventCopier::new(log.clone(), registry.clone());
        let recording = events::follow_table(log.clone(), registry.clone());
        let (copying, saving) = (copier.clone().run(), self.event_file.clone().run());
        let running = async { match tokio::join!(recording, copying, saving).1 {} };
        self.tasks.servers.spawn(running.boxed());
        EventService {
            log,
            copier,
            registry,
        }
    }

    /// Starts the tasks of the status page, and adds its routes. Reports are built on their own
    /// thread, so that they cannot delay a health check.
    fn add_page(
        &mut self,
        server: HttpServer,
        http: &Http,
        status: StatusService,
        recorder: HistoryRecorder,
    ) -> HttpServer {
        let (reporter, requests) = PageReporter::new(status, recorder.clone());
        if http.page != PageAccess::Off {
            let servers = &mut self.tasks.servers;
            servers.spawn(async { match recorder.run().await {} }.boxed());
            servers.spawn(
                run_on_own_thread("page", || async {
                    reporter.run().await;
                    // The HTTP server has ended, and its task reports the error.
                    std::future::pending().await
                })
                .boxed(),
            );
        }
        server.with_routes(page::routes(http.clone(), requests))
    }

    fn http_state(&self, reloads: &Arc<ReloadCounters>, security: &PortSecurity) -> HttpState {
        let mut metrics = MetricsRegistry::new();
        node_metrics::add_registry(&mut metrics, &self.registry);
        self.switch.meters().export(&mut metrics);
        reloads.add_to(&mut metrics);
        let routing = (self.switch.clone(), Arc::clone(&self.instances));
        metrics.collect_from(&routing, node_metrics::router);
        metrics.collect_from(&self.peers, node_metrics::links);
        metrics.collect_from(&self.components, node_metrics::listeners);
        metrics.collect_from(&self.federation, node_metrics::remotes);
        metrics.collect_from(&self.uplinks, node_metrics::uplinks);
        metrics.collect_from(&self.domains, |it, scrape| it.scrape(scrape));
        metrics.collect_from(&self.state, node_metrics::readiness);
        metrics.collect_from(security.certificates(), node_metrics::certificates);
        metrics.collect_from(security.gate(), node_metrics::api);
        let state = self.state.clone();
        HttpState {
            readiness: Arc::new(move || state.readiness()),
            metrics: Arc::new(metrics),
        }
    }

    /// The node's readiness.
    pub(super) fn state(&self) -> ServiceState {
        self.state.clone()
    }

    /// Joins the cluster, then serves until a fatal error.
    pub(super) async fn run(&mut self) -> anyhow::Result<()> {
        let drainer = Drainer {
            registry: self.registry.clone(),
            switch: self.switch.clone(),
            components: Arc::clone(&self.components),
            uplinks: Arc::clone(&self.uplinks),
        };
        let drained = drainer.run(self.must_withdraw.subscribe());
        let registry = self.registry.clone();
        let refused = async {
            match registry.join().await {
                Ok(_) => std::future::pending().await,
                Err(refused) => refused,
            }
        };
        let outcome = tokio::select! {
            // A registry failure also makes joining fail, with a vaguer error, so it comes first.
            biased;
            reason = registry.failed() => Err(anyhow!("the node cannot continue: {reason}")),
            refused = refused => Err(refused.into()),
            () = drained => Ok(()),
            Some(ended) = self.tasks.servers.join_next() => {
                ended.context("a server panicked")?.and(Err(anyhow!("a server task exited unexpectedly")))
            }
        };
        outcome.map_err(|error| {
            let is_copy = matches!(error.downcast_ref(), Some(JoinError::Copied { .. }));
            match is_copy || registry.was_removed() {
                true => NodeRemoved(error).into(),
                false => error,
            }
        })
    }

    /// Shuts the node down. Components close first, so that no stanza is lost, and the node leaves
    /// the cluster last. Each step has a deadline.
    pub(super) async fn drain(mut self) {
        self.state.stop();
        self.instances.announce_stop().await;
        let began = Instant::now();
        let _ = timeout(LAST_HOLDER_TIMEOUT, self.wait_as_last_holder()).await;
        let queue_time = WAITING_DRAIN.saturating_sub(began.elapsed());
        if self.registry.has_joined_majority() {
            self.registry.transfer_leadership().await;
        }
        self.switch.stop();
        self.peers
            .return_lost_batches_during(self.drain_connections(queue_time))
            .await;
        let links = async {
            if self
                .peers
                .close_stuck_links(Instant::now() + LINK_DRAIN)
                .await
            {
                self.switch.drain_queues(sleep(FINAL_WAITING_DRAIN)).await;
            }
            self.peers.shutdown(Instant::now() + LINK_DRAIN).await;
        };
        let _ = tokio::join!(links, timeout(LINK_DRAIN, self.joins.flush()));
        // Without a quorum, the table does not learn that the node has stopped gracefully.
        (self.switch.meters().events()).record_node(EventKind::NodeLeft, "it was stopped");
        let deadline = Instant::now() + SAVE_TIMEOUT;
        let saving = async {
            let unsent = self.record.take_bounces();
            let bounces = self.switch.hand_over_bounces(unsent).await;
            self.record.save(bounces, deadline).await;
        };
        let _ = tokio::join!(saving, timeout(SAVE_TIMEOUT, self.event_file.save()));
        if self.registry.has_joined_majority() {
            // It may have been elected meanwhile.
            self.registry.transfer_leadership().await;
            self.registry.leave().await;
        } else {
            self.registry.shutdown().await;
        }
        self.tasks.stop_servers.cancel();
        self.tasks.servers.shutdown().await;
        tracing::info!(event = "stopped", "Stopped");
    }

    /// Waits if no node will take this one's uplinks. The others still need them for their bounces, and
    /// the last must know whether to bounce what it has written.
    async fn wait_as_last_holder(&self) {
        if self.uplinks.holds_any() {
            self.instances.until_earlier_nodes_leave().await;
        }
        if self.switch.is_last_node() {
            self.uplinks.settle_probes().await;
        }
    }

    /// Closes everything but the links, and then empties the queues within `queue_time`.
    async fn drain_connections(&self, queue_time: Duration) {
        let closed = stop_connections(&self.switch, &self.components, &self.uplinks);
        let closed = timeout(COMPONENT_DRAIN, closed);
        let written = async { self.federation.drain(Instant::now() + LINK_DRAIN).await };
        // Stanzas that remote servers do not accept are bounced. Their senders have moved to other
        // nodes by then, but the last node must bounce while they are still connected.
        let closed = match self.switch.is_last_node() {
            true => tokio::join!(closed, written).0,
            false => {
                let closed = closed.await;
                written.await;
                closed
            }
        };
        if closed.is_err() {
            tracing::warn!(
                event = "shutdown_timed_out",
                "Components did not close in time"
            );
        }
        let no_return = async {
            self.instances.until_all_stop().await;
            sleep(FINAL_WAITING_DRAIN).await;
        };
        let limit = timeout(queue_time, no_return);
        self.switch.drain_queues(limit).await;
        self.federation.shutdown(Instant::now() + LINK_DRAIN).await;
    }
}

/// Prepares a domain from an API request in the same way as a component's name.
fn prepare(domain: &str) -> Result<DomainKey, String> {
    let prepared = Domain::prepare(domain).map_err(|error| error.to_string())?;
    Ok(DomainKey::prepared(prepared))
}
