//! Restarts this node's commands that started while their uplink was losing stanzas, because they
//! may wait for a lost response for ever (contract U9).
//!
//! Every node follows all commands of a domain, since one can move to any node.

use switchyard_listener::system::HashMap;
use switchyard_registry::{
    DomainKey, InstanceRow, Name, NodeView, Policy, TokenDigest, UplinkRecord, UplinkTopic,
};
use tokio::time::Instant;

use super::context::{UplinkContext, UplinkState};
use super::loss::{LossTracker, Observation};
use super::rows;
use super::table::Uplink;
use crate::instances::{Changed, lease_name};

const TEXT: &str = "The command started while the uplink was losing stanzas, so it starts again";

type Tracker = LossTracker<TokenDigest>;

/// Never returns.
pub(super) async fn watch_losses(cx: UplinkContext) {
    let mut feed = cx.feed();
    let mut trackers = HashMap::<Name, Tracker>::default();
    loop {
        let changed = feed.next().await;
        // Without a lease, the table may be out of date. Its return concerns all domains.
        if cx.registry.incarnation().borrow().is_none() {
            continue;
        }
        let mut updated = Vec::new();
        for uplink in cx
            .table
            .groups_of(&changed)
            .iter()
            .flat_map(|(_, group)| &group.all)
        {
            let tracker = update(&cx, uplink, trackers.remove(&uplink.name));
            restart(&cx, uplink, tracker.due());
            if let Some(deadline) = tracker.deadline() {
                feed.remind(&uplink.domain, deadline);
            }
            updated.push((uplink.name.clone(), tracker));
        }
        if changed == Changed::All {
            trackers.clear();
        }
        trackers.extend(updated);
    }
}

fn update(cx: &UplinkContext, uplink: &Uplink, tracker: Option<Tracker>) -> Tracker {
    let row = rows::find(cx, &uplink.name).filter(|_| cx.state(uplink) != UplinkState::Down);
    let loss = rows::find(cx, &uplink.row_name(UplinkTopic::Lossy));
    let name = Name::of_domain(DomainKey::prepared(uplink.domain.as_str()));
    cx.registry.view(|view| {
        let seen = Observation {
            connection: row.map(|it| ((it.node, it.incarnation), it.id.0)),
            loss_age: loss.as_ref().and_then(UplinkRecord::loss_age),
            running: running(&view, &name),
        };
        let mut tracker = tracker.unwrap_or_else(|| Tracker::new(&seen));
        tracker.observe(&seen, Instant::now());
        tracker.retain(|token| view.find_token(&name, token).is_some());
        tracker
    })
}

/// The instances of `name` whose command, if they have one, may run. Under `standby` that takes a
/// lease.
fn running(view: &NodeView<'_>, name: &Name) -> Vec<TokenDigest> {
    let needs_no_lease = |it: &InstanceRow| it.registration.placement.policy != Policy::Standby;
    let rows = view.rows(name).into_iter().filter(needs_no_lease);
    let rows = rows.chain(view.rows(&lease_name(&name.domain)));
    rows.filter_map(|it| it.record?.token).collect()
}

fn restart(cx: &UplinkContext, Uplink { server, domain, .. }: &Uplink, due: &[TokenDigest]) {
    if due.is_empty() {
        return;
    }
    for instance in cx.cluster.locals.all_at(domain.as_str()) {
        let is_due = instance.token.as_deref().is_some_and(|it| due.contains(it));
        if is_due && instance.runs_command && instance.outbox.close_reason().is_none() {
            tracing::info!(event = "command_restarted_after_loss", %server, %domain, "Restarting a command that started while the uplink was losing stanzas");
            instance.outbox.reset(TEXT);
        }
    }
}
