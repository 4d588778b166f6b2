use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Observer, Stanza, StanzaBatch, StanzaFault, StreamCondition};
use tokio::time::Instant;

use super::departures::{Departure, Departures};
use crate::telemetry::metrics::{Count, DeliveryTimes};
use crate::telemetry::trace::{Event, Step, Tracer};

/// What a connection is for. The API names it as it is displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::AsRefStr)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Kind {
    Component,
    /// A stream from another server.
    S2sIn,
    /// A stream to another server.
    S2sOut,
    Uplink,
    /// To another node and from it.
    Link,
}

/// Knows who one connection is, and passes on what is seen of its stanzas.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) kind: Kind,
    pub(crate) name: Box<str>,
    /// The domain of ours that writes on it, if it is for one.
    pub(crate) own: Option<Domain>,
    pub(super) sinks: Arc<Sinks>,
}

/// Where all probes of a node pass it.
#[derive(Debug, Default)]
pub(super) struct Sinks {
    pub(super) tracer: Arc<Tracer>,
    pub(super) delivery_times: DeliveryTimes,
    pub(super) refused: Count,
    pub(super) departures: Mutex<Departures>,
}

impl Probe {
    fn event(&self, step: Step, way: &str) -> Event {
        Event::new(step, format!("{way} {} {}", self.kind, self.name))
    }
}

impl Observer for Probe {
    fn name(&self) -> &str {
        &self.name
    }

    fn received(&self, batch: StanzaBatch<'_>) {
        self.sinks
            .tracer
            .note_framed(batch.bytes, batch.stanzas, || {
                self.event(Step::Received, "from")
            });
    }

    fn invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        self.sinks.refused.add(1);
        let (tracer, stanza) = (&self.sinks.tracer, std::slice::from_ref(stanza));
        tracer.note_framed(buffer, stanza, || self.event(Step::Received, "from"));
        tracer.note_framed(buffer, stanza, || {
            Event::refused(fault.condition, &fault.text)
        });
    }

    fn fatal(&self, buffer: &[u8], head: &Stanza, condition: StreamCondition) {
        self.sinks
            .tracer
            .note_framed(buffer, std::slice::from_ref(head), || Event {
                error: condition.to_string(),
                ..self.event(Step::Dropped, "it ends the stream of")
            });
    }

    fn ended(&self, peer: SocketAddr, why: &str) {
        self.sinks.departures.lock().add(Departure {
            name: self.name.clone(),
            peer,
            at: Instant::now(),
            why: why.to_owned(),
        });
    }

    fn written(&self, runs: &mut dyn Iterator<Item = (&[u8], u32)>) {
        let tracer = &self.sinks.tracer;
        if tracer.is_on() {
            for (run, count) in runs {
                tracer.note(run, count, || self.event(Step::Delivered, "to"));
            }
        }
    }

    fn delivered(&self, stanzas: u64, after: Duration) {
        self.sinks.delivery_times.add(stanzas, after);
    }
}
