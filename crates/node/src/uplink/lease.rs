//! Tells the uplinks that this node's lease is about to end. Another node can replace their
//! connections right after that, so the last bounces must be written before (contract U13).

use std::sync::atomic::Ordering;

use futures::FutureExt;
use switchyard_registry::Incarnation;
use tokio::time::{Instant, sleep_until};

use super::context::UplinkContext;
use crate::timers::uplink_lease_margin;

impl UplinkContext {
    /// This node's incarnation, unless its lease has ended or is about to.
    pub(super) fn incarnation(&self) -> Option<Incarnation> {
        let is_ending = self.table.is_lease_ending.load(Ordering::Acquire);
        self.registry.incarnation().borrow().filter(|_| !is_ending)
    }

    /// Whether the other members could continue without this node. Those that are down may return.
    pub(super) fn can_others_form_quorum(&self) -> bool {
        let (own, joined) = (self.registry.node_id(), self.registry.routes().nodes());
        let others = joined.iter().filter(|(id, _)| *id != own);
        others.count() + self.registry.absent_members().len() >= 2
    }
}

/// Runs until the registry ends.
pub(super) async fn watch_lease(cx: UplinkContext) {
    let mut incarnation = cx.registry.incarnation();
    loop {
        incarnation.mark_unchanged();
        let (end, lease) = cx
            .registry
            .view(|view| (view.lease_end, view.timings.lease));
        let (margin, now) = (uplink_lease_margin(lease), Instant::now());
        let is_ending = end.is_some_and(|end| end <= now + margin);
        if cx.table.is_lease_ending.swap(is_ending, Ordering::AcqRel) != is_ending {
            cx.cluster.invalidate();
        }
        // A renewal raises no event.
        let next = end.map(|end| {
            if is_ending {
                now + margin / 4
            } else {
                end - margin
            }
        });
        tokio::select! {
            Ok(()) = incarnation.changed() => {}
            Some(()) = async { sleep_until(next?).map(Some).await } => {}
            else => return,
        }
    }
}
