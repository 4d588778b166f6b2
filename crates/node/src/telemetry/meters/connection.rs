//! The telemetry of one connection: its sampled statistics, and the observer that feeds traces.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use switchyard_listener::{
    Backlog, BlockReason, Counts, Domain, Meter, Observer, Outbox, Stanza, StanzaBatch,
    StanzaFault, StreamCondition, jid, may_bounce,
};
use tokio::time::Instant;

use super::recent_bounces::{BounceReason, RecentBounces};
use super::trend::{MeterSample, Rates, Trend};
use crate::events::{EventKind, EventLog, EventSource, printable};
use crate::telemetry::metrics::{Count, DeliveryTimes};
use crate::telemetry::trace::{TraceAction, TraceEvent, Tracer};

const MAX_DEPARTURES: usize = 256;
const MAX_REASON_CHARS: usize = 256;

/// An outbox or a peer link whose traffic can be sampled.
pub(crate) trait Measurable: Send + Sync + 'static {
    fn meter(&self) -> &Arc<Meter>;

    /// The data waiting to be written, or `None` once the connection has ended permanently.
    fn backlog(&self) -> Option<Backlog>;

    /// The inbound stanzas per second that count as a flood.
    fn flood_rate(&self) -> Option<u64> {
        None
    }
}

impl Measurable for Outbox {
    fn meter(&self) -> &Arc<Meter> {
        self.meter()
    }

    fn backlog(&self) -> Option<Backlog> {
        self.close_reason().is_none().then(|| self.backlog())
    }

    fn flood_rate(&self) -> Option<u64> {
        self.flood_rate()
    }
}

/// A connection that is being sampled.
#[derive(Debug)]
pub(super) struct MeteredConnection {
    pub(super) observer: Arc<ConnectionObserver>,
    connection: Weak<dyn Measurable>,
    /// Outlives the connection, so that its last stanzas count towards the node's totals.
    meter: Arc<Meter>,
    pub(super) trend: Trend,
}

/// The current statistics of a connection.
#[derive(Debug)]
pub(crate) struct ConnectionStats {
    pub(crate) observer: Arc<ConnectionObserver>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) rates: Rates,
    pub(crate) backlog: Backlog,
    pub(crate) slow_since: Option<Instant>,
    /// Bytes written per second since `slow_since`.
    pub(crate) slow_rate: Option<u64>,
    pub(crate) floods_since: Option<Instant>,
}

impl MeteredConnection {
    pub(super) fn new(
        observer: Arc<ConnectionObserver>,
        connection: &Arc<impl Measurable>,
    ) -> Self {
        let weak = Arc::downgrade(connection);
        Self {
            observer,
            meter: Arc::clone(connection.meter()),
            connection: weak,
            trend: Trend::new(Instant::now()),
        }
    }

    /// Takes a sample. Returns the backlog, or `None` if the connection has ended.
    pub(super) fn sample(&mut self, now: Instant) -> Option<Backlog> {
        let connection = self.connection.upgrade();
        let backlog = connection.as_ref().and_then(|it| it.backlog());
        // A connection that is still being established is not slow.
        let waits = backlog.filter(|it| it.bytes > 0 && self.meter.endpoint().is_some());
        let sample = MeterSample {
            counts: self.meter.counts(),
            waiting: waits.map_or(0, |it| it.bytes),
            is_shaped: self.meter.block_reason() == Some(BlockReason::Shaper),
            flood_rate: connection.and_then(|it| it.flood_rate()),
        };
        self.trend.push(now, sample);
        backlog
    }

    /// The counts at the last sample.
    pub(super) const fn counts(&self) -> Counts {
        self.trend.window.last()
    }

    /// Returns `None` if the connection has ended.
    pub(super) fn stats(&self) -> Option<ConnectionStats> {
        Some(ConnectionStats {
            backlog: self.connection.upgrade()?.backlog()?,
            observer: Arc::clone(&self.observer),
            meter: Arc::clone(&self.meter),
            rates: self.trend.window.rates(),
            slow_since: self.trend.slow.since(),
            slow_rate: self.trend.slow_rate(),
            floods_since: self.trend.floods.since(),
        })
    }
}

/// The kind of a connection. Its `Display` text appears in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum ConnectionKind {
    Component,
    /// An inbound stream from a remote server.
    S2sIn,
    /// An outbound stream to a remote server.
    S2sOut,
    Uplink,
    /// Both directions of a peer link.
    Link,
}

