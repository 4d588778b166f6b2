//! A child process that a connector supervises.

use std::io;
use std::process::ExitStatus;
use std::task::{Context, Poll};

use tokio::time::Instant;

/// A command that [`Connector::supervise`](crate::Connector::supervise) starts and stops, with all
/// its children.
pub trait Program {
    /// Starts the command, and returns its process id. The previous run is gone.
    ///
    /// # Errors
    ///
    /// When no process was started.
    fn start(&mut self) -> io::Result<u32>;

    /// Fails if [`Self::start`] is bound to. It is called while the command is not running.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    /// Asks the command to exit.
    fn terminate(&mut self);

    /// Kills the command. It is called again while the command is not gone.
    fn kill(&mut self);

    /// Fails if a process of the command is known to be out of reach of signals.
    fn check_signals(&self) -> io::Result<()> {
        Ok(())
    }

    /// Each run yields [`ProgramEvent::Exited`] and then [`ProgramEvent::Gone`].
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<ProgramEvent>;

    /// If the connector dies, or still has not killed the command at `kill_at`, something else must
    /// kill it and then pass `token` to
    /// [`ConnectorConfig::release`](crate::ConnectorConfig::release).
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
