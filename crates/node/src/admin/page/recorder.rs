use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use parking_lot::Mutex;
use switchyard_registry::{Caller, LONGEST_QUESTION, NodeId, Registry};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tonic::{Request, Response, Status};

use super::history::{History, STEP};
use super::proto::history_client::HistoryClient;
use super::proto::history_server::{self, HistoryServer};
use super::proto::{ReadRequest, ReadResponse, Sample, Totals};
use crate::admin::traffic::{Others, TrafficService};

/// Keeps the last hour of the whole cluster on this node, so that it is there when another node has died.
#[derive(Clone)]
pub(crate) struct Recorder {
    registry: Registry,
    traffic: TrafficService,
    history: Arc<Mutex<History>>,
}

impl Recorder {
    /// It records nothing until [`Self::run`].
    pub(crate) fn new(registry: Registry, traffic: TrafficService) -> Self {
        Self {
            registry,
            traffic,
            history: Arc::default(),
        }
    }

    /// Answers the recorders of other nodes.
    pub(crate) fn service(&self) -> HistoryServer<Self> {
        HistoryServer::new(self.clone()).max_decoding_message_size(LONGEST_QUESTION)
    }

    /// The last hour, the oldest first.
    pub(super) fn samples(&self) -> Vec<Sample> {
        self.history.lock().samples(Instant::now())
    }

    /// Takes over what the others remember, and then a sample at each step.
    pub(crate) async fn run(self) -> Infallible {
        // Before it has joined, the node may not know the others. One that cannot join has a history too.
        let _ = timeout(STEP, self.registry.incarnation().wait_for(Option::is_some)).await;
        let mut steps = interval(STEP);
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_new = true;
        loop {
            steps.tick().await;
            is_new &= !self.sample(is_new).await;
        }
    }

    /// Says whether any other node has answered.
    async fn sample(&self, inherit: bool) -> bool {
        let request = ReadRequest {
            node: self.registry.node_id().0,
            samples: inherit,
        };
        let ask = |channel| async move { HistoryClient::new(channel).read(request).await };
        let heard = Others::all(&self.registry).ask(ask).await;
        let is_heard = !heard.answers.is_empty();
        let mut nodes = BTreeMap::from([(self.registry.name().to_owned(), Some(self.totals()))]);
        nodes.extend(heard.silent.into_iter().map(|node| (node, None)));
        let (mut history, now) = (self.history.lock(), Instant::now());
        for answer in heard.answers {
            history.inherit(now, answer.samples);
            nodes.insert(answer.node, answer.totals);
        }
        history.record(now, &nodes);
        is_heard
    }

    fn totals(&self) -> Totals {
        let own = self.traffic.own_traffic();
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
impl history_server::History for Recorder {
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
