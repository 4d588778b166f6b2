//! Records which ejabberd listeners grant privileges (XEP-0356), because their connections must not overlap.
//!
//! ejabberd grants privileges only when a connection opens, and revokes them when any connection closes. With
//! `global_routes` that covers all domains of the listener, and another node's connection may have received the grant.

use std::convert::Infallible;
use std::time::Duration;

use switchyard_registry::Claim;
use tokio::time::sleep;

use super::overlap::Overlap;
use super::rows::{self, Row};
use crate::router::{Switch, Uplink};

const RETRY: Duration = Duration::from_secs(1);

/// Registers `row` once the connection has received a grant.
pub(super) async fn publish(
    switch: &Switch,
    uplink: &Uplink,
    overlap: &Overlap,
    row: &mut Option<Row>,
) -> Infallible {
    overlap.forbidden.cancelled().await;
    while row.is_none() {
        let new = Row::new(switch, uplink.privileged_name());
        if rows::supports_handover(switch) && new.reserve(Claim::TakeOver).await.is_ok() {
            *row = Some(new);
        } else {
            sleep(RETRY).await;
        }
    }
    std::future::pending().await
}

pub(super) fn forbid_overlap(switch: &Switch, uplink: &Uplink, overlap: &Overlap) -> bool {
    let uplinks = switch.dispatcher.resolver.uplinks.at_server(&uplink.server);
    overlap.forbidden.is_cancelled()
        || uplinks
            .iter()
            .any(|it| rows::find(switch, &it.privileged_name()).is_some())
}
