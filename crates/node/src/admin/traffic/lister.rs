//! Lists the connections of this node or the cluster. Concurrent callers share one round of
//! requests.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_listener::system::{HashMap, spawn_blocking};
use switchyard_registry::{DomainKey, Registry};
use tokio::sync::Mutex;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::fan_out::{FanOut, truncate_counting};
use super::proto::traffic_client::TrafficClient;
use super::proto::{Connection, ConnectionsRequest, ConnectionsResponse, NodeTraffic};
use super::rows;
use super::terms::RowKind;
use crate::federation::Federation;
use crate::router::Switch;
use crate::task::spawn;
use crate::undeliverable::Undeliverable;
use crate::units::millis;
use crate::uplink::UplinkManager;

/// The default and the maximum number of rows in a response.
const DEFAULT_LIMIT: usize = 1000;
const MAX_LIMIT: usize = 10_000;
/// Limits the rows for domains without a connection, so that a sender that writes to many domains
/// cannot displace real connections.
const MAX_DOMAIN_ROWS: usize = 50;
/// The maximum encoded size of a response with [`MAX_LIMIT`] rows.
pub(crate) const MAX_RESPONSE_BYTES: usize = 32 * 1024 * 1024;
/// The pause between rounds: a fixed part, and a part per row. It bounds the load on the nodes,
/// however many clients call (contract G3).
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_PER_ROW: Duration = Duration::from_micros(25);

/// Implements the `Connections` call.
pub(super) struct ConnectionLister {
    switch: Switch,
    federation: Arc<Federation>,
    uplinks: Arc<UplinkManager>,
    registry: Registry,
    /// The last round for all names, and for a single one.
    last: [Arc<Mutex<ListingRound>>; 2],
}

/// One request to all nodes, and its merged result.
struct ListingRound {
    began: Instant,
    name: Option<String>,
    /// `None` if the round failed.
    response: Option<Arc<ConnectionsResponse>>,
    pause: Duration,
}

impl ConnectionLister {
    pub(super) fn new(
        switch: Switch,
        federation: Arc<Federation>,
        uplinks: Arc<UplinkManager>,
        registry: Registry,
    ) -> Arc<Self> {
        let first = || {
            Mutex::new(ListingRound {
                began: Instant::now(),
                name: None,
                response: None,
                pause: Duration::ZERO,
            })
        };
        Arc::new(Self {
            switch,
            federation,
            uplinks,
            registry,
            last: [first(), first()].map(Arc::new),
        })
    }

    pub(super) async fn list_cluster(
        self: &Arc<Self>,
        request: ConnectionsRequest,
    ) -> Result<ConnectionsResponse, Status> {
        // The names of links and uplinks are not always domains.
        let name = request
            .domain
            .map(|name| Domain::prepare(&name).map_or(name, |it| self.name_at(it.as_str())));
        let all = self.round(name.clone()).await?;
        let limit = match request.limit as usize {
            0 => DEFAULT_LIMIT,
            limit => limit.min(MAX_LIMIT),
        };
        let is_selected = |row: &&Connection| {
            matches_name(row, name.as_deref())
                && request.at.as_ref().is_none_or(|at| *at == row.node)
                && (name.is_some() || !self.is_behind_uplink(row))
        };
        let selected = all.connections.iter().filter(is_selected);
        let mut domains = 0..MAX_DOMAIN_ROWS;
        let shown = selected
            .clone()
            .filter(|row| row.kind() != RowKind::Domain || domains.next().is_some());
        let connections: Vec<_> = shown.take(limit).cloned().collect();
        Ok(ConnectionsResponse {
            omitted: all.omitted + (selected.count() - connections.len()) as u64,
            connections,
            silent: all.silent.clone(),
            nodes: all.nodes.clone(),
            revision: all.revision,
            ..ConnectionsResponse::default()
        })
    }

    /// Whether `row` is for a domain of users, which would look like a component. Its bounces are
    /// counted for their senders too.
    fn is_behind_uplink(&self, row: &Connection) -> bool {
        let is_remote = |domain: Domain| {
            let is_unknown = row
                .bounced
                .contains_key::<str>(Undeliverable::UnknownDomain.into());
            // With federation, the row may be for a remote server that cannot be reached.
            let is_doubtful = is_unknown || self.federation.is_enabled();
            !self.switch.domains().contains(&domain)
                && (!is_doubtful || self.registry.claims().is_server_domain(domain.as_str()))
        };
        row.kind() == RowKind::Domain
            && row.instance.is_empty()
            && !self.switch.uplinks.table.is_empty()
            && Domain::prepare(&row.name).is_ok_and(is_remote)
    }

    /// Returns the result of a round that begins after this call.
    async fn round(
        self: &Arc<Self>,
        name: Option<String>,
    ) -> Result<Arc<ConnectionsResponse>, Status> {
        let requested_at = Instant::now();
        let last = &self.last[usize::from(name.is_some())];
        let mut last = Arc::clone(last).lock_owned().await;
        if let Some(response) = last
            .response
            .as_ref()
            .filter(|_| last.began >= requested_at && last.name == name)
        {
            return Ok(Arc::clone(response));
        }
        let lister = Arc::clone(self);
        // Spawned, so that the round completes for other callers if this one is cancelled.
        let round = spawn(async move {
            sleep_until(last.began + last.pause).await;
            (last.began, last.name, last.response) = (Instant::now(), name.clone(), None);
            let pause = if name.is_some() { PAUSE / 10 } else { PAUSE };
            let response = Arc::new(lister.query_all_nodes(name).await?);
            last.pause = pause + PAUSE_PER_ROW.mul_f64(response.connections.len() as f64);
            Ok(Arc::clone(last.response.insert(response)))
        });
        round.await.map_err(stopping)?
    }

