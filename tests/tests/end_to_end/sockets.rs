//! Runs each test against loopback TCP and the simulated socket, to keep the simulation faithful.

use std::io::ErrorKind::{
    AddrInUse, BrokenPipe, ConnectionRefused, ConnectionReset, NotConnected, TimedOut,
};
use std::io::{self, ErrorKind, IoSlice};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use socket2::SockRef;
use switchyard_listener::system::{SocketOption, TcpInfo, TcpListener, TcpStream};
use switchyard_tests::simulation::{self, Machine};
use switchyard_tests::{PortBlock, TIMEOUT};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::dead_hosts::relay::drop_packets;

/// More than the buffers of a connection hold.
const FLOOD: usize = 64 << 20;
const USER_TIMEOUT: Duration = Duration::from_millis(500);

macro_rules! on_both_systems {
    ($($test:ident,)*) => {$(
        mod $test {
            #[tokio::test]
            async fn real() -> anyhow::Result<()> {
                super::bounded(super::$test()).await
            }

            #[test]
            fn simulated() -> anyhow::Result<()> {
                crate::simulated(|| super::simulation::block_on(super::bounded(super::$test())))
            }
        }
    )*};
}

on_both_systems! {
    a_port_has_one_listener_and_refuses_without_it,
    the_kernel_acknowledges_before_accept_and_counts_the_syn,
    peeking_leaves_the_input,
    full_buffers_close_the_window_until_the_peer_reads,
    a_blocked_writer_resumes_and_keeps_the_order,
    max_unsent_limits_a_write,
    a_half_closed_connection_carries_the_reply,
    a_closed_socket_still_delivers,
    closing_over_unread_input_resets_after_the_delivered_output,
    data_for_a_closed_socket_is_reset_and_not_acknowledged,
    reset_on_close_discards_unsent_output,
    a_reset_wakes_both_halves_and_is_reported_once,
    closing_a_listener_resets_its_queue,
    lost_output_is_retransmitted,
    the_user_timeout_ends_retransmission,
    the_user_timeout_ends_a_closed_window,
    keepalive_detects_a_dead_peer,
}

async fn a_port_has_one_listener_and_refuses_without_it() -> Result<()> {
    let ports = PortBlock::reserve()?;
    let address = ports.address(0);
    // A child that another test is starting may still hold the socket that reserved the port.
    while error(TcpStream::connect(address).await) != Some(ConnectionRefused) {}
    let _listener = TcpListener::bind(address).await?;
    assert_eq!(error(TcpListener::bind(address).await), Some(AddrInUse));
    TcpStream::connect(address).await?;
    Ok(())
}

async fn the_kernel_acknowledges_before_accept_and_counts_the_syn() -> Result<()> {
    let listener = listen().await?;
    let mut near = TcpStream::connect(listener.local_addr()?).await?;
    near.write_all(b"hello").await?;
    let info = sample(&near, |info| info.is_drained).await?;
    assert_eq!((info.acknowledged, info.written), (6, 5));
    assert!(!info.has_in_flight && !info.has_unsent && !info.awaits_ack && !info.is_closed);
    let (mut far, from) = listener.accept().await?;
    assert_eq!(
        (from, far.local_addr()?),
        (near.local_addr()?, near.peer_addr()?)
    );
    far.write_all(b"hi").await?;
    let info = sample(&far, |info| info.is_drained).await?;
    assert_eq!((info.acknowledged, info.written), (2, 2));
    Ok(())
}

async fn peeking_leaves_the_input() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    let parts = [IoSlice::new(b"ab"), IoSlice::new(b""), IoSlice::new(b"c")];
    assert_eq!(near.write_vectored(&parts).await?, 3);
    let mut start = [0; 2];
    assert_eq!(far.peek(&mut start).await?, 2);
    assert_eq!((&start, far.unread()), (b"ab", 3));
    assert_eq!((far.read_u8().await?, far.unread()), (b'a', 2));
    Ok(())
}

async fn full_buffers_close_the_window_until_the_peer_reads() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    let written = fill(&mut near).await?;
    assert!(written < FLOOD, "the write is not partial");
    sample(&near, |info| info.acknowledged == far.unread() as u64 + 1).await?;
    far.read_exact(&mut vec![0; written]).await?;
    let info = sample(&near, |info| info.is_drained && info.window != Some(0)).await?;
    assert_eq!(info.acknowledged, written as u64 + 1);
    Ok(())
}

