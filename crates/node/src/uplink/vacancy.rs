//! Detects when a standby node may take an uplink (contract U1).

use std::io::ErrorKind;
use std::time::Duration;

use switchyard_registry::Registration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::rows;
use crate::router::{Switch, Uplink};

/// The delay before each probe. It lets a link reconnect through a relay if a firewall rejects the direct route.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(PartialEq)]
pub(super) enum Vacancy {
    /// No node has the turn.
    Free,
    /// The holder is stopping and has published this offer.
    Offered(Registration),
    /// The process that has this row is gone.
    Orphaned(Registration),
}

impl Vacancy {
    pub(super) async fn wait(switch: &Switch, uplink: &Uplink) -> Self {
        let current = || Self::candidate(switch, uplink);
        loop {
            let vacancy = rows::wait_for(switch, current).await;
            let Self::Orphaned(holder) = &vacancy else {
                return vacancy;
            };
            tokio::select! {
                biased;
                () = rows::wait_until(switch, || current().as_ref() != Some(&vacancy)) => continue,
                () = until_refused(switch, holder) => {}
            }
            return vacancy;
        }
    }

    /// The vacancy according to the table and the links. A probe must still confirm [`Self::Orphaned`].
    fn candidate(switch: &Switch, uplink: &Uplink) -> Option<Self> {
        let successor = rows::find(switch, &uplink.successor_name());
        let Some(holder) = rows::find(switch, &uplink.name) else {
            let is_claimed = successor.is_some_and(|row| rows::is_reachable(switch, &row));
            return (!is_claimed).then_some(Self::Free);
        };
        if successor.is_some() || rows::is_own(switch, &holder) || !rows::supports_handover(switch)
        {
            return None;
        }
        if !rows::is_reachable(switch, &holder) {
            return Some(Self::Orphaned(holder));
        }
        rows::find(switch, &uplink.offer_name())
            .filter(|offer| !offer.hidden && offer.node == holder.node)
            .map(Self::Offered)
    }
}

/// Waits until the peer port of `holder` refuses a connection. A timeout proves nothing, so the lease decides then.
async fn until_refused(switch: &Switch, holder: &Registration) {
    loop {
        sleep(PROBE_INTERVAL).await;
        if let Some(node) = switch.registry().routes().node(holder.node)
            && let Ok(Err(error)) = timeout(PROBE_TIMEOUT, TcpStream::connect(&*node.address)).await
            && error.kind() == ErrorKind::ConnectionRefused
        {
            return;
        }
    }
}
