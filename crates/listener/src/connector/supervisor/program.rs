//! The processes of a supervised command.

use std::io;
use std::process::ExitStatus;
use std::task::{Context, Poll};

use tokio::time::Instant;

/// A command that [`Connector::supervise`](crate::Connector::supervise) starts and stops, with all its children.
pub trait Program {
    /// Starts it, and returns its process id. The previous run is gone.
    ///
    /// # Errors
    ///
    /// When no process was started.
    fn start(&mut self) -> io::Result<u32>;

    /// Asks it to exit.
    fn terminate(&mut self);

    /// Ends it.
    fn kill(&mut self);

    /// Each run yields [`ProgramEvent::Exited`] and then [`ProgramEvent::Gone`].
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<ProgramEvent>;

    /// If the connector dies, or still has not killed the command at `kill_at`, something else must kill it and then
    /// pass `token` to [`ConnectorConfig::release`](crate::ConnectorConfig::release).
    fn guard(&mut self, token: Option<&str>, kill_at: Option<Instant>);
}

/// What has happened to a [`Program`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramEvent {
    /// Its first process has ended.
    Exited(ExitStatus),
    /// None of its processes is left.
    Gone,
}
