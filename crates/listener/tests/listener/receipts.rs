//! When the node that sent a delivery learns that it arrived (contract D1).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use switchyard_listener::{Consignor, Delivery, Portion, Progress, Receipt};

use crate::client::message;
use crate::fixture::Fixture;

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

impl Consignor for RemoteNode {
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

    fn denied(&self, _: u64, _: &[Portion]) {}

    fn lost(&self, _: u64) -> bool {
        true
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn contract_d1_exactly_the_stanzas_that_reached_the_receivers_host_are_confirmed() {
    use std::time::Duration;

    use crate::client::number;
    use crate::fixture::until;

    const COUNT: usize = 20_000;
    let fixture = Fixture::start().await;
    let mut slow = fixture.connect("slow.example").await;
    let outbox = fixture.switch.outbox("slow.example").unwrap();
    let node = RemoteNode::send(&fixture, "slow.example", COUNT);
    let stanzas_in = |bytes: usize| {
        let lengths = (0..COUNT).map(|n| message("far.example", "slow.example", n).len());
        let left = lengths.scan(bytes, |left, length| {
            *left = left.checked_sub(length)?;
            Some(())
        });
        left.count()
    };
    loop {
        let written = outbox.meter().bytes_out();
        tokio::time::sleep(Duration::from_millis(300)).await;
        if written > 0 && written == outbox.meter().bytes_out() {
            break;
        }
    }
    until("the confirmation", || {
        let confirmed = node.confirmed();
        let arrived = stanzas_in(slow.pending_bytes());
        assert!(
            confirmed <= arrived,
            "{confirmed} confirmed, {arrived} arrived"
        );
        confirmed == arrived
    })
    .await;
    assert!((1..COUNT).contains(&node.confirmed()));
    // The kernel would send more than this after a crash, although the sending node bounces it.
    assert_eq!(outbox.meter().bytes_out(), slow.pending_bytes() as u64 + 1);
    assert!(!outbox.is_silent());

    for expected in 0..COUNT {
        assert_eq!(number(&slow.element().await), expected);
    }
    until("the last confirmation", || node.confirmed() == COUNT).await;
}
