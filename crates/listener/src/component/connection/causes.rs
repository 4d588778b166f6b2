//! Says why an open stream ended, for the log and the node's events.

use std::time::SystemTime;

use crate::outbox::{CloseReason, Outbox};
use crate::port::PeerEventKind;
use crate::xmpp::{CloseFrame, StreamCondition};

/// Why the listener closes a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseCause {
    /// The component's secret or name is no longer valid.
    Revoked,
    /// The node or the listener stops.
    Stopping(CloseReason),
    /// The component must register again.
    Reconfigured,
    /// The component has stopped replying to pings, or its connector is frozen.
    Hung,
    /// A resumable client has sent `<end/>`. It still acknowledges what is flushed.
    Left,
    /// The listener did not initiate it: the reader ended, or the outbox was closed.
    Connection,
}

/// What is known about the end of a stream when it begins to close.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndFacts {
    pub(super) at: SystemTime,
    pub(super) cause: CloseCause,
    /// The input ended without a closing tag.
    pub(super) is_cut_off: bool,
    /// The component has closed its socket over unread input, which discards its unsent output.
    pub(super) is_reset: bool,
    pub(super) is_resumable: bool,
    pub(super) runs_command: bool,
}

impl EndFacts {
    /// The kind of the log line, and its reason. `lost` says how the connection broke, if it did.
    pub(super) fn explain(
        self,
        outbox: &Outbox,
        close_frame: &CloseFrame,
        lost: Option<String>,
        is_stuck: bool,
    ) -> (PeerEventKind, String) {
        let fault = close_frame
            .error
            .as_ref()
            .filter(|_| close_frame.is_fault());
        match (outbox.close_reason(), fault) {
            (Some(CloseReason::Disconnected), _) => {}
            _ if is_stuck => {
                let why = "it read nothing within write_timeout";
                return (PeerEventKind::Stuck, why.to_owned());
            }
            (_, Some(error)) if error.condition == StreamCondition::ConnectionTimeout => {
                return (PeerEventKind::Hung, lowercase_first(&error.text));
            }
            (_, Some(error)) => return (PeerEventKind::StreamFailed, error.to_string()),
            (_, None) => {}
        }
        let why = match (self.cause, outbox.explanation()) {
            (CloseCause::Revoked, _) => "a reload removed its name or its secret".to_owned(),
            (_, Some(explanation)) => explanation,
            _ => (self.closed_by_node(outbox))
                .or(lost)
                .unwrap_or_else(|| self.closed_by_client().to_owned()),
        };
        match self.is_reset {
            true => (PeerEventKind::Reset, why),
            false => (PeerEventKind::Disconnected, why),
        }
    }

    fn closed_by_node(self, outbox: &Outbox) -> Option<String> {
        if let Some(text) = outbox.reset_text() {
            return Some(lowercase_first(
                text.trim_end_matches(", please connect again"),
            ));
        }
        let why = match (outbox.close_reason(), self.cause) {
            (Some(CloseReason::Disconnected), _) => "disconnected by an operator",
            (Some(CloseReason::Replaced), _) => "replaced by a new connection",
            (_, CloseCause::Stopping(CloseReason::Reset)) => "a reload removed its listener",
            (_, CloseCause::Stopping(_)) => "its node is stopping",
            (_, CloseCause::Reconfigured) => "a reload changed its settings",
            _ => return None,
        };
        Some(why.to_owned())
    }

    const fn closed_by_client(self) -> &'static str {
        match self {
            Self {
                is_cut_off: true,
                is_resumable: true,
                ..
            } => {
                "its connector dropped the connection without closing the stream, as when it is killed"
            }
            Self {
                is_cut_off: true, ..
            } => "it dropped the connection without closing the stream, as when it is killed",
            Self {
                runs_command: true, ..
            } => "its connector gave up the role: see the connector's log",
            _ => "closed by the component",
        }
    }
}

fn lowercase_first(sentence: &str) -> String {
    let mut text = sentence.to_owned();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_lowercase();
    }
    text
}
