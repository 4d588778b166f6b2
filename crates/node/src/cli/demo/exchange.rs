//! The demo's two components, their connectors, and the tasks that send and receive messages.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use switchyard_listener::system::OwnedWriteHalf;
use switchyard_listener::{Connector, ConnectorConfig, NodeAddress, Secret, Stanza, StanzaKind};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::component::{StanzaReader, connect};
use super::flow::MessageFlow;
use super::nodes::{NodePlan, PASSWORD};

/// The domain of the first component.
pub(crate) const ALPHA: &str = "alpha.example";

/// The domain of the second component.
pub(crate) const BETA: &str = "beta.example";

/// Two components that send each other numbered messages.
#[derive(Debug)]
pub(crate) struct DemoTraffic {
    /// One flow per direction.
    pub(crate) flows: [Arc<MessageFlow>; 2],
    /// The tasks of both components. Dropping them closes the connections.
    _tasks: JoinSet<()>,
}

impl DemoTraffic {
    /// Connects the components, each through a connector, to the first and second node, and starts
    /// sending.
    pub(crate) async fn start(plan: &[NodePlan]) -> anyhow::Result<Self> {
        let flows = [MessageFlow::new(ALPHA, BETA), MessageFlow::new(BETA, ALPHA)].map(Arc::new);
        let [forward, reverse] = &flows;
        let mut tasks = JoinSet::new();
        let alpha = start_connector(plan, 0, &mut tasks)?;
        let beta = start_connector(plan, 1, &mut tasks)?;
        let (alpha_in, alpha_out) = connect(alpha, ALPHA, PASSWORD).await?;
        let (beta_in, beta_out) = connect(beta, BETA, PASSWORD).await?;
        tasks.spawn(receive(alpha_in, Arc::clone(reverse), Arc::clone(forward)));
        tasks.spawn(receive(beta_in, Arc::clone(forward), Arc::clone(reverse)));
        tasks.spawn(send(alpha_out, Arc::clone(forward)));
        tasks.spawn(send(beta_out, Arc::clone(reverse)));
        Ok(Self {
            flows,
            _tasks: tasks,
        })
    }

    /// The number of messages received in both directions.
    pub(crate) fn received(&self) -> u64 {
        self.flows.iter().map(|flow| flow.received()).sum()
    }

    /// Completes with the first fault of either flow.
    pub(crate) async fn failed(&self) -> String {
        let [forward, reverse] = &self.flows;
        tokio::select! {
            fault = forward.failed() => fault,
            fault = reverse.failed() => fault,
        }
    }

    /// Stops sending, and waits until every sent message has arrived or bounced.
    pub(crate) async fn drain(&self) {
        self.flows.iter().for_each(|flow| flow.stop());
        for flow in &self.flows {
            flow.drained().await;
        }
    }
}

/// Starts a connector that prefers the node at index `first`. Returns its address.
fn start_connector(
    plan: &[NodePlan],
    first: usize,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<SocketAddr> {
    let nodes = plan.iter().cycle().skip(first).take(plan.len());
    let nodes = nodes
        .map(|node| node.ports.components)
        .map(|address| NodeAddress::new(address.ip().to_string(), address.port()));
    let connector = Connector::bind(ConnectorConfig::new(
        (Ipv4Addr::LOCALHOST, 0).into(),
        nodes.collect(),
        Box::new(|| Ok(Secret::new(PASSWORD))),
    ))?;
    let address = connector.local_addr()?;
    tasks.spawn(connector.serve(CancellationToken::new()));
    Ok(address)
}

async fn send(mut stream: OwnedWriteHalf, flow: Arc<MessageFlow>) {
    while let Some(messages) = flow.next_messages().await {
        if let Err(error) = stream.write_all(messages.as_bytes()).await {
            return flow.fault(format!("cannot send: {error}"));
        }
    }
    // Dropping the stream here would close it while messages for this component are in flight.
    std::future::pending().await
}

/// Records arrivals on `flow`, and bounces on `sent`, the flow in the opposite direction.
async fn receive(mut incoming: StanzaReader, flow: Arc<MessageFlow>, sent: Arc<MessageFlow>) {
    let mut stanzas = Vec::new();
    let mut numbers = Vec::new();
    loop {
        let bytes = match incoming.stanzas(&mut stanzas).await {
            Ok(bytes) => bytes,
            Err(error) => return flow.fault(format!("{error:#}")),
        };
        numbers.clear();
        for stanza in &stanzas {
            // Other stanzas come from a component that has joined the demo.
            match (number(stanza, bytes, flow.from), &*stanza.type_in(bytes)) {
                (Some(number), "") => numbers.push(number),
                (Some(number), "error") => sent.bounced(number),
                _ if stanza.is_stream_error() => {
                    let error = String::from_utf8_lossy(stanza.span.of(bytes));
                    flow.fault(format!("{} was disconnected: {error}", flow.to));
                }
                _ => {}
            }
        }
        flow.arrived(&numbers);
    }
}

/// The number of a message from `from`.
fn number(stanza: &Stanza, bytes: &[u8], from: &str) -> Option<u64> {
    let from_is_right = stanza.from?.of(bytes) == from.as_bytes();
    let is_message = stanza.kind == StanzaKind::Message;
    let id = std::str::from_utf8(stanza.id?.of(bytes)).ok()?;
    id.parse().ok().filter(|_| from_is_right && is_message)
}
