use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::Registry;
use tokio::sync::Mutex;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::fan_out::{Others, cut};
use super::proto::traffic_client::TrafficClient;
use super::proto::{Connection, ConnectionsRequest, ConnectionsResponse, NodeTraffic};
use super::rows;
use crate::federation::Federation;
use crate::router::Switch;
use crate::units::millis;
use crate::uplink::Connections;

/// Connections in an answer, unless the question says otherwise, and at most.
const USUAL: usize = 1000;
const MOST: usize = 10_000;
/// Of these, domains without a connection: who writes to ever new ones hides no connection.
const DOMAINS: usize = 50;
/// Bytes that so many can have.
pub(crate) const LONGEST_ANSWER: usize = 32 * 1024 * 1024;
/// From one round to the next, and for each row of it: however many ask, the nodes are left in peace for most of the time
/// (contract G3).
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_PER_ROW: Duration = Duration::from_micros(25);

/// Lists connections.
pub(super) struct Census {
    switch: Switch,
    federation: Arc<Federation>,
    uplinks: Arc<Connections>,
    registry: Registry,
    last: Arc<Mutex<Round>>,
}

/// One question to all nodes.
struct Round {
    began: Instant,
    name: Option<String>,
    /// `None`: it has failed.
    answer: Option<Arc<ConnectionsResponse>>,
    pause: Duration,
}

impl Census {
    pub(super) fn new(
        switch: Switch,
        federation: Arc<Federation>,
        uplinks: Arc<Connections>,
        registry: Registry,
    ) -> Arc<Self> {
        let last = Mutex::new(Round {
            began: Instant::now(),
            name: None,
            answer: None,
            pause: PAUSE,
        });
        Arc::new(Self {
            switch,
            federation,
            uplinks,
            registry,
            last: Arc::new(last),
        })
    }

    pub(super) async fn of_cluster(
        self: &Arc<Self>,
        request: ConnectionsRequest,
    ) -> Result<ConnectionsResponse, Status> {
        // Links and uplinks have names that are no domains.
        let name = request
            .domain
            .map(|name| Domain::prepare(&name).map_or(name, |it| self.name_at(it.as_str())));
        let mut all = self.round(None).await?;
        if all.omitted > 0 && name.is_some() {
            all = self.round(name.clone()).await?;
        }
        let limit = match request.limit as usize {
            0 => USUAL,
            limit => limit.min(MOST),
        };
        let is_meant = |row: &&Connection| {
            is_called(row, name.as_deref()) && request.at.as_ref().is_none_or(|at| *at == row.node)
        };
        let meant = all.connections.iter().filter(is_meant);
        let mut domains = 0..DOMAINS;
        let shown = meant
            .clone()
            .filter(|row| row.kind != rows::DOMAIN || domains.next().is_some());
        let connections: Vec<_> = shown.take(limit).cloned().collect();
        Ok(ConnectionsResponse {
            omitted: all.omitted + (meant.count() - connections.len()) as u64,
            connections,
            silent: all.silent.clone(),
            nodes: all.nodes.clone(),
            revision: all.revision,
            unresponsive: false,
        })
    }

    /// What all nodes say in a round that begins after this call.
    async fn round(
        self: &Arc<Self>,
        name: Option<String>,
    ) -> Result<Arc<ConnectionsResponse>, Status> {
        let asked = Instant::now();
        let mut last = Arc::clone(&self.last).lock_owned().await;
        if let Some(answer) = last
            .answer
            .as_ref()
            .filter(|_| last.began >= asked && last.name == name)
        {
            return Ok(Arc::clone(answer));
        }
        let census = Arc::clone(self);
        // Others wait for it, whether this caller does or not.
        let round = tokio::spawn(async move {
            sleep_until(last.began + last.pause).await;
            (last.began, last.name, last.answer) = (Instant::now(), name.clone(), None);
            let answer = Arc::new(census.ask_all(name).await?);
            last.pause = PAUSE + PAUSE_PER_ROW.mul_f64(answer.connections.len() as f64);
            Ok(Arc::clone(last.answer.insert(answer)))
        });
        round.await.map_err(stopping)?
    }

