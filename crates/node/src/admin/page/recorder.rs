//! Records the cluster-wide traffic totals of the last hour, for the page's charts.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_registry::{Caller, MAX_REQUEST_BYTES, NodeId, Registry};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tonic::{Request, Response, Status};

use super::proto::history_client::HistoryClient;
use super::proto::history_server::HistoryServer;
use super::proto::{ReadRequest, ReadResponse, Sample, Totals, history_server};
use crate::admin::traffic::{FanOut, TrafficService};
use crate::units::millis;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const RETENTION: Duration = Duration::from_secs(3600);
const MAX_SAMPLES: usize = (RETENTION.as_secs() / SAMPLE_INTERVAL.as_secs()) as usize + 1;

/// Keeps the history of the whole cluster on every node, so that it survives a node's failure.
#[derive(Clone)]
pub(crate) struct HistoryRecorder {
    registry: Registry,
    traffic: TrafficService,
    history: Arc<Mutex<SampleHistory>>,
}

impl HistoryRecorder {
    /// Creates a recorder, which is idle until [`Self::run`].
    pub(crate) fn new(registry: Registry, traffic: TrafficService) -> Self {
        Self {
            registry,
            traffic,
            history: Arc::default(),
        }
    }

    /// The gRPC service that other nodes' recorders call.
    pub(crate) fn service(&self) -> HistoryServer<Self> {
        HistoryServer::new(self.clone()).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Returns the samples of the last hour, oldest first.
    pub(super) fn samples(&self) -> Vec<Sample> {
        self.history.lock().samples(Instant::now())
    }

    /// Inherits the history of other nodes, then takes a sample at each interval.
    pub(crate) async fn run(self) -> Infallible {
        // The node may not know its peers before it has joined. The timeout lets a node that cannot
        // join record its own history.
        let _ = timeout(
            SAMPLE_INTERVAL,
            self.registry.incarnation().wait_for(Option::is_some),
        )
        .await;
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_new = true;
        loop {
            ticks.tick().await;
            is_new &= !self.sample(is_new).await;
        }
    }

    /// Takes one sample. Returns whether any other node responded.
    async fn sample(&self, inherit: bool) -> bool {
        let request = ReadRequest {
            node: self.registry.node_id().0,
            samples: inherit,
        };
        let call = |channel| async move { HistoryClient::new(channel).read(request).await };
        let replies = FanOut::all(&self.registry).call(call).await;
        let has_response = !replies.responses.is_empty();
        let mut nodes = BTreeMap::from([(self.registry.name().to_owned(), Some(self.totals()))]);
        nodes.extend(replies.silent.into_iter().map(|node| (node, None)));
        let (mut history, now) = (self.history.lock(), Instant::now());
        for response in replies.responses {
            history.inherit(now, response.samples);
            nodes.insert(response.node, response.totals);
        }
        history.record(now, &nodes);
        has_response
    }

    fn totals(&self) -> Totals {
        let own = self.traffic.local_traffic();
        Totals {
            uptime_ms: own.uptime_ms,
            stanzas_in: own.stanzas_in,
            stanzas_out: own.stanzas_out,
            refused: own.refused,
            components: own.components,
            waiting_bytes: own.waiting_bytes,
        }
    }
}

#[tonic::async_trait]
impl history_server::History for HistoryRecorder {
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let ReadRequest { node, samples } = request.into_inner();
        self.registry
            .peer_gate()
            .check_member(&caller, NodeId(node))?;
        Ok(Response::new(ReadResponse {
            totals: Some(self.totals()),
            samples: if samples { self.samples() } else { Vec::new() },
            node: self.registry.name().to_owned(),
        }))
    }
}

/// The samples of the last hour. No I/O.
#[derive(Debug, Default)]
struct SampleHistory {
    /// Oldest first, each with the instant that its `age_ms` is relative to.
    samples: VecDeque<(Instant, Sample)>,
    /// The last totals that each node reported.
    totals: BTreeMap<String, Totals>,
}

