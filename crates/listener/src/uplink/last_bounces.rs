//! Bounces the server's undelivered stanzas before the closing tag, if no other connection may be
//! there to carry the bounces (contract U13).
//!
//! What the server writes between the last read and its handling of that tag cannot bounce. The
//! server therefore gets time to work through the bounces first.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::host_router::{HostRouter, UplinkHandler};
use crate::outbox::Delivery;
use crate::timers::FLUSH_TIMEOUT;
use crate::wire::{Reader, WriteHalf, read_during};

/// How long the stanzas that are on their way get to arrive.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(150);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A server that keeps sending delays the close by at most so many round trips, and so long.
const MAX_ROUNDS: usize = 8;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the bounces that the server has not confirmed. Drops `socket` if a write fails.
pub(super) async fn write_last_bounces(
    reader: &mut Box<Reader<UplinkHandler<impl HostRouter>>>,
    socket: &mut Option<WriteHalf>,
) -> Vec<Delivery> {
    let (mut unconfirmed, ended) = (Vec::new(), CancellationToken::new());
    let probes = (reader.handler.probes.clone()).filter(|_| reader.handler.session.is_last_route());
    let (Some(writing), Some(probes)) = (socket.as_mut(), probes) else {
        return unconfirmed;
    };
    // A node that was frozen may find the end of the stream here, or get its lease back.
    read_during(reader, &ended, sleep(POLL_INTERVAL)).await;
    // The server's TCP may be holding stanzas back until it hears from this node.
    if !ended.is_cancelled() {
        let caught_up = probes.caught_up.notified();
        if !write(writing, probes.closing_probe().as_bytes()).await {
            *socket = None;
            return unconfirmed;
        }
        let waiting = ended.run_until_cancelled(timeout(SETTLE_TIMEOUT, caught_up));
        read_during(reader, &ended, waiting).await;
    }
    let began = Instant::now();
    while reader.handler.session.has_outstanding() && began.elapsed() < SETTLE_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    for round in 1..=MAX_ROUNDS {
        if ended.is_cancelled() || !reader.handler.session.is_last_route() {
            break;
        }
        let bounces = reader.handler.session.take_bounces();
        if bounces.is_empty() {
            break;
        }
        let mut bytes = Vec::from_iter(bounces.iter().map(|bounce| &bounce.bytes[..])).concat();
        bytes.extend_from_slice(probes.closing_probe().as_bytes());
        unconfirmed.extend(bounces);
        let caught_up = probes.caught_up.notified();
        if !write(writing, &bytes).await {
            *socket = None;
            break;
        }
        if round == MAX_ROUNDS || deadline <= Instant::now() {
            break;
        }
        let waiting = ended.run_until_cancelled(timeout_at(deadline, caught_up));
        if let Some(Ok(())) = read_during(reader, &ended, waiting).await {
            unconfirmed.clear();
        }
    }
    unconfirmed
}

/// False if the socket can no longer be used.
async fn write(socket: &mut WriteHalf, bytes: &[u8]) -> bool {
    let written = timeout(FLUSH_TIMEOUT, async {
        socket.write_all(bytes).await?;
        socket.flush().await
    });
    matches!(written.await, Ok(Ok(())))
}
