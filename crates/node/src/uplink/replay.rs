//! Sends a server's announcements to instances as they connect (contract U5).

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::announcements::Announcements;
use crate::router::{Blocked, Dispatcher};

/// Publishes `announcements` to the router and replays them until they are finished.
pub(super) fn start(dispatcher: &Arc<Dispatcher>, announcements: &Arc<Announcements>) {
    dispatcher.resolver.uplinks.add_announcements(announcements);
    dispatcher.resolver.invalidate();
    tokio::spawn(run(Arc::clone(dispatcher), Arc::clone(announcements)));
}

async fn run(dispatcher: Arc<Dispatcher>, announcements: Arc<Announcements>) {
    let resolver = &dispatcher.resolver;
    let instances = || resolver.instances(&announcements.domain);
    loop {
        let seen = resolver.generation();
        // Looked up for each instance, so that one which the egress has just served is not forgotten.
        announcements.retain(|instance| instances().components().any(|it| it.stream == instance));
        let (targets, mut full) = (instances(), FuturesUnordered::new());
        for component in targets.components() {
            if let Err(Blocked::Full(sink)) = dispatcher.egress.announce(&targets, component) {
                full.push(async move { sink.wait_for_room(0).await });
            }
        }
        if announcements.is_finished() {
            return resolver.uplinks.remove_announcements(&announcements);
        }
        tokio::select! {
            () = resolver.changed(seen) => {}
            () = announcements.changed.notified() => {}
            Some(()) = full.next() => tokio::task::yield_now().await,
        }
    }
}