/// Identifies one connection, and forwards its events to traces and metrics.
#[derive(Debug)]
pub(crate) struct ConnectionObserver {
    pub(crate) kind: ConnectionKind,
    pub(crate) name: Box<str>,
    /// The local domain that sends on this connection, if there is exactly one.
    pub(crate) own: Option<Domain>,
    /// Present for a component.
    pub(super) source: Option<Box<EventSource>>,
    pub(super) sinks: Arc<ObserverSinks>,
}

/// The destinations that all observers of a node share.
#[derive(Debug, Default)]
pub(super) struct ObserverSinks {
    pub(super) tracer: Arc<Tracer>,
    pub(super) delivery_times: DeliveryTimes,
    pub(super) refused: Count,
    pub(super) departures: Mutex<RecentDepartures>,
    pub(super) recent_bounces: Mutex<RecentBounces>,
    pub(super) events: EventLog,
}

impl ConnectionObserver {
    fn event(&self, step: TraceAction, preposition: &str) -> TraceEvent {
        TraceEvent::new(step, format!("{preposition} {} {}", self.kind, self.name))
    }
}

impl Observer for ConnectionObserver {
    fn name(&self) -> &str {
        &self.name
    }

    fn received(&self, batch: StanzaBatch<'_>) {
        self.sinks
            .tracer
            .record_framed(batch.bytes, batch.stanzas, || {
                self.event(TraceAction::Received, "from")
            });
    }

    fn invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        self.sinks.refused.add(1);
        let reason = BounceReason {
            label: "invalid",
            condition: fault.condition,
            text: &fault.text,
            is_dropped: !may_bounce(buffer, stanza),
        };
        // Its `from` may be the fault, so the connection names the sender.
        let own = self.own.as_ref().map_or(&*self.name, Domain::as_str);
        let is_local = self.own.is_some() || self.kind == ConnectionKind::Component;
        let (bounce, to) = (reason.of(buffer, stanza), stanza.recipient_in(buffer));
        let (to, mut recent) = (jid::prepared_domain(to), self.sinks.recent_bounces.lock());
        recent.add(own, is_local, &bounce);
        to.iter()
            .for_each(|it| recent.add(it.as_str(), false, &bounce));
        drop(recent);
        let (tracer, stanza) = (&self.sinks.tracer, std::slice::from_ref(stanza));
        tracer.record_framed(buffer, stanza, || self.event(TraceAction::Received, "from"));
        tracer.record_framed(buffer, stanza, || {
            TraceEvent::refused(fault.condition, &fault.text)
        });
    }

    fn fatal(&self, buffer: &[u8], head: &Stanza, condition: StreamCondition) {
        self.sinks
            .tracer
            .record_framed(buffer, std::slice::from_ref(head), || TraceEvent {
                error: condition.to_string(),
                ..self.event(TraceAction::Dropped, "it ends the stream of")
            });
    }

    fn closed(&self, peer: SocketAddr, why: &str, is_hung: bool, at: SystemTime) {
        self.sinks.departures.lock().add(Departure {
            name: self.name.clone(),
            peer,
            at: Instant::now(),
            why: printable(why, MAX_REASON_CHARS),
        });
        let kind = match is_hung {
            true => EventKind::Hung,
            false => EventKind::Disconnected,
        };
        if let Some(source) = &self.source {
            self.sinks.events.record(kind, source, why, at);
        }
    }

    fn written(&self, runs: &mut dyn Iterator<Item = (&[u8], u32)>) {
        let tracer = &self.sinks.tracer;
        if tracer.is_on() {
            for (run, count) in runs {
                tracer.record(run, count, || self.event(TraceAction::Delivered, "to"));
            }
        }
    }

    fn delivered(&self, stanzas: u64, after: Duration) {
        self.sinks.delivery_times.add(stanzas, after);
    }
}

/// The components that most recently disconnected from this node. A hung component is often gone
/// before an operator looks for it.
#[derive(Debug, Default)]
pub(super) struct RecentDepartures(VecDeque<Departure>);

/// When and why a component's last connection ended.
#[derive(Debug, Clone)]
pub(crate) struct Departure {
    pub(crate) name: Box<str>,
    pub(crate) peer: SocketAddr,
    pub(crate) at: Instant,
    pub(crate) why: String,
}

impl RecentDepartures {
    fn add(&mut self, departure: Departure) {
        self.0.retain(|earlier| earlier.name != departure.name);
        self.0.push_front(departure);
        self.0.truncate(MAX_DEPARTURES);
    }

    pub(super) fn list(&self) -> Vec<Departure> {
        self.0.iter().cloned().collect()
    }
}
