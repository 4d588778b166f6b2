use crate::xmpp::{StreamCondition, StreamError};

/// Why an outbox was closed, which ends its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// An operator requested the disconnect.
    Disconnected,
    /// The connection ended by itself: the component left, broke the stream or was lost.
    Ended,
    /// Another connection took the name over (contract S8, `kick_old`).
    Replaced,
    /// The secret, certificate or listener that the connection relied on is gone (contract A4).
    Reset,
    /// The node is shutting down (contract S12).
    SystemShutdown,
}

impl CloseReason {
    /// The stream error to send before `</stream:stream>`, if any.
    pub(crate) fn stream_error(self) -> Option<StreamError> {
        let (condition, text) = match self {
            Self::Disconnected => (
                StreamCondition::PolicyViolation,
                "Disconnected by an operator",
            ),
            Self::Ended => return None,
            Self::Replaced => (StreamCondition::Conflict, "Replaced by new connection"),
            Self::Reset => (
                StreamCondition::Reset,
                "The configuration of this listener has changed, please connect again",
            ),
            Self::SystemShutdown => (
                StreamCondition::SystemShutdown,
                "This node is shutting down, please connect again",
            ),
        };
        Some(StreamError::new(condition, text))
    }
}
