//! Pairs whose receiver never reads, which fill a node's outbox budget (contract D4).

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use socket2::SockRef;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::time::sleep;

use super::wire;

/// What each sender writes at least. More would only cost CPU.
const FLOOD: usize = 600_000;

/// The stanza size of each pair on a node. Those above 64 KiB have their own part of the budget.
pub(crate) fn sizes() -> impl Iterator<Item = usize> {
    [900_000; 4].into_iter().chain([60_000; 8])
}

/// Runs one pair, and another when the node has ended it.
pub(crate) async fn stall(listener: SocketAddr, size: usize, mut rng: Rng) {
    loop {
        // All at once would be a stampede.
        sleep(Duration::from_millis(rng.u64(..4000))).await;
        let _ended = flood(listener, size, rng.u32(..)).await;
    }
}

async fn flood(listener: SocketAddr, size: usize, pair: u32) -> Result<()> {
    let [from, to] = ["flooding", "stalled"].map(|it| format!("{it}{pair}.example"));
    // The kernel must not absorb the flood. It sizes the node's send buffer by the segment size.
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(4096)?;
    SockRef::from(&socket).set_tcp_mss(1000)?;
    let _receiver = wire::open(socket.connect(listener).await?, &to).await?;
    let (mut reader, mut writer) = wire::connect(wire::new_source(), listener, &from).await?;
    SockRef::from(writer.as_ref()).set_linger(Some(Duration::ZERO))?;
    let body = "x".repeat(size);
    let stanza = format!("<message from='{from}' to='{to}'><body>{body}</body></message>");
    // At full speed, the floods would starve the heartbeats of a debug build.
    for chunk in stanza.repeat(FLOOD.div_ceil(size)).as_bytes().chunks(8192) {
        writer.write_all(chunk).await?;
        sleep(Duration::from_millis(100)).await;
    }
    while reader.read_batch().await?.is_some() {}
    Ok(())
}
