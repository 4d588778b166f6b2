//! Tells the uplinks that this node's lease is about to end. Another node can replace their
//! connections right after that, so the last bounces must be written before (contract U13).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use switchyard_registry::Incarnation;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::connection_task::ConnectionTask;
use super::context::{UplinkContext, UplinkRouter};
use super::rows::UplinkRows;
use crate::task::spawn;
use crate::timers::uplink_lease_margin;

/// A stanza that arrives this shortly before a takeover can miss its bounce.
const BOUNCE_INTERVAL: Duration = Duration::from_millis(10);

impl UplinkContext {
    /// This node's incarnation, unless its lease has ended or is about to.
    pub(super) fn incarnation(&self) -> Option<Incarnation> {
        let is_ending = self.table.is_lease_ending.load(Ordering::Acquire);
        self.registry.incarnation().borrow().filter(|_| !is_ending)
    }

    /// Whether the other members could be continuing without this node. Once its lease has ended, those
    /// that were down may have returned.
    pub(super) fn may_be_cut_off(&self) -> bool {
        let (own, joined) = (self.registry.node_id(), self.registry.routes().nodes());
        let others = joined.iter().filter(|(id, _)| *id != own).count();
        match self.incarnation() {
            Some(_) => others >= 2 && *self.registry.quorum_lost().borrow(),
            None => others + self.registry.absent_members().len() >= 2,
        }
    }
}

/// Keeps bouncing the stanzas that need another node, on a connection that outlasts the lease (contract
/// U1). The server can end that without notice when another node connects.
///
/// A quorum elsewhere does so within the time of one more lease. After that, stanzas wait as usual.
pub(super) fn expect_takeover(
    UplinkRows { cx, uplink }: &UplinkRows,
    router: Arc<impl UplinkRouter>,
    task: &ConnectionTask,
) -> AbortOnDropHandle<()> {
    let (origin, probes) = (Arc::clone(&task.origin), Arc::clone(&task.probes));
    let lease = cx.registry.view(|view| view.timings.lease);
    let until = Instant::now() + lease;
    let domain = uplink.domain.clone();
    AbortOnDropHandle::new(spawn(async move {
        while Instant::now() < until {
            // A node that was frozen may find the end of the stream meanwhile.
            sleep(BOUNCE_INTERVAL).await;
            // A dead connection would lose the bounces, whereas the stanzas last until the node is back.
            if probes.is_responsive() {
                router.bounce_unreachable(&origin, &domain);
            }
        }
    }))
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
