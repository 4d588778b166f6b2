//! What a session knows about a component that the connector runs.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

/// The node's permission to run the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::connector) enum Permit {
    Unlimited,
    /// Another copy may start at this time.
    Until(Instant),
}

#[derive(Debug, Default)]
pub(super) struct Command {
    pub(super) socket: Socket,
    pub(super) permit: Option<Permit>,
    pub(super) drain: Option<Duration>,
    /// The last bytes for a connection that the command has ended.
    pub(super) parting: Option<BytesMut>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Socket {
    #[default]
    Absent,
    Open,
    /// Input may still be unread.
    HungUp,
}
