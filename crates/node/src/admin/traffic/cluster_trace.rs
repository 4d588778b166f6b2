use std::time::Duration;

use futures::{StreamExt, TryFutureExt};
use switchyard_registry::{NodeInfo, Registry};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::StreamMap;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::collator::{Collator, DELAY};
use super::node_trace::{Steps, TICK};
use super::others::{Others, PATIENCE};
use super::proto::traffic_client::TrafficClient;
use super::proto::{TraceRequest, TraceResponse};

/// Seconds that a trace lasts unless it says otherwise, and at most.
const USUAL: u32 = 60;
const LONGEST: u32 = 3600;
/// So often the caller hears that the trace lives, and nodes are called that do not report.
const PULSE: Duration = Duration::from_millis(500);
/// How long the caller may take to read the rest.
const LAST_READ: Duration = Duration::from_secs(5);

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
