//! Receives Unix signals.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustix::process::Signal;
use switchyard_listener::system::{Simulator, simulator};
use tokio::signal::unix::{self, SignalKind};

/// The arrivals of one signal.
#[derive(Debug)]
pub(crate) enum SignalReceiver {
    Real(unix::Signal),
    Simulated(Arc<dyn Simulator>, Signal),
}

impl SignalReceiver {
    /// Replaces the default action of `signal` for the life of the process. Needs a Tokio runtime.
    pub(crate) fn install(signal: Signal) -> io::Result<Self> {
        match simulator() {
            Some(simulator) => Ok(Self::Simulated(simulator, signal)),
            None => unix::signal(SignalKind::from_raw(signal.as_raw())).map(Self::Real),
        }
    }

    pub(crate) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Real(arrivals) => arrivals.poll_recv(cx).map(drop),
            Self::Simulated(simulator, signal) => simulator.poll_signal(signal.as_raw(), cx),
        }
    }

    pub(crate) async fn recv(&mut self) {
        poll_fn(|cx| self.poll_recv(cx)).await;
    }
}
