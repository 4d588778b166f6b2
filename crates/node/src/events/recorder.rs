//! Records the events that the table shows, and logs and counts takeovers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use switchyard_listener::system;
use switchyard_registry::{Delta, Registry, TableUpdate};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::contacts::Observer;
use super::event::EventKind;
use super::log::EventLog;
use super::proto::Event;
use super::table_events::{ReturnTracker, RoleTracker, TableEvents, Takeover};
use super::timeline::Scope;

/// How long a takeover waits for its cause before it is recorded without one.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// As many lines as a listener logs for connects.
const LINES: u32 = 50;
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// What a log entry has caused, and the connections that have returned with it.
type Findings = (Arc<Delta>, TableEvents, Vec<Event>);

/// Runs until the registry ends. Call it before the node joins.
pub(crate) fn follow_table(log: EventLog, registry: Registry) -> impl Future<Output = ()> {
    let (sender, findings) = mpsc::unbounded_channel();
    let (mut roles, mut returns) = (RoleTracker::default(), ReturnTracker::default());
    let observer = registry.observe_table(move |update| match update {
        TableUpdate::Whole(table) => roles = RoleTracker::new(&table),
        TableUpdate::Entry(delta) => {
            let now = system::now();
            let (found, returned) = (roles.apply(&delta, now), returns.apply(&delta, now));
            if found.events.len() + found.takeovers.len() + returned.len() > 0 {
                let _stopped = sender.send((delta, found, returned));
            }
        }
    });
    record_findings(log, registry, findings).map(|()| drop(observer))
}

async fn record_findings(
    log: EventLog,
    registry: Registry,
    mut findings: mpsc::UnboundedReceiver<Findings>,
) {
    let last_event_ms = log.recent(None, 1).pop().map(|event| event.time_ms);
    // Entries before this node's first incarnation are replayed, so their time is unknown.
    let mut incarnation = registry.incarnation();
    let Ok(Some(first)) = incarnation.wait_for(Option::is_some).await.map(|it| *it) else {
        return;
    };
    let lease = registry.view(|view| view.timings.lease);
    let observer = Observer {
        first,
        last_event_ms,
        lease,
    };
    let (mut takeovers, mut losses) = (PendingTakeovers::default(), LineLimit::default());
    loop {
        log.note_incarnation();
        let position = log.position();
        takeovers.explain(&log);
        let deadline = takeovers.waiting.front().map(|(_, until)| *until);
        let (delta, found, returned) = tokio::select! {
            Some(next) = findings.recv() => next,
            () = log.changed(position, Scope::All), if !takeovers.waiting.is_empty() => continue,
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => continue,
        };
        if delta.revision < first.0 {
            continue;
        }
        returned.into_iter().for_each(|event| _ = log.insert(event));
        for mut event in found.events {
            log.contacts().backdate(&mut event, &delta, &observer);
            record(&log, &event, &mut losses);
        }
        for takeover in found.takeovers {
            log.count_takeover(&takeover.event.domain);
            let until = Instant::now() + CAUSE_TIMEOUT;
            takeovers.waiting.push_back((takeover, until));
        }
    }
}

/// Logs only a connection whose own node has not reported its end. The registry logs nodes.
fn record(log: &EventLog, event: &Event, lines: &mut LineLimit) {
    let is_loss = !event.domain.is_empty() && !event.cause.is_empty();
    if log.insert(event.clone()) && is_loss && lines.admit(Instant::now()) {
        tracing::info!(
            event = "connection_lost",
            domain = %event.domain,
            node = %event.node,
            peer = %event.address,
            reason = event.cause,
            suppressed = lines.take_suppressed(),
            "Connection lost with its node"
        );
    }
}

/// Admits [`LINES`] in each interval.
#[derive(Default)]
struct LineLimit {
    /// The start of the present interval, and its lines.
    interval: Option<(Instant, u32)>,
    suppressed: u64,
}

impl LineLimit {
    fn admit(&mut self, now: Instant) -> bool {
        self.interval
            .take_if(|(start, _)| now >= *start + LINE_INTERVAL);
        let (_, lines) = self.interval.get_or_insert((now, 0));
        *lines = lines.saturating_add(1);
        self.suppressed += u64::from(*lines > LINES);
        *lines <= LINES
    }

    fn take_suppressed(&mut self) -> Option<u64> {
        Some(std::mem::take(&mut self.suppressed)).filter(|it| *it > 0)
    }
}

/// The takeovers whose cause has not reached this node.
#[derive(Default)]
struct PendingTakeovers {
    waiting: VecDeque<(Takeover, Instant)>,
    lines: LineLimit,
}

impl PendingTakeovers {
    fn explain(&mut self, log: &EventLog) {
        let explained = |it: &Takeover| {
            let cause = it.causes.iter().find_map(|id| log.cause_of(id))?;
            Some(EventKind::Takeover.with_cause(it.event.clone(), &cause))
        };
        let now = Instant::now();
        for (takeover, until) in std::mem::take(&mut self.waiting) {
            if let Some(event) = explained(&takeover) {
                self.record(log, event, now);
            } else if now < until {
                self.waiting.push_back((takeover, until));
            } else {
                self.record(log, takeover.event, now);
            }
        }
    }

    fn record(&mut self, log: &EventLog, event: Event, now: Instant) {
        if self.lines.admit(now) {
            tracing::info!(
                event = "takeover",
                domain = %event.domain,
                from = %event.previous_address,
                from_node = %event.previous_node,
                to = %event.address,
                to_node = %event.node,
                instance = %event.instance,
                reason = (!event.cause.is_empty()).then_some(&*event.cause),
                suppressed = self.lines.take_suppressed(),
                "Standby promoted"
            );
        }
        log.insert(event);
    }
}