async fn a_blocked_writer_resumes_and_keeps_the_order() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    let expected = Vec::from_iter(0..251).repeat(32 * 1024);
    let sent = expected.clone();
    let writer = tokio::spawn(async move { near.write_all(&sent).await });
    assert!(rest(&mut far).await? == expected);
    Ok(writer.await??)
}

async fn max_unsent_limits_a_write() -> Result<()> {
    let (mut near, _far) = pair().await?;
    near.set(SocketOption::MaxUnsent(128 * 1024))?;
    let written = fill(&mut near).await? as u64;
    let unsent = written + 1 - near.info()?.acknowledged;
    assert!(unsent <= 256 * 1024, "{unsent}");
    Ok(())
}

async fn a_half_closed_connection_carries_the_reply() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    near.write_all(b"ping").await?;
    assert!(!far.is_hung_up());
    near.shutdown().await?;
    assert_eq!(error(near.write(b"x").await), Some(BrokenPipe));
    // The SYN and the FIN count as one byte each.
    let info = sample(&near, |info| info.acknowledged == 6).await?;
    assert!(!info.is_drained && !info.is_closed && info.written == 4);
    assert!(far.is_hung_up() && !near.is_hung_up());
    assert_eq!(rest(&mut far).await?, b"ping");
    far.write_all(b"pong").await?;
    sample(&far, |info| info.is_drained).await?;
    far.shutdown().await?;
    assert_eq!(rest(&mut near).await?, b"pong");
    sample(&near, |info| info.is_closed).await?;
    sample(&far, |info| info.is_closed).await.map(drop)
}

async fn a_closed_socket_still_delivers() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    let written = fill(&mut near).await?;
    drop(near);
    assert_eq!(rest(&mut far).await?.len(), written);
    Ok(())
}

async fn closing_over_unread_input_resets_after_the_delivered_output() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    near.write_all(b"unread").await?;
    sample(&near, |info| info.is_drained).await?;
    far.write_u8(7).await?;
    sample(&far, |info| info.is_drained).await?;
    drop(far);
    let info = sample(&near, |info| info.is_closed).await?;
    assert!(info.acknowledged == 7 && !info.is_drained && near.is_hung_up());
    assert_eq!(error(near.peer_addr()), Some(NotConnected));
    assert_eq!(near.read_u8().await?, 7);
    assert_eq!(error(near.read_u8().await), Some(ConnectionReset));
    assert_eq!(rest(&mut near).await?, b"");
    assert_eq!(error(near.write(b"x").await), Some(BrokenPipe));
    Ok(())
}

async fn data_for_a_closed_socket_is_reset_and_not_acknowledged() -> Result<()> {
    let (mut near, far) = pair().await?;
    drop(far);
    assert_eq!(rest(&mut near).await?, b"");
    near.write_all(b"late").await?;
    let info = sample(&near, |info| info.is_closed).await?;
    assert_eq!(
        (info.acknowledged, info.written, info.has_in_flight),
        (1, 4, false)
    );
    assert_eq!(rest(&mut near).await?, b"");
    assert_eq!(error(near.write(b"x").await), Some(BrokenPipe));
    Ok(())
}

async fn reset_on_close_discards_unsent_output() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    let written = fill(&mut near).await?;
    near.set(SocketOption::ResetOnClose)?;
    drop(near);
    until(|| far.is_hung_up()).await;
    assert!(far.unread() < written);
    assert_eq!(error(rest(&mut far).await), Some(ConnectionReset));
    Ok(())
}

async fn a_reset_wakes_both_halves_and_is_reported_once() -> Result<()> {
    let (near, far) = pair().await?;
    let (mut input, mut output) = near.into_split();
    let reader = tokio::spawn(async move { error(input.read(&mut [0]).await) });
    let writer = tokio::spawn(async move { error(output.write_all(&vec![0; FLOOD]).await) });
    far.peek(&mut [0]).await?;
    drop(far);
    match (reader.await?, writer.await?) {
        (Some(ConnectionReset), Some(BrokenPipe)) | (None, Some(ConnectionReset)) => Ok(()),
        errors => anyhow::bail!("{errors:?}"),
    }
}

