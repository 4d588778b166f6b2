use std::time::SystemTime;

use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{Span, Stanza, StanzaCondition, Tree, may_be_answered};

/// Characters of an attribute that are shown.
const MAX_ATTRIBUTE_CHARS: usize = 256;
/// Bytes of a stanza that are shown, and that are searched for the condition of an error.
const MAX_PAYLOAD_BYTES: usize = 16 * 1024;
const CONDITIONS: &str = "urn:ietf:params:xml:ns:xmpp-stanzas";

/// What a node does with a stanza. The API names it as it is displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Step {
    /// It was read from a connection.
    Received,
    /// Its destination cannot take it now.
    Waiting,
    /// The link to another node has taken it.
    Forwarded,
    /// It is in the outbox of its destination.
    Queued,
    /// A link or an outbox has given it back.
    Returned,
    /// It was written to its destination.
    Delivered,
    /// The router's own entity has taken it.
    Handled,
    /// It was answered with an error.
    Bounced,
    /// It was not delivered, and nobody is told (contract V5).
    Dropped,
}

/// A step of some stanzas.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) step: Step,
    /// From whom, to whom or why.
    pub(crate) detail: String,
    /// The name of a condition, or empty.
    pub(crate) error: String,
}

/// A step of one stanza, as a trace keeps it.
#[derive(Debug)]
pub(crate) struct TraceRecord {
    pub(crate) time: SystemTime,
    pub(crate) event: Event,
    pub(crate) name: String,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) id: String,
    pub(crate) kind: String,
    pub(crate) bytes: usize,
    pub(crate) payload: String,
}

impl Event {
    pub(crate) fn new(step: Step, detail: impl Into<String>) -> Self {
        Self {
            step,
            detail: detail.into(),
            error: String::new(),
        }
    }

    /// The stanzas are bounced, but for those that must not be answered: these are dropped.
    pub(crate) fn refused(condition: StanzaCondition, text: &str) -> Self {
        Self {
            error: condition.name().to_owned(),
            ..Self::new(Step::Bounced, text)
        }
    }
}

impl TraceRecord {
    pub(super) fn new(
        time: SystemTime,
        mut event: Event,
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
        if event.step == Step::Bounced && !may_be_answered(buffer, stanza) {
            event.step = Step::Dropped;
        }
        if kind == "error" && event.error.is_empty() {
            event.error = condition(front).unwrap_or_default();
        }
        Self {
            payload: match with_payload && event.step == Step::Received {
                true => String::from_utf8_lossy(front).into_owned(),
                false => String::new(),
            },
            time,
            event,
            name: text(Some(stanza.name)),
            from: text(stanza.from),
            to: text(stanza.to),
            id: text(stanza.id),
            kind,
            bytes: whole.len(),
        }
    }

    /// The bytes that it keeps, and those that were parsed for it.
    pub(super) fn cost(&self) -> usize {
        let parsed = if self.kind == "error" {
            self.bytes.min(MAX_PAYLOAD_BYTES)
        } else {
            0
        };
        let texts = [
            &self.name,
            &self.from,
            &self.to,
            &self.id,
            &self.kind,
            &self.payload,
            &self.event.detail,
        ];
        parsed + texts.map(String::len).iter().sum::<usize>()
    }
}

/// The condition of an error stanza. Its text is content, which not everybody may see.
fn condition(stanza: &[u8]) -> Option<String> {
    let stanza = Tree::read(stanza)?;
    let error = stanza.children.iter().rfind(|it| it.name() == "error")?;
    let is_condition = |it: &&Tree| it.namespace() == CONDITIONS && it.name() != "text";
    let name = error.children.iter().find(is_condition)?.name();
    Some(name.chars().take(MAX_ATTRIBUTE_CHARS).collect())
}
