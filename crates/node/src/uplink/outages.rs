//! Follows which domains have an open uplink, and disconnects this node's components while a required one is down
//! (contract U8).

use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::context::UplinkContext;
use super::table::UplinkGroup;

/// Lets the bounces for the stanzas whose `hold` has just expired reach the component first.
const BOUNCE_TIME: Duration = Duration::from_millis(250);
const TEXT: &str =
    "The uplink to the XMPP server is down, and this domain requires it; please connect again";

/// Never returns.
pub(super) async fn run(cx: UplinkContext) {
    let cluster = &cx.cluster;
    let mut incarnation = cx.registry.incarnation();
    loop {
        let (seen, now) = (cluster.generation(), Instant::now());
        incarnation.mark_unchanged();
        let groups = cx.table.groups();
        let next = groups.iter().filter_map(|it| enforce(&cx, it, now)).min();
        tokio::select! {
            () = cluster.changed(seen) => {}
            Ok(()) = incarnation.changed() => {}
            Some(()) = async { sleep_until(next?).map(Some).await } => {}
        }
    }
}

/// Returns when to call again at the latest.
fn enforce(cx: &UplinkContext, group: &UplinkGroup, now: Instant) -> Option<Instant> {
    let outage = cx.observe_uplinks(group, now);
    let deadline = outage.deadline(group.required_hold()?)? + BOUNCE_TIME;
    if now < deadline {
        return Some(deadline);
    }
    for instance in cx.cluster.locals.all_at(group.all.first()?.domain.as_str()) {
        instance.outbox.reset(TEXT);
    }
    None
}
