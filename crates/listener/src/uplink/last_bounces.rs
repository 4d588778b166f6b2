//! Bounces the server's undelivered stanzas before the closing tag, if no other connection may be
//! there to carry the bounces (contract U13).
//!
//! What the server writes between the last read and its handling of that tag cannot bounce. The
//! server therefore gets time to work through the bounces first.

use std::time::Duration;

use memchr::memmem;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::host_router::{HostRouter, UplinkHandler};
use crate::outbox::Delivery;
use crate::timers::FLUSH_TIMEOUT;
use crate::wire::{Reader, WriteHalf, read_during};
use crate::xmpp::{Stanza, StanzaKind};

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

/// Removes the bounces that the next connection repeats from what the server has left `unacknowledged`.
pub(super) fn take_unacknowledged_bounces(unacknowledged: &mut Vec<Delivery>) -> Vec<Delivery> {
    let mut repeated = Vec::new();
    unacknowledged.retain_mut(|delivery| {
        if let Some(bounces) = take_repeatable_bounces(delivery) {
            repeated.push(bounces);
            return delivery.count > 0;
        }
        true
    });
    repeated
}

/// Removes the bounces that do less harm if they arrive twice than if they are lost.
pub fn take_repeatable_bounces(delivery: &mut Delivery) -> Option<Delivery> {
    delivery
        .is_reply()
        .then(|| delivery.take_where(may_repeat))?
}

/// Whether `stanza` only reports that another has not arrived. Stanzas that were taken over from a link
/// look like replies too, and a client would take a late presence error for the refusal of a newer join.
fn may_repeat(bytes: &[u8], stanza: &Stanza) -> bool {
    stanza.kind != StanzaKind::Presence
        && stanza.type_in(bytes) == "error"
        && memmem::find(stanza.span.of(bytes), b"<remote-server-timeout ").is_some()
}

/// False if the socket can no longer be used.
async fn write(socket: &mut WriteHalf, bytes: &[u8]) -> bool {
    let written = timeout(FLUSH_TIMEOUT, async {
        socket.write_all(bytes).await?;
        socket.flush().await
    });
    matches!(written.await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u13_only_the_bounces_of_undelivered_messages_and_requests_are_repeated() {
        for (name, kind, condition, expected) in [
            ("message", "error", "remote-server-timeout", true),
            ("iq", "error", "remote-server-timeout", true),
            ("presence", "error", "remote-server-timeout", false),
            ("message", "chat", "remote-server-timeout", false),
            ("iq", "error", "item-not-found", false),
        ] {
            let xml = format!(
                "<{name} from='a.test' to='b.test' type='{kind}'><error type='wait'>\
                 <{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></{name}>"
            );
            let repeated = Delivery::reply(xml.clone().into(), 1).take_where(may_repeat);
            assert_eq!(repeated.is_some(), expected, "{xml}");
        }
    }
}