async fn closing_a_listener_resets_its_queue() -> Result<()> {
    let listener = listen().await?;
    let mut near = TcpStream::connect(listener.local_addr()?).await?;
    near.write_u8(1).await?;
    sample(&near, |info| info.is_drained).await?;
    drop(listener);
    assert_eq!(error(near.read_u8().await), Some(ConnectionReset));
    Ok(())
}

async fn lost_output_is_retransmitted() -> Result<()> {
    let (mut near, mut far) = pair().await?;
    set_loss(&far, true)?;
    near.write_all(b"again").await?;
    let info = sample(&near, |info| info.awaits_ack).await?;
    assert_eq!((info.acknowledged, info.written, far.unread()), (1, 5, 0));
    assert!(info.has_in_flight && !info.has_unsent);
    near.shutdown().await?;
    set_loss(&far, false)?;
    assert_eq!(rest(&mut far).await?, b"again");
    Ok(())
}

async fn the_user_timeout_ends_retransmission() -> Result<()> {
    let (mut near, far) = pair().await?;
    near.set(SocketOption::UserTimeout(USER_TIMEOUT))?;
    set_loss(&far, true)?;
    let start = Instant::now();
    near.write_u8(1).await?;
    assert_eq!(error(near.read_u8().await), Some(TimedOut));
    // The kernel's clock can lag by one tick.
    assert!(start.elapsed() + Duration::from_millis(10) >= USER_TIMEOUT);
    assert!(near.info()?.is_closed);
    Ok(())
}

async fn the_user_timeout_ends_a_closed_window() -> Result<()> {
    let (mut near, _far) = pair().await?;
    near.set(SocketOption::UserTimeout(USER_TIMEOUT))?;
    assert_eq!(error(near.write_all(&vec![0; FLOOD]).await), Some(TimedOut));
    Ok(())
}

async fn keepalive_detects_a_dead_peer() -> Result<()> {
    let (mut near, far) = pair().await?;
    near.set(SocketOption::UserTimeout(USER_TIMEOUT))?;
    near.set(SocketOption::Keepalive(Duration::from_secs(1)))?;
    set_loss(&far, true)?;
    assert_eq!(error(near.read_u8().await), Some(TimedOut));
    Ok(())
}

async fn bounded(test: impl Future<Output = Result<()>>) -> Result<()> {
    timeout(2 * TIMEOUT, test).await.context("the test hangs")?
}

async fn listen() -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0).into()).await
}

/// The dialling and the accepting end of a connection.
async fn pair() -> Result<(TcpStream, TcpStream)> {
    let listener = listen().await?;
    let near = TcpStream::connect(listener.local_addr()?).await?;
    let (far, _) = listener.accept().await?;
    // A fixed size makes the tests independent of how the kernel grows buffers.
    far.set(SocketOption::ReceiveBuffer(128 * 1024))?;
    Ok((near, far))
}

/// Writes until the peer's window is closed and output waits behind it. Returns the byte count.
async fn fill(socket: &mut TcpStream) -> Result<usize> {
    let is_blocked =
        |info: &TcpInfo| info.has_unsent && !info.has_in_flight && info.window.unwrap_or(0) == 0;
    let mut written = 0;
    loop {
        written += socket.write(&vec![0; FLOOD]).await?;
        if sample(socket, |info| info.is_drained || is_blocked(info))
            .await?
            .has_unsent
        {
            return Ok(written);
        }
    }
}

/// Starts or stops dropping the packets to `socket`.
fn set_loss(socket: &TcpStream, is_lost: bool) -> Result<()> {
    let machine = || Machine::current().id();
    match (socket, is_lost) {
        (TcpStream::Real(socket), true) => drop_packets(socket)?,
        (TcpStream::Real(socket), false) => SockRef::from(socket).detach_filter()?,
        (_, true) => simulation::network().cut(machine(), machine()),
        (_, false) => simulation::network().heal_all(),
    }
    Ok(())
}

/// The first sample that meets `condition`.
async fn sample(socket: &TcpStream, condition: impl Fn(&TcpInfo) -> bool) -> Result<TcpInfo> {
    let mut info = socket.info();
    let waiting = until(|| {
        info = socket.info();
        info.as_ref().is_ok_and(&condition)
    });
    timeout(TIMEOUT, waiting)
        .await
        .with_context(|| format!("{info:?}"))?;
    Ok(info?)
}

async fn until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(5)).await;
    }
}

async fn rest(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).await?;
    Ok(bytes)
}

fn error<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}
