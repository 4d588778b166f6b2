//! Publishes that a former holder still has stanzas from the server, so that those of its successor
//! do not overtake them (contract B4).

use std::sync::Arc;
use std::time::Duration;

use switchyard_registry::Claim;
use switchyard_registry::internal::UplinkRecord;
use tokio::time::sleep;

use super::context::UplinkRouter;
use super::rows::{OwnedRow, UplinkRows};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts at a handover, and returns when this node has no stanzas for the uplink's domain.
pub(super) async fn publish(UplinkRows { cx, uplink }: UplinkRows, router: Arc<impl UplinkRouter>) {
    let domain = &uplink.domain;
    while !router.has_any_queue(domain) {
        if !router.is_on_a_link(domain) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    // An earlier holder that still has the name has older stanzas.
    let row = OwnedRow::new(&cx, &uplink, UplinkRecord::Backlog);
    if row.register(Claim::Exclusive).await.is_ok() {
        while router.has_any_queue(domain) || router.is_on_a_link(domain) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
