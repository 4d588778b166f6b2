//! Publishes that a former holder still has stanzas from the server, so that those of its successor
//! do not overtake them (contract B4). Those that wait on a broken link are routed again.
//! The row ends with the node's lease, so those that wait for an absent instance then bounce.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Outbox;
use switchyard_registry::{Claim, UplinkRecord};
use tokio::time::{Instant, sleep, timeout};

use super::context::UplinkRouter;
use super::rows::{OwnedRow, UplinkRows};
use crate::timers::{BACKLOG_HEAD_START, LINK_GRACE};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Limits the time for which a full instance delays the stanzas for its siblings.
const MAX_RENEWALS: u32 = 13;

/// Starts when this node gives the uplink up, in a handover or at the end of its lease. `origin`
/// identifies the stanzas of its connection.
pub(super) async fn flush(
    rows: UplinkRows,
    router: Arc<impl UplinkRouter>,
    origin: Option<Arc<Outbox>>,
) {
    let domain = rows.uplink.domain.clone();
    // No newer stanza will come here and take the older ones back from a broken link.
    let recall = timeout(LINK_GRACE, async {
        loop {
            router.recall_unsent(&domain);
            sleep(POLL_INTERVAL).await;
        }
    });
    let _ = tokio::join!(recall, publish(rows, &*router, origin));
}

/// Returns when this node has no stanzas for the uplink's domain.
async fn publish(
    UplinkRows { cx, uplink }: UplinkRows,
    router: &impl UplinkRouter,
    origin: Option<Arc<Outbox>>,
) {
    let domain = &uplink.domain;
    while !router.has_any_queue(domain) {
        if !router.is_on_a_link(domain) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    // An earlier holder that still has the name has older stanzas.
    let mut row = OwnedRow::new(&cx, &uplink, UplinkRecord::Backlog);
    if row.register(Claim::Exclusive).await.is_err() {
        return;
    }
    let (mut renewals, mut renewed_at) = (0, Instant::now());
    while router.has_any_queue(domain) || router.is_on_a_link(domain) {
        sleep(POLL_INTERVAL).await;
        if let Some(origin) = &origin
            && cx.incarnation().is_none()
        {
            router.bounce_waiting(origin, domain);
        }
        // Each new row restarts the head start. Newer stanzas would wait for a full instance too.
        if renewals < MAX_RENEWALS
            && renewed_at.elapsed() >= BACKLOG_HEAD_START / 2
            && router.is_blocked(domain)
        {
            (renewals, renewed_at) = (renewals + 1, Instant::now());
            let next = OwnedRow::new(&cx, &uplink, UplinkRecord::Backlog);
            if next.register(Claim::TakeOver).await.is_ok() {
                drop(std::mem::replace(&mut row, next));
            }
        }
    }
}
