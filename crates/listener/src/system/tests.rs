use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::task::yield_now;

use super::{SimulatedStream, SocketOption, TcpInfo, TcpStream};

/// A socket that never blocks, and records its shutdowns.
#[derive(Debug, Default)]
struct AlwaysReady(Mutex<Vec<Shutdown>>);

impl SimulatedStream for AlwaysReady {
    fn poll_connected(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_read(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_peek(cx, buffer)
    }

    fn poll_peek(&self, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        buffer.put_slice(b" ");
        Poll::Ready(Ok(()))
    }

    fn poll_readable(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn poll_write(&self, _: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(parts[0].len()))
    }

    fn poll_writable(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.0.lock().push(how);
        Ok(())
    }

    fn local_addr(&self) -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local_addr())
    }

    fn unread(&self) -> usize {
        1
    }

    fn is_hung_up(&self) -> bool {
        false
    }

    fn info(&self) -> TcpInfo {
        TcpInfo::default()
    }

    fn set(&self, _: SocketOption) {}
}

#[tokio::test]
async fn a_simulated_socket_that_is_always_ready_makes_its_task_yield() {
    const LIMIT: usize = 1000;
    let stream = TcpStream::Simulated(Arc::new(AlwaysReady::default()));
    let (mut reading, mut writing) = stream.into_split();
    let reads = (0..LIMIT).map_while(|_| reading.read_u8().now_or_never());
    assert!((1..LIMIT).contains(&reads.count()));
    yield_now().await;
    let writes = (0..LIMIT).map_while(|_| writing.write_u8(0).now_or_never());
    assert!((1..LIMIT).contains(&writes.count()));
}

#[test]
fn a_simulated_write_half_closes_its_direction_unless_it_is_reunited() {
    let socket = Arc::new(AlwaysReady::default());
    let (reading, writing) = TcpStream::Simulated(socket.clone()).into_split();
    let (_reading, writing) = reading.reunite(writing).unwrap().into_split();
    assert_eq!(*socket.0.lock(), []);
    drop(writing);
    assert_eq!(*socket.0.lock(), [Shutdown::Write]);
}
