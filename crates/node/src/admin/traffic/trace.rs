//! What a trace sees on this node, in the words of the API.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use futures::stream::{BoxStream, poll_fn};
use futures::{StreamExt, TryFutureExt};
use prost::Message;
use switchyard_registry::{NodeInfo, Registry};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_stream::StreamMap;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::fan_out::{Others, PATIENCE};
use super::proto::traffic_client::TrafficClient;
use super::proto::{TraceRequest, TraceResponse, TraceStep};
use crate::telemetry::trace::{Address, Filter, Sighting, Trace};

/// Seconds that a trace lasts unless it says otherwise, and at most.
const USUAL: u32 = 60;
const LONGEST: u32 = 3600;
/// So often the caller hears that the trace lives, and nodes are called that do not report.
const PULSE: Duration = Duration::from_millis(500);
/// How long the caller may take to read the rest.
const LAST_READ: Duration = Duration::from_secs(5);

/// A node reports so often, also when it has seen nothing.
const TICK: Duration = Duration::from_millis(100);
/// A step waits so long for earlier ones, which other nodes report at moments of their own.
const DELAY: Duration = Duration::from_millis(250);
/// A node that has not reported for so long is not looking.
const SILENCE: Duration = Duration::from_secs(2);
/// Bytes of steps that are kept for a reader who is slow, and that one message has (contract G3).
const KEPT: usize = 4 * 1024 * 1024;
const MESSAGE: usize = 16 * 1024;

/// A trace on all nodes, for one caller of the API. The nodes are read whether the caller reads or not: their connections
/// serve other callers too.
pub(super) struct ClusterTrace {
    registry: Registry,
    request: TraceRequest,
    with_payload: bool,
    /// By the names of their nodes. This node's own come at each tick, and so keep the time.
    reports: StreamMap<String, Steps>,
    collator: Collator,
}

type Caller = mpsc::Sender<Result<TraceResponse, Status>>;

impl ClusterTrace {
    /// The steps of `own` with those of all other nodes, until the time is up or the stream is dropped.
    pub(super) fn start(
        registry: Registry,
        request: TraceRequest,
        with_payload: bool,
        own: Steps,
    ) -> Steps {
        let (caller, steps) = mpsc::channel(1);
        let mut collator = Collator::default();
        collator.expect(registry.name());
        registry
            .absent_members()
            .iter()
            .for_each(|node| collator.expect(node));
        let trace = Self {
            request: TraceRequest {
                node: registry.node_id().0,
                ..request
            },
            reports: StreamMap::from_iter([(registry.name().to_owned(), own)]),
            registry,
            with_payload,
            collator,
        };
        tokio::spawn(trace.run(caller));
        ReceiverStream::new(steps).boxed()
    }

    async fn run(mut self, caller: Caller) {
        let outcome = tokio::select! {
            outcome = self.follow(&caller) => outcome,
            () = caller.closed() => return,
        };
        self.reports.clear();
        if outcome.is_err() {
            self.collator = Collator::default();
        }
        let rest = async {
            if let Err(status) = outcome {
                return caller.send(Err(status)).await;
            }
            let end = Instant::now() + DELAY;
            loop {
                caller.send(Ok(self.collator.take(end))).await?;
                if !self.collator.has_due(end) {
                    return Ok(());
                }
            }
        };
        let _read = timeout(LAST_READ, rest).await;
    }

    async fn follow(&mut self, caller: &Caller) -> Result<(), Status> {
        let mut called = self.call_missing();
        while !self.collator.has_heard_all() && called.elapsed() < PATIENCE {
            self.hear().await?;
        }
        let seconds = match self.request.seconds {
            0 => USUAL,
            seconds => seconds.min(LONGEST),
        };
        // What happens in the last moment is reported a tick later.
        let end = Instant::now() + Duration::from_secs(seconds.into()) + TICK;
        let mut next_pulse = Instant::now();
        while let now = Instant::now()
            && now < end
        {
            if now - called >= PULSE {
                called = self.call_missing();
            }
            let has_news = now >= next_pulse || self.collator.has_due(now);
            tokio::select! {
                heard = self.hear() => heard?,
                Ok(room) = caller.reserve(), if has_news => {
                    room.send(Ok(self.collator.take(now)));
                    next_pulse = now + PULSE;
                }
            }
        }
        Ok(())
    }

    async fn hear(&mut self) -> Result<(), Status> {
        match self.reports.next().await {
            Some((_, Ok(report))) => self.collator.add(Instant::now(), report),
            Some((_, Err(status))) if status.code() == Code::Aborted => return Err(status),
            Some((node, Err(_))) => drop(self.reports.remove(&node)),
            None => return Err(Status::internal("this node's own trace has ended")),
        }
        Ok(())
    }

    /// Calls the nodes that have joined or come back, and gives the time.
    fn call_missing(&mut self) -> Instant {
        for node in Others::new(&self.registry, |node| {
            !self.reports.contains_key(&*node.name)
        })
        .nodes
        {
            self.collator.expect(&node.name);
            self.reports.insert(node.name.to_string(), self.call(&node));
        }
        Instant::now()
    }

