//! What a trace sees on this node, in the words of the API.

use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use futures::stream::{BoxStream, poll_fn};
use tokio::time::{MissedTickBehavior, interval};
use tonic::Status;

use super::proto::{TraceRequest, TraceResponse, TraceStep};
use crate::telemetry::trace::{Address, Filter, Sighting, Trace};

/// A node reports so often, also when it has seen nothing.
pub(super) const TICK: Duration = Duration::from_millis(100);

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
