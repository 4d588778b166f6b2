//! Restarts this node's commands that started while their uplink was losing stanzas, because they
//! may wait for a lost response for ever (contract U9).
//!
//! Every node follows all commands of a domain, since one can move to any node.

use futures::FutureExt;
use switchyard_listener::internal::system::HashMap;
use switchyard_registry::internal::{InstanceRow, NodeView, UplinkRecord, UplinkTopic};
use switchyard_registry::{DomainKey, Name, Policy, TokenDigest};
use tokio::time::{Instant, sleep_until};

use super::context::{UplinkContext, UplinkState};
use super::loss::{LossTracker, Observation};
use super::rows;
use super::table::Uplink;
use crate::instances::lease_name;

const TEXT: &str = "The command started while the uplink was losing stanzas, so it starts again";

type Tracker = LossTracker<TokenDigest>;

/// Never returns.
pub(super) async fn watch_losses(cx: UplinkContext) {
    let mut incarnation = cx.registry.incarnation();
    let mut trackers = HashMap::<Name, Tracker>::default();
    loop {
        let (seen, mut deadline) = (cx.cluster.generation(), None);
        // Without a lease, the table may be out of date.
        if incarnation.borrow_and_update().is_some() {
            let (groups, mut former) = (cx.table.groups(), std::mem::take(&mut trackers));
            for uplink in groups.iter().flat_map(|it| &it.all) {
                let tracker = update(&cx, uplink, former.remove(&uplink.name));
                restart(&cx, uplink, tracker.due());
                trackers.insert(uplink.name.clone(), tracker);
            }
            deadline = trackers.values().filter_map(Tracker::deadline).min();
        }
        tokio::select! {
            () = cx.cluster.changed(seen) => {}
            Ok(()) = incarnation.changed() => {}
            Some(()) = async { sleep_until(deadline?).map(Some).await } => {}
        }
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