    async fn query_all_nodes(
        self: &Arc<Self>,
        name: Option<String>,
    ) -> Result<ConnectionsResponse, Status> {
        let call = |channel| {
            let request = ConnectionsRequest {
                domain: name.clone(),
                node: self.registry.node_id().0,
                ..ConnectionsRequest::default()
            };
            let mut client =
                TrafficClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
            async move { client.connections(request).await }
        };
        let (own, replies) = tokio::join!(
            self.list_node(name.clone()),
            FanOut::all(&self.registry).call(call)
        );
        let mut all = ConnectionsResponse {
            silent: replies.silent,
            ..own?
        };
        all.silent.extend(self.registry.absent_members());
        all.silent.sort();
        all.silent.dedup();
        for response in replies.responses {
            all.connections.extend(response.connections);
            all.nodes.extend(response.nodes);
            all.omitted += response.omitted;
        }
        let awaited = self
            .registry
            .awaited_components()
            .into_iter()
            .map(rows::from_awaited);
        all.connections
            .extend(awaited.filter(|row| matches_name(row, name.as_deref())));
        all.nodes.sort_by(|one, other| one.node.cmp(&other.node));
        all.connections = rows::merged(all.connections);
        Ok(all)
    }

    /// Lists this node's connections, plus a row for each domain that has a pending queue or recent
    /// bounces here.
    pub(super) async fn list_node(
        self: &Arc<Self>,
        name: Option<String>,
    ) -> Result<ConnectionsResponse, Status> {
        let lister = Arc::clone(self);
        // Requests from peers arrive on the threads that route stanzas, which must not block.
        let counting = spawn_blocking(move || {
            let mut connections = lister.local_rows(name.as_deref());
            connections.retain(|row| matches_name(row, name.as_deref()));
            rows::sort(&mut connections);
            ConnectionsResponse {
                omitted: truncate_counting(&mut connections, MAX_LIMIT),
                connections,
                nodes: vec![lister.local_traffic()],
                revision: lister.registry.revision(),
                ..ConnectionsResponse::default()
            }
        });
        counting.await.map_err(stopping)
    }

    /// Includes at least the rows with the name `only`.
    fn local_rows(&self, only: Option<&str>) -> Vec<Connection> {
        let (meters, name) = (self.switch.meters(), |it: &Domain| {
            self.name_at(it.as_str())
        });
        let locals = self.switch.locals();
        let components = match only.and_then(DomainKey::read) {
            Some(name) => locals.all_named(&name),
            None => locals.all(),
        };
        let components: HashMap<_, _> = components
            .iter()
            .map(|it| (Arc::as_ptr(it.outbox.meter()), it))
            .collect();
        let mut found = Vec::new();
        for stats in meters.connection_stats(only) {
            let mut row = rows::from_stats(&stats);
            if let Some(component) = components.get(&Arc::as_ptr(&stats.meter))
                && let Some(listed) = self
                    .registry
                    .component(&component.name, component.registration)
            {
                rows::set_instance(&mut row, listed);
            }
            found.push(row);
        }
        found.extend(
            self.federation
                .status()
                .into_iter()
                .chain(self.uplinks.status())
                .filter_map(rows::from_missing_stream),
        );
        found.extend(
            self.switch
                .queues()
                .iter()
                .map(|it| rows::from_queue(name(&it.domain), it)),
        );
        found.extend(
            meters
                .bounces()
                .iter()
                .map(|it| rows::from_bounces(name(&it.domain), it)),
        );
        found.extend(meters.departures().into_iter().map(rows::from_departure));
        found.extend(meters.unfit_connectors().into_iter().map(rows::from_report));
        for row in &mut found {
            row.node = self.registry.name().to_owned();
        }
        found
    }

    /// Returns the name of the component at `domain`: its prefix, if it has one (contract R4).
    fn name_at(&self, domain: &str) -> String {
        let listing = self.registry.routes().listing(domain);
        let awaited = listing.seats.first().map(|it| &it.registration);
        listing
            .rows
            .first()
            .or(awaited)
            .map_or(domain, |route| route.name.domain.as_str())
            .to_owned()
    }

    pub(super) fn local_traffic(&self) -> NodeTraffic {
        let totals = self.switch.meters().totals();
        NodeTraffic {
            node: self.registry.name().to_owned(),
            uptime_ms: millis(totals.uptime),
            components: totals.components,
            stanzas_in: totals.counts.stanzas_in,
            stanzas_out: totals.counts.stanzas_out,
            refused: totals.counts.refused,
            stanzas_in_rate: totals.rates.stanzas_in,
            stanzas_out_rate: totals.rates.stanzas_out,
            refused_rate: totals.rates.refused,
            waiting_bytes: totals.waiting_bytes + self.switch.queue_totals().bytes as u64,
        }
    }
}

fn stopping(_: JoinError) -> Status {
    Status::unavailable("this node is shutting down")
}

fn matches_name(row: &Connection, name: Option<&str>) -> bool {
    name.is_none_or(|name| name.eq_ignore_ascii_case(&row.name))
}
