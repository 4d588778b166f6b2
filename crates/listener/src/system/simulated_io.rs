//! Adds to a simulated socket what Tokio adds to a real one.
//!
//! The functions are cold so that they stay out of the inlined code for real sockets.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::ReadBuf;
use tokio::task::coop;

use super::simulator::{SimulatedStream, Simulator};

/// Charges `poll` to the task's cooperative budget. Simulated time stands still while a task runs,
/// so nothing else makes a busy connection yield.
#[cold]
pub(super) fn budgeted<T>(
    cx: &mut Context<'_>,
    poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
) -> Poll<T> {
    let budget = ready!(coop::poll_proceed(cx));
    let output = ready!(poll(cx));
    budget.made_progress();
    Poll::Ready(output)
}

pub(super) async fn connect(
    simulator: &dyn Simulator,
    address: SocketAddr,
) -> io::Result<Arc<dyn SimulatedStream>> {
    let stream = simulator.connect(address);
    poll_fn(|cx| budgeted(cx, |cx| stream.poll_connected(cx))).await?;
    Ok(stream)
}

#[cold]
pub(super) fn poll_read(
    stream: &Arc<dyn SimulatedStream>,
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    budgeted(cx, |cx| stream.poll_read(cx, buffer))
}

#[cold]
pub(super) fn poll_write(
    stream: &Arc<dyn SimulatedStream>,
    cx: &mut Context<'_>,
    parts: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    budgeted(cx, |cx| stream.poll_write(cx, parts))
}

/// Closes the sending side. As in Tokio, this succeeds if the connection has ended.
#[cold]
pub(super) fn shutdown(stream: &Arc<dyn SimulatedStream>) -> io::Result<()> {
    match stream.shutdown(Shutdown::Write) {
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
        result => result,
    }
}
