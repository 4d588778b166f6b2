//! Sends a server's announcements to instances as they connect (contract U5).

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::announcements::Announcements;
use super::context::{UplinkContext, UplinkRouter};

/// Publishes `announcements` to the router and replays them until they are finished.
pub(super) fn start(
    cx: &UplinkContext,
    router: &Arc<impl UplinkRouter>,
    announcements: &Arc<Announcements>,
) {
    cx.table.add_announcements(announcements);
    cx.cluster.invalidate();
    tokio::spawn(run(
        cx.clone(),
        Arc::clone(router),
        Arc::clone(announcements),
    ));
}

async fn run(cx: UplinkContext, router: Arc<impl UplinkRouter>, announcements: Arc<Announcements>) {
    let domain = &announcements.domain;
    loop {
        let seen = cx.cluster.generation();
        // Looked up for each instance, so that one which the egress has just served is not forgotten.
        announcements.retain(|stream| router.streams(domain).iter().any(|it| it.0 == stream));
        let mut full: FuturesUnordered<_> = router.announce(domain).into_iter().flatten().collect();
        if announcements.is_finished() {
            return cx.table.remove_announcements(&announcements);
        }
        tokio::select! {
            () = cx.cluster.changed(seen) => {}
            () = announcements.changed.notified() => {}
            Some(()) = full.next() => tokio::task::yield_now().await,
        }
    }
}
