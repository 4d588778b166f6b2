//! Both sides of the protocol that moves an uplink to another node. See docs/internals/uplinks.md.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_registry::{Claim, Registration};
use tokio::time::timeout;

use super::exchange::Exchange;
use super::rows::{self, Epoch, Row, RowError};
use super::turn::Turn;
use super::{overlap, privileges};
use crate::peer::{Destination, Lineup, Parcel};
use crate::router::{Switch, Uplink};
use crate::stanzas::stanzas_in;

/// How long an offer waits for a successor. All other nodes may be drained or stopping.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long either node waits for the other's next step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Closes `exchange` once another node is ready to replace it. Leaves it open if none is in time.
pub(super) async fn hand_over(switch: &Switch, uplink: &Uplink, exchange: &Exchange, epoch: Epoch) {
    if switch.is_last_node() || !rows::supports_handover(switch) {
        return;
    }
    let closes_first = privileges::forbid_overlap(switch, uplink, &exchange.overlap);
    // An offer without an epoch tells the successor not to dial yet.
    let epoch = if closes_first { Epoch::UNKNOWN } else { epoch };
    let offer = Row::new(switch, uplink.offer_name());
    let successor =
        || rows::find(switch, &uplink.successor_name()).filter(|row| !rows::is_own(switch, row));
    let ready = async {
        exchange.prepare_overlap().await;
        offer.publish(Claim::TakeOver, epoch).await.ok()?;
        timeout(OFFER_TIMEOUT, rows::wait_for(switch, successor))
            .await
            .ok()?;
        Some(rows::wait_for(switch, || successor().filter(|row| !row.hidden)).await)
    };
    let ready = tokio::select! {
        biased;
        () = exchange.failed() => return,
        ready = timeout(STEP_TIMEOUT, ready) => ready,
    };
    let Ok(Some(row)) = ready else {
        return;
    };
    if closes_first {
        exchange.close().await;
        exchange.wait_for_cleanup().await;
    } else {
        exchange.wait_for_queries(switch, uplink).await;
        exchange.close().await;
    }
    report_closed(switch, uplink, &row, &exchange.overlap.take_captured());
    let moved = rows::wait_until(switch, || successor().is_none());
    let _ = tokio::join!(timeout(STEP_TIMEOUT, moved), exchange.wait_for_cleanup());
}

/// Uses the link, which is faster than a commit. If the report is lost, the successor times out.
fn report_closed(switch: &Switch, uplink: &Uplink, successor: &Registration, announcements: &[u8]) {
    // The marker keeps the batch from being empty.
    let stanzas = Bytes::from([&overlap::marker(uplink)[..], announcements].concat());
    let count = u32::try_from(stanzas_in(&stanzas).len()).unwrap_or(u32::MAX);
    let delivery = switch.dispatcher.egress.announcement(stanzas, count);
    let parcel = Parcel::new(
        Destination::of(successor),
        uplink.domain.clone(),
        Lineup::default(),
        delivery,
    );
    if let Some(link) = switch.domains().topology.link(successor) {
        let _ = link.try_send(parcel);
    }
}

/// This node's exclusive right to take the turn from another node.
pub(super) struct Successor<'a> {
    switch: &'a Switch,
    uplink: &'a Arc<Uplink>,
    /// The holder's turn or offer.
    predecessor: &'a Registration,
    _elected: Row,
    ready: Row,
}

impl<'a> Successor<'a> {
    pub(super) async fn elect(
        switch: &'a Switch,
        uplink: &'a Arc<Uplink>,
        predecessor: &'a Registration,
    ) -> Result<Self, RowError> {
        let elected = Row::new(switch, uplink.successor_name());
        elected.reserve(Claim::Exclusive).await?;
        let successor = Self {
            switch,
            uplink,
            predecessor,
            _elected: elected,
            ready: Row::new(switch, uplink.successor_name()),
        };
        // An earlier successor may have finished before this election was committed.
        if successor.predecessor_has_turn() {
            Ok(successor)
        } else {
            Err(RowError::Taken)
        }
    }

    fn predecessor_has_turn(&self) -> bool {
        let Registration {
            node, incarnation, ..
        } = *self.predecessor;
        rows::find(self.switch, &self.uplink.name)
            .is_some_and(|row| (row.node, row.incarnation) == (node, incarnation))
    }

    /// Asks the holder to close its connection, and returns the announcements that it captured. `None` if the holder
    /// does not confirm, so its connection may have ended earlier.
    pub(super) async fn request_close(&self) -> Option<Bytes> {
        let switch = self.switch;
        let report = switch
            .dispatcher
            .resolver
            .uplinks
            .expect_report(self.uplink.successor_name());
        let given_up = async {
            if self
                .ready
                .publish(Claim::Exclusive, Epoch::UNKNOWN)
                .await
                .is_ok()
            {
                let is_gone = || {
                    !self.predecessor_has_turn() || !rows::is_reachable(switch, self.predecessor)
                };
                let _ = timeout(STEP_TIMEOUT, rows::wait_until(switch, is_gone)).await;
            }
        };
        let report = tokio::select! {
            biased;
            report = report => report.ok()?,
            () = given_up => return None,
        };
        let marker = stanzas_in(&report).first()?.span.of(&report).len();
        Some(report.slice(marker..))
    }

    pub(super) async fn take_turn(self) -> Result<Turn, RowError> {
        let claim = if self.predecessor_has_turn() {
            Claim::TakeOver
        } else {
            Claim::Exclusive
        };
        Turn::take(self.switch, self.uplink, claim).await
    }
}
