//! The `Trace` calls: turns this node's trace records into reports, and merges the reports of all
//! nodes in time order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{BoxStream, poll_fn};
use futures::{StreamExt, TryFutureExt};
use prost::Message;
use switchyard_registry::{NodeInfo, Registry};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_stream::StreamMap;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::fan_out::{FanOut, PEER_TIMEOUT};
use super::proto::traffic_client::TrafficClient;
use super::proto::{TraceRequest, TraceResponse, TraceStep};
use crate::task::spawn;
use crate::telemetry::trace::{JidPattern, Trace, TraceFilter};

/// The default and the maximum duration of a trace.
const DEFAULT_SECONDS: u32 = 60;
const MAX_SECONDS: u32 = 3600;
/// The interval of keep-alive messages to the caller, and of retries to nodes that do not report.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// How long the caller may take to read the remaining steps after the trace has ended.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A node reports at this interval, even if it has recorded nothing.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// How long a step is buffered, so that earlier steps from other nodes can arrive.
const REORDER_DELAY: Duration = Duration::from_millis(250);
/// A node that has not reported for this long is listed as silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// The buffer for a slow reader, and the size at which a message is cut (contract G3).
const MAX_BUFFERED_BYTES: usize = 4 * 1024 * 1024;
const MESSAGE_BYTES: usize = 16 * 1024;

/// A cluster-wide trace for one API client. Reports are read even while the client does not read,
/// because other calls share the connections to the nodes.
pub(super) struct ClusterTrace {
    registry: Registry,
    request: TraceRequest,
    with_payload: bool,
    /// Keyed by node name. This node's stream yields at every interval, so it also acts as the
    /// timer.
    reports: StreamMap<String, TraceReports>,
    merger: TraceMerger,
}

type ReportSender = mpsc::Sender<Result<TraceResponse, Status>>;

impl ClusterTrace {
    /// Merges `own` with the reports of all other nodes, until the duration elapses or the returned
    /// stream is dropped.
    pub(super) fn start(
        registry: Registry,
        request: TraceRequest,
        with_payload: bool,
        own: TraceReports,
    ) -> TraceReports {
        let (caller, steps) = mpsc::channel(1);
        let mut merger = TraceMerger::default();
        merger.expect(registry.name());
        registry
            .absent_members()
            .iter()
            .for_each(|node| merger.expect(node));
        let trace = Self {
            request: TraceRequest {
                node: registry.node_id().0,
                ..request
            },
            reports: StreamMap::from_iter([(registry.name().to_owned(), own)]),
            registry,
            with_payload,
            merger,
        };
        spawn(trace.run(caller));
        ReceiverStream::new(steps).boxed()
    }

    async fn run(mut self, caller: ReportSender) {
        let outcome = tokio::select! {
            outcome = self.follow(&caller) => outcome,
            () = caller.closed() => return,
        };
        self.reports.clear();
        if outcome.is_err() {
            self.merger = TraceMerger::default();
        }
        let rest = async {
            if let Err(status) = outcome {
                return caller.send(Err(status)).await;
            }
            let end = Instant::now() + REORDER_DELAY;
            loop {
                caller.send(Ok(self.merger.take(end))).await?;
                if !self.merger.has_due(end) {
                    return Ok(());
                }
            }
        };
        let _read = timeout(FINAL_READ_TIMEOUT, rest).await;
    }

    async fn follow(&mut self, caller: &ReportSender) -> Result<(), Status> {
        let mut called = self.call_missing();
        while !self.merger.all_reported() && called.elapsed() < PEER_TIMEOUT {
            self.receive_report().await?;
        }
        let seconds = match self.request.seconds {
            0 => DEFAULT_SECONDS,
            seconds => seconds.min(MAX_SECONDS),
        };
        // Steps of the last moment are reported one interval later.
        let end = Instant::now() + Duration::from_secs(seconds.into()) + REPORT_INTERVAL;
        let mut next_heartbeat = Instant::now();
        while let now = Instant::now()
            && now < end
        {
            if now - called >= HEARTBEAT {
                called = self.call_missing();
            }
            let should_send = now >= next_heartbeat || self.merger.has_due(now);
            tokio::select! {
                received = self.receive_report() => received?,
                Ok(permit) = caller.reserve(), if should_send => {
                    permit.send(Ok(self.merger.take(now)));
                    next_heartbeat = now + HEARTBEAT;
                }
            }
        }
        Ok(())
    }

    async fn receive_report(&mut self) -> Result<(), Status> {
        match self.reports.next().await {
            Some((_, Ok(report))) => self.merger.add(Instant::now(), report),
            Some((_, Err(status))) if status.code() == Code::Aborted => return Err(status),
            Some((node, Err(_))) => drop(self.reports.remove(&node)),
            None => return Err(Status::internal("this node's own trace has ended")),
        }
        Ok(())
    }

    /// Starts the trace on nodes that have joined or returned. Returns the current time.
    fn call_missing(&mut self) -> Instant {
        for node in FanOut::new(&self.registry, |node| {
            !self.reports.contains_key(&*node.name)
        })
        .nodes
        {
            self.merger.expect(&node.name);
            self.reports.insert(node.name.to_string(), self.call(&node));
        }
        Instant::now()
    }

