//! Classifies the end of an instance's connection.
//!
//! Nodes and connectors send a cause only as text.

use crate::events::EventKind;
use crate::events::proto::Event;

/// How the causes of crashes start.
const CRASHES: [&str; 8] = [
    "its command ",
    "its connector died",
    "its connector dropped",
    "its connector gave up",
    "its host stopped",
    "it dropped",
    "it sent invalid input",
    "connection lost",
];
/// The causes with which a component or its next copy ends a stream in order.
const CLOSES: [&str; 2] = ["closed by the component", "replaced by a new connection"];

/// Why an instance's connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndKind {
    /// The component or its connector died, hung or broke the stream.
    Crash,
    /// The component closed its stream, or was replaced.
    Close,
    /// An operator, a node or the server ended it.
    External,
}

impl Event {
    /// `None` unless the event is the end of an instance's connection.
    pub(super) fn end_kind(&self) -> Option<EndKind> {
        let is_among = |causes: &[&str]| causes.iter().any(|start| self.cause.starts_with(start));
        self.is_ending().then(|| {
            if self.is(EventKind::Hung) || is_among(&CRASHES) {
                EndKind::Crash
            } else if is_among(&CLOSES) {
                EndKind::Close
            } else {
                EndKind::External
            }
        })
    }
}
