//! The steps of a stanza, and the record that a trace keeps of each.

use std::time::{SystemTime, UNIX_EPOCH};

use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{Span, Stanza, StanzaCondition, Tree, may_bounce};

use crate::telemetry::proto::TraceStep;

/// Longer attribute values are truncated.
const MAX_ATTRIBUTE_CHARS: usize = 256;
/// Only this much of a stanza is shown, or searched for an error condition.
const MAX_PAYLOAD_BYTES: usize = 16 * 1024;
const CONDITIONS: &str = "urn:ietf:params:xml:ns:xmpp-stanzas";

/// What a node does with a stanza. Its `Display` text appears in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum TraceAction {
    /// Read from a connection.
    Received,
    /// Put in a pending queue, because its destination cannot take it yet.
    Waiting,
    /// Accepted by a peer link.
    Forwarded,
    /// Put in the outbox of its destination.
    Queued,
    /// Returned by a link or an outbox.
    Returned,
    /// Written to its destination.
    Delivered,
    /// Handled by a served host.
    Handled,
    /// Returned to its sender as an error.
    Bounced,
    /// Discarded without a bounce (contract V5).
    Dropped,
}

/// A step that applies to one or more stanzas.
#[derive(Debug, Clone)]
pub(crate) struct TraceEvent {
    pub(crate) step: TraceAction,
    /// The source, the destination or the reason.
    pub(crate) detail: String,
    /// The name of the error condition, or empty.
    pub(crate) error: String,
}

impl TraceEvent {
    pub(crate) fn new(step: TraceAction, detail: impl Into<String>) -> Self {
        Self {
            step,
            detail: detail.into(),
            error: String::new(),
        }
    }

    /// A bounce. It is recorded as a drop for stanzas that must not be bounced.
    pub(crate) fn refused(condition: StanzaCondition, text: &str) -> Self {
        Self {
            error: condition.name().to_owned(),
            ..Self::new(TraceAction::Bounced, text)
        }
    }
}

impl TraceStep {
    /// Leaves `node` empty.
    pub(super) fn new(
        time: SystemTime,
        mut event: TraceEvent,
        buffer: &[u8],
        stanza: &Stanza,
        with_payload: bool,
    ) -> Self {
        let text = |span: Option<Span>| -> String {
            let value = unescape_attribute(span.map_or(&[][..], |span| span.of(buffer)));
            value.chars().take(MAX_ATTRIBUTE_CHARS).collect()
        };
        let (whole, kind) = (stanza.span.of(buffer), text(stanza.kind_attribute));
        let front = whole.get(..MAX_PAYLOAD_BYTES).unwrap_or(whole);
        if event.step == TraceAction::Bounced && !may_bounce(buffer, stanza) {
            event.step = TraceAction::Dropped;
        }
        if kind == "error" && event.error.is_empty() {
            event.error = condition(front).unwrap_or_default();
        }
        let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            payload: match with_payload && event.step == TraceAction::Received {
                true => String::from_utf8_lossy(front).into_owned(),
                false => String::new(),
            },
            time_us: u64::try_from(time.as_micros()).unwrap_or(u64::MAX),
            node: String::new(),
            step: event.step.to_string(),
            detail: event.detail,
            error: event.error,
            stanza: text(Some(stanza.name)),
            from: text(stanza.from),
            to: text(stanza.to),
            id: text(stanza.id),
            r#type: kind,
            bytes: whole.len() as u64,
        }
    }

    /// The record's cost against the limits: the bytes that it stores, plus those parsed to build
    /// it.
    pub(super) fn cost(&self) -> usize {
        let parsed = if self.r#type == "error" {
            (self.bytes as usize).min(MAX_PAYLOAD_BYTES)
        } else {
            0
        };
        let texts = [
            &self.stanza,
            &self.from,
            &self.to,
            &self.id,
            &self.r#type,
            &self.payload,
            &self.detail,
        ];
        parsed + texts.map(String::len).iter().sum::<usize>()
    }
}

/// Extracts the condition of an error stanza. The error text is omitted, because it is payload,
/// which not every caller may see.
fn condition(stanza: &[u8]) -> Option<String> {
    let stanza = Tree::read(stanza)?;
    let error = stanza.children.iter().rfind(|it| it.name() == "error")?;
    let is_condition = |it: &&Tree| it.namespace() == CONDITIONS && it.name() != "text";
    let name = error.children.iter().find(is_condition)?.name();
    Some(name.chars().take(MAX_ATTRIBUTE_CHARS).collect())
}