    fn call(&self, node: &NodeInfo) -> TraceReports {
        let (channel, request, with_payload) = (
            self.registry.channel(node),
            self.request.clone(),
            self.with_payload,
        );
        let calling = async move {
            let mut client = TrafficClient::new(channel?);
            let response = match with_payload {
                true => client.trace_payloads(request).await,
                false => client.trace(request).await,
            };
            response.map(tonic::Response::into_inner)
        };
        calling.try_flatten_stream().boxed()
    }
}

pub(super) type TraceReports = BoxStream<'static, Result<TraceResponse, Status>>;

pub(super) fn filter(request: &TraceRequest) -> Result<TraceFilter, Status> {
    let address = |key, text: &Option<String>| {
        let parsed = text.as_deref().map(str::parse::<JidPattern>).transpose();
        parsed.map_err(|error| Status::invalid_argument(format!("{key} is not a JID: {error}")))
    };
    Ok(TraceFilter {
        from: address("from", &request.from)?,
        to: address("to", &request.to)?,
        id: request.id.clone(),
        both: request.both,
    })
}

/// Reports `trace` periodically under the name `node`. The first report is immediate.
pub(super) fn local_reports(trace: Trace, node: String) -> TraceReports {
    let mut ticks = interval(REPORT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let report = move |_| {
        let ended = || Status::aborted("too many traces: this one, the oldest, was stopped");
        let (mut steps, omitted) = trace.take().ok_or_else(ended)?;
        steps.iter_mut().for_each(|it| it.node.clone_from(&node));
        Ok(TraceResponse {
            steps,
            omitted,
            nodes: vec![node.clone()],
            silent: Vec::new(),
        })
    };
    poll_fn(move |cx| ticks.poll_tick(cx).map(Some))
        .map(report)
        .boxed()
}

/// Merges the reports of all nodes in time order. No I/O.
#[derive(Debug, Default)]
struct TraceMerger {
    /// Keyed by timestamp and arrival order. The instant is when the step becomes due.
    steps: BTreeMap<(u64, u64), (Instant, TraceStep)>,
    arrived: u64,
    bytes: usize,
    omitted: u64,
    /// When each node last reported.
    last_report: BTreeMap<String, Option<Instant>>,
}

impl TraceMerger {
    /// Lists `node` as silent until it reports.
    fn expect(&mut self, node: &str) {
        self.last_report.entry(node.to_owned()).or_default();
    }

    fn all_reported(&self) -> bool {
        self.last_report.values().all(Option::is_some)
    }

    fn add(&mut self, now: Instant, report: TraceResponse) {
        self.last_report
            .extend(report.nodes.into_iter().map(|node| (node, Some(now))));
        self.omitted += report.omitted;
        for step in report.steps {
            if self.bytes >= MAX_BUFFERED_BYTES {
                self.omitted += 1;
                continue;
            }
            self.bytes += step.encoded_len();
            self.arrived += 1;
            self.steps
                .insert((step.time_us, self.arrived), (now + REORDER_DELAY, step));
        }
    }

    fn has_due(&self, now: Instant) -> bool {
        self.steps
            .values()
            .next()
            .is_some_and(|(due, _)| *due <= now)
    }

    /// Takes one message's worth of due steps.
    fn take(&mut self, now: Instant) -> TraceResponse {
        let mut message = TraceResponse {
            omitted: std::mem::take(&mut self.omitted),
            ..TraceResponse::default()
        };
        let before = self.bytes;
        while before - self.bytes < MESSAGE_BYTES
            && self.has_due(now)
            && let Some((_, (_, step))) = self.steps.pop_first()
        {
            self.bytes -= step.encoded_len();
            message.steps.push(step);
        }
        for (node, last_report) in &self.last_report {
            match last_report.is_some_and(|last_report| now - last_report < SILENCE_TIMEOUT) {
                true => message.nodes.push(node.clone()),
                false => message.silent.push(node.clone()),
            }
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: &str, times: impl IntoIterator<Item = u64>) -> TraceResponse {
        let step = |time_us| TraceStep {
            time_us,
            payload: "x".repeat(1000),
            ..TraceStep::default()
        };
        TraceResponse {
            steps: times.into_iter().map(step).collect(),
            nodes: vec![node.to_owned()],
            ..TraceResponse::default()
        }
    }

    #[test]
    fn contract_a5_steps_are_ordered_by_time_and_gaps_are_reported() {
        let (mut merger, start) = (TraceMerger::default(), Instant::now());
        merger.expect("n3");
        merger.add(start, report("n2", [3, 2]));
        assert!(!merger.has_due(start + REORDER_DELAY / 2));
        merger.add(start + REORDER_DELAY / 2, report("n1", [1]));
        let message = merger.take(start + REORDER_DELAY * 2);
        assert!(message.steps.iter().map(|step| step.time_us).eq(1..=3));
        assert_eq!(message.silent, ["n3"]);

        merger.add(start + SILENCE_TIMEOUT, report("n1", 0..10_000));
        let message = merger.take(start + SILENCE_TIMEOUT + REORDER_DELAY);
        assert!(message.steps.len() < 20 && message.omitted > 5000);
        assert_eq!(
            message.steps.len() + merger.steps.len() + message.omitted as usize,
            10_000
        );
        assert_eq!(message.silent, ["n2", "n3"]);
    }
}
