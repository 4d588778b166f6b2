//! Ends the streams of this node's components after a gap in their uplink (`reset_components`, contract U6).

use std::collections::HashMap;
use std::sync::Arc;

use switchyard_listener::Domain;
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::{UplinkContext, UplinkRouter};
use super::gaps::Gaps;
use super::machine::Epoch;
use super::rows;
use super::table::Uplink;
use crate::peer::ConnectionRef;

const TEXT: &str = "The connection to the XMPP server was interrupted, please connect again";

/// Watches `domains` until their sender is dropped.
pub(super) async fn run(
    cx: UplinkContext,
    router: Arc<impl UplinkRouter>,
    mut domains: watch::Receiver<Vec<Domain>>,
) {
    let routes = cx.registry.routes();
    let mut watched = HashMap::new();
    loop {
        let seen = routes.generation();
        for (domain, gaps) in &mut watched {
            if Gaps::observe(gaps, open_epochs(&cx, domain), Instant::now()) {
                for outbox in router.streams(domain).into_iter().filter_map(|it| it.1) {
                    outbox.reset(TEXT);
                }
            }
        }
        tokio::select! {
            () = routes.changed(seen), if !watched.is_empty() => {}
            changed = domains.changed() => {
                if changed.is_err() {
                    return;
                }
                let domains = domains.borrow_and_update();
                watched.retain(|domain, _| domains.contains(domain));
                for domain in domains.iter() {
                    let hold = cx.table.of(domain).map(|it| it.hold()).unwrap_or_default();
                    watched.entry(domain.clone()).or_insert_with(|| Gaps::new(Instant::now(), hold));
                }
            }
        }
    }
}

/// Each connection of a node that publishes no epochs counts as an epoch of its own.
fn open_epochs(cx: &UplinkContext, domain: &Domain) -> Vec<(Option<Epoch>, Option<ConnectionRef>)> {
    let epoch = |uplink: &Arc<Uplink>| {
        let row = rows::find(cx, &uplink.name).filter(|row| !row.hidden)?;
        let epoch = rows::epoch_of(&row);
        Some((epoch, epoch.is_none().then_some((row.incarnation, row.id))))
    };
    let group = cx.table.of(domain);
    group
        .iter()
        .flat_map(|it| &it.all)
        .filter_map(epoch)
        .collect()
}
