//! Follows the uplinks that the table lists, so that a node whose file lacks one, or has another
//! `server` for it, still reaches the server through the holder (contract U14).

use std::time::Duration;

use futures::FutureExt;
use switchyard_listener::system::HashMap;
use switchyard_registry::{
    Delta, FullRow, Name, TableChange, TableUpdate, UplinkRecord, UplinkTopic,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::context::UplinkContext;
use super::rows;
use super::table::Uplink;
use crate::timers::UPLINK_HOLD;

/// How long another node gets to open an uplink that a reload has removed from its holder.
const RELOAD_GRACE: Duration = Duration::from_secs(2);

/// Never returns.
pub(super) async fn watch_table(cx: UplinkContext) {
    let (sender, mut updates) = mpsc::unbounded_channel();
    let _observer = cx.registry.observe_table(move |update| {
        let is_record = |row: &FullRow| !row.registration.name.domain.is_domain();
        if let TableUpdate::Entry(delta) = &update
            && !(delta.changes.iter().filter_map(TableChange::row)).any(is_record)
        {
            return;
        }
        let _stopped = sender.send(update);
    });
    // When each uplink is forgotten, unless it has a row by then.
    let mut expiries = HashMap::<Name, Instant>::default();
    loop {
        let next = expiries.values().min().copied();
        let connected = tokio::select! {
            Some(update) = updates.recv() => match update {
                TableUpdate::Entry(delta) => apply(&cx, &delta, &mut expiries),
                TableUpdate::Whole(table) => {
                    let at = Instant::now() + UPLINK_HOLD;
                    expiries.extend(cx.table.listed().into_iter().map(|name| (name, at)));
                    apply(&cx, &table, &mut expiries)
                }
            },
            Some(()) = async { sleep_until(next?).map(Some).await } => Vec::new(),
        };
        let now = Instant::now();
        let due = expiries
            .extract_if(|_, at| *at <= now)
            .map(|(name, _)| name);
        let gone = Vec::from_iter(due.filter(|name| rows::find(&cx, name).is_none()));
        if cx.table.update_listed(connected, &gone) {
            cx.cluster.invalidate();
        }
    }
}

/// Returns the uplinks for which `delta` shows a connection.
fn apply(cx: &UplinkContext, delta: &Delta, expiries: &mut HashMap<Name, Instant>) -> Vec<Name> {
    let mut connected = Vec::new();
    for change in &delta.changes {
        match change {
            TableChange::Added(row) => {
                let row = &row.registration;
                if let Some(uplink) = UplinkTopic::Silent.uplink_in(&row.name) {
                    connected.push(uplink.name());
                } else if UplinkRecord::is_open(row) {
                    connected.push(row.name.clone());
                }
            }
            TableChange::Removed(row) if Uplink::domain_in(&row.registration.name).is_some() => {
                let is_own = row.registration.node == cx.registry.node_id();
                let delay = if is_own { RELOAD_GRACE } else { UPLINK_HOLD };
                expiries.insert(row.registration.name.clone(), Instant::now() + delay);
            }
            _ => {}
        }
    }
    connected
}
