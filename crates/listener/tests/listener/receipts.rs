//! When the node that sent a delivery learns that it arrived (contract D1).

#![cfg_attr(
    not(target_os = "linux"),
    allow(unused, reason = "the tests need TCP_INFO")
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use switchyard_listener::{Delivery, DeliveryPart, Outbox, Progress, Receipt, ReceiptSink};

use crate::client::{message, number};
use crate::fixture::{Fixture, until};

/// A node that sends one delivery.
pub(crate) struct RemoteNode {
    total: usize,
    confirmed: AtomicUsize,
}

impl RemoteNode {
    /// Queues `count` numbered messages for `to`.
    pub(crate) fn send(fixture: &Fixture, to: &str, count: usize) -> Arc<Self> {
        let node = Arc::new(Self {
            total: count,
            confirmed: AtomicUsize::new(0),
        });
        let stanzas: String = (0..count).map(|n| message("far.example", to, n)).collect();
        let mut delivery = Delivery::reply(stanzas.into(), count as u32);
        delivery.receipt = Some(Receipt::new(Arc::clone(&node) as _, 0));
        let outbox = fixture.switch.outbox(to).unwrap();
        outbox.push_from_peer(delivery).unwrap();
        node
    }

    pub(crate) fn confirmed(&self) -> usize {
        self.confirmed.load(Ordering::Relaxed)
    }
}

impl ReceiptSink for RemoteNode {
    fn may_write(&self) -> bool {
        true
    }

    fn written(&self, _: u64) {
        self.confirmed.store(self.total, Ordering::Relaxed);
    }

    fn partly_written(&self, _: u64, progress: Progress) {
        self.confirmed
            .store(progress.stanzas as usize, Ordering::Relaxed);
    }

    fn denied(&self, _: u64, _: &[DeliveryPart]) {}

    fn lost(&self, _: u64) -> bool {
        true
    }
}

/// More than the socket buffers hold.
const COUNT: usize = 20_000;

/// How many messages for `slow.example` fit into `bytes`.
fn stanzas_in(bytes: usize) -> usize {
    let lengths = (0..COUNT).map(|n| message("far.example", "slow.example", n).len());
    let fitting = lengths.scan(bytes, |left, length| {
        *left = left.checked_sub(length)?;
        Some(())
    });
    fitting.count()
}

/// Returns the written bytes once they no longer grow.
async fn until_stalled(outbox: &Outbox) -> usize {
    for _ in 0..200 {
        let written = outbox.meter().bytes_out();
        tokio::time::sleep(Duration::from_millis(300)).await;
        if written > 0 && written == outbox.meter().bytes_out() {
            return written as usize;
        }
    }
    panic!("the writer does not stall");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn contract_d1_exactly_the_stanzas_that_reached_the_receivers_host_are_confirmed() {
    let fixture = Fixture::start().await;
    let mut slow = fixture.connect("slow.example").await;
    let outbox = fixture.switch.outbox("slow.example").unwrap();
    let node = RemoteNode::send(&fixture, "slow.example", COUNT);
    until_stalled(&outbox).await;
    until("the confirmation", || {
        let confirmed = node.confirmed();
        let arrived = stanzas_in(slow.pending_bytes());
        assert!(
            confirmed <= arrived,
            "{confirmed} confirmed, {arrived} arrived"
        );
        // The kernel of a crashed node would send any more, although the sending node bounces it.
        confirmed == arrived && outbox.meter().bytes_out() == slow.pending_bytes() as u64 + 1
    })
    .await;
    assert!((1..COUNT).contains(&node.confirmed()));
    assert!(!outbox.is_silent());

    for expected in 0..COUNT {
        assert_eq!(number(&slow.element().await), expected);
    }
    until("the last confirmation", || node.confirmed() == COUNT).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn contract_d1_a_silent_host_confirms_nothing_until_it_is_back() {
    let fixture = Fixture::start().await;
    let client = fixture.connect("a.example").await;
    let outbox = fixture.switch.outbox("a.example").unwrap();
    client.set_silent(true);
    let node = RemoteNode::send(&fixture, "a.example", 3);
    until("the silence", || outbox.is_silent()).await;
    assert_eq!((outbox.meter().stanzas_out(), node.confirmed()), (3, 0));
    client.set_silent(false);
    until("the recovery", || {
        !outbox.is_silent() && node.confirmed() == 3
    })
    .await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn contract_d1_with_tls_a_stalled_receiver_leaves_no_written_stanza_unconfirmed() {
    use switchyard_listener::tls::TlsMode;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use crate::client::{SECRET, handshake, header};
    use crate::fixture::bounded;
    use crate::pki::{Ca, listener_tls};

    let ca = Ca::new("ours");
    let tls = listener_tls(TlsMode::Tls, ca.server());
    let fixture = Fixture::configured(|config| config.tls = tls).await;
    let connecting = crate::tls_client::connect(fixture.address, ca.client(None));
    let mut session = connecting.await.unwrap();
    session
        .write_all(header("slow.example").as_bytes())
        .await
        .unwrap();
    let mut input = Vec::new();
    while !input.ends_with(b"'>") {
        input.push(session.read_u8().await.unwrap());
    }
    let input = String::from_utf8(input).unwrap();
    let id = input.rsplit('\'').nth(1).unwrap();
    session
        .write_all(handshake(id, SECRET).as_bytes())
        .await
        .unwrap();
    session
        .read_exact(&mut [0; "<handshake/>".len()])
        .await
        .unwrap();

    let outbox = fixture.switch.outbox("slow.example").unwrap();
    let node = RemoteNode::send(&fixture, "slow.example", COUNT);
    let written = stanzas_in(until_stalled(&outbox).await);
    assert!((1..COUNT).contains(&written));
    // The byte beyond the window may complete one stanza.
    until("the confirmation", || node.confirmed() + 1 >= written).await;
    let expected: String = (0..COUNT)
        .map(|n| message("far.example", "slow.example", n))
        .collect();
    let mut received = vec![0; expected.len()];
    bounded("the rest", session.read_exact(&mut received))
        .await
        .unwrap();
    assert!(received == expected.as_bytes());
    until("the last confirmation", || node.confirmed() == COUNT).await;
}
