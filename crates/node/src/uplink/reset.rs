//! Makes this node's components log in again after a gap in their uplink (contract U6), and ends
//! their streams while a required uplink is down (contract U8).

use std::time::Duration;

use switchyard_listener::UplinkEpochs;
use switchyard_registry::{UplinkRecord, UplinkTopic};
use tokio::time::Instant;

use super::context::UplinkContext;
use super::rows;
use super::table::UplinkGroup;
use crate::timers::cut_off_hold;

/// Lets the bounces for the stanzas whose `hold` has just expired reach the component first.
const BOUNCE_TIME: Duration = Duration::from_millis(250);
const OUTAGE_TEXT: &str =
    "The uplink to the XMPP server is down, and this domain requires it; please connect again";
const CUT_OFF_TEXT: &str =
    "This node is cut off from the cluster and its uplink; please connect to another node";

/// Shows each instance the state of its domain's uplinks. Never returns.
pub(super) async fn watch_gaps(cx: UplinkContext) {
    let mut feed = cx.feed();
    loop {
        let changed = feed.next().await;
        for (domain, group) in cx.table.groups_of(&changed) {
            let uplinks = UplinkEpochs {
                open: epochs(&cx, &group, UplinkTopic::Holder),
                ended: epochs(&cx, &group, UplinkTopic::Ended),
                hold: group.hold(),
                always_resets: group.all.iter().filter_map(|it| it.reset_components).max(),
            };
            for instance in cx.cluster.locals.all_at(domain.as_str()) {
                instance.outbox.observe_uplinks(&uplinks);
            }
        }
    }
}

fn epochs(cx: &UplinkContext, group: &UplinkGroup, topic: UplinkTopic) -> Vec<u32> {
    let uplinks = group.all.iter();
    let rows = uplinks.filter_map(|uplink| rows::find(cx, &uplink.row_name(topic)));
    let epochs = rows.filter_map(|row| UplinkRecord::epoch_of(&row));
    epochs.map(u32::from).collect()
}

/// Tracks which domains have an open uplink, and resets components whose required one is down,
/// or whose node is cut off from it.
/// Never returns.
pub(super) async fn watch_outages(cx: UplinkContext) {
    let mut feed = cx.feed();
    loop {
        let changed = feed.next().await;
        for (domain, group) in cx.table.groups_of(&changed) {
            let now = Instant::now();
            let outage = cx.observe_uplinks(&group, now);
            let early = outage.deadline(cut_off_hold(group.hold()));
            let Some(early) = early.filter(|_| group.all.iter().any(|it| it.needs_cluster)) else {
                continue;
            };
            let last = group.required_hold().and_then(|hold| outage.deadline(hold));
            let last = last.map(|at| at + BOUNCE_TIME);
            let instances = cx.cluster.locals.all_at(domain.as_str()).into_iter();
            if now < early {
                feed.remind(&domain, early);
            } else if last.is_none_or(|last| now < last) {
                last.into_iter().for_each(|at| feed.remind(&domain, at));
                // A resumable client looks for another node by itself.
                let is_cut_off = !cx.registry.has_valid_lease() && cx.registry.is_isolated();
                let stranded = instances.filter(|instance| is_cut_off && instance.token.is_none());
                stranded.for_each(|instance| instance.outbox.reset(CUT_OFF_TEXT));
            } else {
                instances.for_each(|instance| instance.outbox.reset(OUTAGE_TEXT));
            }
        }
    }
}