    async fn ask_all(
        self: &Arc<Self>,
        name: Option<String>,
    ) -> Result<ConnectionsResponse, Status> {
        let ask = |channel| {
            let request = ConnectionsRequest {
                domain: name.clone(),
                node: self.registry.node_id().0,
                ..ConnectionsRequest::default()
            };
            let mut client = TrafficClient::new(channel).max_decoding_message_size(LONGEST_ANSWER);
            async move { client.connections(request).await }
        };
        let (own, heard) = tokio::join!(
            self.of_node(name.clone()),
            Others::all(&self.registry).ask(ask)
        );
        let mut all = ConnectionsResponse {
            silent: heard.silent,
            ..own?
        };
        all.silent.extend(self.registry.absent_members());
        all.silent.sort();
        all.silent.dedup();
        for answer in heard.answers {
            all.connections.extend(answer.connections);
            all.nodes.extend(answer.nodes);
            all.omitted += answer.omitted;
        }
        let awaited = self
            .registry
            .awaited_components()
            .into_iter()
            .map(rows::of_awaited);
        all.connections
            .extend(awaited.filter(|row| is_called(row, name.as_deref())));
        all.nodes.sort_by(|one, other| one.node.cmp(&other.node));
        all.connections = rows::merged(all.connections);
        Ok(all)
    }

    /// The connections of this node, and a row for each domain for which something waits apart or was bounced here.
    pub(super) async fn of_node(
        self: &Arc<Self>,
        name: Option<String>,
    ) -> Result<ConnectionsResponse, Status> {
        let census = Arc::clone(self);
        // Peers ask on the threads that route stanzas.
        let counting = spawn_blocking(move || {
            let mut connections = census.own_rows();
            connections.retain(|row| is_called(row, name.as_deref()));
            rows::sort(&mut connections);
            ConnectionsResponse {
                omitted: cut(&mut connections, MOST),
                connections,
                nodes: vec![census.own_traffic()],
                revision: census.registry.revision(),
                ..ConnectionsResponse::default()
            }
        });
        counting.await.map_err(stopping)
    }

    fn own_rows(&self) -> Vec<Connection> {
        let (meters, name) = (self.switch.meters(), |it: &Domain| {
            self.name_at(it.as_str())
        });
        let holders = self.switch.locals().all();
        let holders: HashMap<_, _> = holders
            .iter()
            .map(|it| (Arc::as_ptr(it.outbox.meter()), it))
            .collect();
        let mut found = Vec::new();
        for reading in meters.readings() {
            let mut row = rows::of_reading(&reading);
            if let Some(holder) = holders.get(&Arc::as_ptr(&reading.meter))
                && let Some(listed) = self.registry.component(&holder.name, holder.registration)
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
                .filter_map(rows::of_missing_stream),
        );
        found.extend(
            self.switch
                .queues()
                .iter()
                .map(|it| rows::of_queue(name(&it.domain), it)),
        );
        found.extend(
            meters
                .bounces()
                .iter()
                .map(|it| rows::of_bounces(name(&it.domain), it)),
        );
        found.extend(meters.departures().into_iter().map(rows::of_departure));
        for row in &mut found {
            row.node = self.registry.name().to_owned();
        }
        found
    }

    /// What the component at `domain` is called: by its prefix, if it has one (contract R4).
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

    pub(super) fn own_traffic(&self) -> NodeTraffic {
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
            waiting_bytes: totals.waiting_bytes + self.switch.waiting().bytes as u64,
        }
    }
}

fn stopping(_: JoinError) -> Status {
    Status::unavailable("this node is shutting down")
}

fn is_called(row: &Connection, name: Option<&str>) -> bool {
    name.is_none_or(|name| name.eq_ignore_ascii_case(&row.name))
}