    fn call(&self, node: &NodeInfo) -> Steps {
        let (channel, request, with_payload) = (
            self.registry.channel(node),
            self.request.clone(),
            self.with_payload,
        );
        let calling = async move {
            let mut client = TrafficClient::new(channel?);
            let answer = match with_payload {
                true => client.trace_payloads(request).await,
                false => client.trace(request).await,
            };
            answer.map(tonic::Response::into_inner)
        };
        calling.try_flatten_stream().boxed()
    }
}

pub(super) type Steps = BoxStream<'static, Result<TraceResponse, Status>>;

pub(super) fn filter(request: &TraceRequest) -> Result<Filter, Status> {
    let address = |key, text: &Option<String>| {
        let parsed = text.as_deref().map(str::parse::<Address>).transpose();
        parsed.map_err(|error| Status::invalid_argument(format!("{key} is not a JID: {error}")))
    };
    Ok(Filter {
        from: address("from", &request.from)?,
        to: address("to", &request.to)?,
        id: request.id.clone(),
        both: request.both,
    })
}

/// The reports of `trace` on the node of that name. The first comes at once.
pub(super) fn own_steps(trace: Trace, node: String) -> Steps {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let report = move |_| {
        let ended = || Status::aborted("too many traces: this one, the oldest, was stopped");
        let (seen, omitted) = trace.take().ok_or_else(ended)?;
        Ok(TraceResponse {
            steps: seen.into_iter().map(|it| step(it, &node)).collect(),
            omitted,
            nodes: vec![node.clone()],
            silent: Vec::new(),
        })
    };
    poll_fn(move |cx| ticks.poll_tick(cx).map(Some))
        .map(report)
        .boxed()
}

fn step(seen: Sighting, node: &str) -> TraceStep {
    let time = seen.time.duration_since(UNIX_EPOCH).unwrap_or_default();
    TraceStep {
        time_us: u64::try_from(time.as_micros()).unwrap_or(u64::MAX),
        node: node.to_owned(),
        step: seen.event.step.to_string(),
        detail: seen.event.detail,
        error: seen.event.error,
        stanza: seen.name,
        from: seen.from,
        to: seen.to,
        id: seen.id,
        r#type: seen.kind,
        bytes: seen.bytes as u64,
        payload: seen.payload,
    }
}

/// Puts the reports of all nodes together, by time. No I/O.
#[derive(Debug, Default)]
struct Collator {
    /// By time and by arrival, with when each may go on.
    steps: BTreeMap<(u64, u64), (Instant, TraceStep)>,
    arrived: u64,
    bytes: usize,
    omitted: u64,
    /// When each node has reported last.
    heard: BTreeMap<String, Option<Instant>>,
}

impl Collator {
    /// `node` should report from now on.
    fn expect(&mut self, node: &str) {
        self.heard.entry(node.to_owned()).or_default();
    }

    fn has_heard_all(&self) -> bool {
        self.heard.values().all(Option::is_some)
    }

    fn add(&mut self, now: Instant, report: TraceResponse) {
        self.heard
            .extend(report.nodes.into_iter().map(|node| (node, Some(now))));
        self.omitted += report.omitted;
        for step in report.steps {
            if self.bytes >= KEPT {
                self.omitted += 1;
                continue;
            }
            self.bytes += step.encoded_len();
            self.arrived += 1;
            self.steps
                .insert((step.time_us, self.arrived), (now + DELAY, step));
        }
    }

    fn has_due(&self, now: Instant) -> bool {
        self.steps
            .values()
            .next()
            .is_some_and(|(due, _)| *due <= now)
    }

    /// One message of what is due.
    fn take(&mut self, now: Instant) -> TraceResponse {
        let mut message = TraceResponse {
            omitted: std::mem::take(&mut self.omitted),
            ..TraceResponse::default()
        };
        let before = self.bytes;
        while before - self.bytes < MESSAGE
            && self.has_due(now)
            && let Some((_, (_, step))) = self.steps.pop_first()
        {
            self.bytes -= step.encoded_len();
            message.steps.push(step);
        }
        for (node, heard) in &self.heard {
            match heard.is_some_and(|heard| now - heard < SILENCE) {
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
    fn contract_a5_steps_come_by_time_and_what_is_missing_is_said() {
        let (mut collator, start) = (Collator::default(), Instant::now());
        collator.expect("n3");
        collator.add(start, report("n2", [3, 2]));
        assert!(!collator.has_due(start + DELAY / 2));
        collator.add(start + DELAY / 2, report("n1", [1]));
        let message = collator.take(start + DELAY * 2);
        assert!(message.steps.iter().map(|step| step.time_us).eq(1..=3));
        assert_eq!(message.silent, ["n3"]);

        collator.add(start + SILENCE, report("n1", 0..10_000));
        let message = collator.take(start + SILENCE + DELAY);
        assert!(message.steps.len() < 20 && message.omitted > 5000);
        assert_eq!(
            message.steps.len() + collator.steps.len() + message.omitted as usize,
            10_000
        );
        assert_eq!(message.silent, ["n2", "n3"]);
    }
}