impl SampleHistory {
    /// Adds a sample from each node's totals. `None` stands for a node that did not respond.
    fn record(&mut self, now: Instant, nodes: &BTreeMap<String, Option<Totals>>) {
        self.totals.retain(|node, _| nodes.contains_key(node));
        let (mut sample, mut is_complete) = (Sample::default(), true);
        for (node, totals) in nodes {
            let Some(totals) = totals else { continue };
            match self.totals.insert(node.clone(), *totals) {
                Some(before) if is_same_process(totals, &before) => {
                    add(&mut sample, totals, &before)
                }
                // A long-running node seen for the first time has no baseline for a rate.
                None if totals.uptime_ms > millis(2 * SAMPLE_INTERVAL) => is_complete = false,
                _ => add(&mut sample, totals, &Totals::default()),
            }
        }
        if is_complete {
            self.samples.push_back((now, sample));
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Adopts another node's samples if it has more of them.
    fn inherit(&mut self, now: Instant, samples: Vec<Sample>) {
        if (self.samples.len() + 1..=MAX_SAMPLES).contains(&samples.len()) {
            self.samples = samples.into_iter().map(|sample| (now, sample)).collect();
        }
    }

    /// Returns the samples of the hour before `now`, oldest first.
    fn samples(&self, now: Instant) -> Vec<Sample> {
        let samples = self.samples.iter().map(|(then, sample)| Sample {
            age_ms: sample.age_ms.saturating_add(millis(now - *then)),
            ..*sample
        });
        samples
            .filter(|it| it.age_ms <= millis(RETENTION))
            .collect()
    }
}

/// Whether the node has not restarted between the two reports.
const fn is_same_process(now: &Totals, before: &Totals) -> bool {
    now.uptime_ms >= before.uptime_ms
}

fn add(sample: &mut Sample, now: &Totals, before: &Totals) {
    let seconds = ((now.uptime_ms - before.uptime_ms) as f32 / 1000.0).max(1.0);
    let rate = |now: u64, before: u64| now.saturating_sub(before) as f32 / seconds;
    sample.stanzas_in_rate += rate(now.stanzas_in, before.stanzas_in);
    sample.stanzas_out_rate += rate(now.stanzas_out, before.stanzas_out);
    sample.refused_rate += rate(now.refused, before.refused);
    sample.components = sample.components.saturating_add(now.components);
    sample.waiting_bytes = sample.waiting_bytes.saturating_add(now.waiting_bytes);
    sample.nodes += 1;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The totals of a node that has read 100 stanzas per second for `seconds`.
    fn totals(seconds: u64) -> Totals {
        Totals {
            uptime_ms: seconds * 1000,
            stanzas_in: seconds * 100,
            ..Totals::default()
        }
    }

    #[test]
    fn an_unresponsive_or_restarted_node_causes_no_spike() {
        let (mut history, now) = (SampleHistory::default(), Instant::now());
        for (step, other) in (1..).zip([Some(500), Some(510), None, Some(530), Some(4)]) {
            let nodes = [
                ("n1".to_owned(), Some(totals(step * 10))),
                ("n2".to_owned(), other.map(totals)),
            ];
            history.record(now, &nodes.into());
        }
        let samples = history.samples(now);
        let rates: Vec<_> = samples
            .iter()
            .map(|it| (it.nodes, it.stanzas_in_rate))
            .collect();
        assert_eq!(rates, [(2, 200.0), (1, 100.0), (2, 200.0), (2, 200.0)]);
    }

    #[test]
    fn contract_g3_one_hour_is_retained_and_inherited() {
        let (mut history, mut now) = (SampleHistory::default(), Instant::now());
        for node in 0..1000 {
            now += SAMPLE_INTERVAL;
            history.record(now, &[(format!("n{node}"), Some(totals(1)))].into());
        }
        assert_eq!((history.samples.len(), history.totals.len()), (361, 1));
        let mut successor = SampleHistory::default();
        successor.inherit(now, history.samples(now));
        successor.inherit(now, vec![Sample::default()]);
        let samples = successor.samples(now + RETENTION / 2);
        assert_eq!((samples.len(), samples[0].age_ms), (181, 3_600_000));
    }
}
