//! Builds the targets of a component's domain from the table and this node's connections.

use std::sync::atomic::Ordering;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{
    ConnectionKey, Incarnation, InstanceId, InstanceRecord, Listing, Policy, RegisteredInstance,
    Registration,
};
use tokio::time::Instant;

use super::chain::ChainMatch;
use super::domains::Domains;
use crate::instances::StreamKey;
use crate::peer::ConnectionRef;
use crate::router::balance::{BalanceCandidate, Selector};
use crate::router::route::{ComponentTarget, HoldReason, RouteSink, RouteTarget, Targets};
use crate::timers::LINK_GRACE;
use crate::uplink::Uplinks;

/// How long a node's links get to reconnect once it hears from the leader again (contract B1).
const RECONNECT_TIME: Duration = Duration::from_secs(1);
/// No route changes when that contact returns, so a node that waits for it looks this often.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What the routing chain means for the instances of a domain. It matters only under
/// [`Policy::Local`]: the other policies choose among all instances (contract R2, B1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those that the chain finds, and it prefers this node's.
    LocalFirst,
    /// Those that the chain finds.
    Routed,
    /// Also those that only other nodes route to.
    Table,
}

impl Scope {
    pub(super) const fn of(found: Option<&ChainMatch>) -> Self {
        match found {
            Some(ChainMatch::Local(_)) => Self::LocalFirst,
            _ => Self::Routed,
        }
    }
}

/// Every instance of `listing` in `scope` whose connection has not `ended`, and every awaited one.
pub(super) fn build(
    domains: &Domains,
    uplinks: &Uplinks,
    (domain, listing): (&Domain, &Listing),
    ended: &[ConnectionRef],
    scope: Scope,
) -> Targets {
    let topology = &domains.cluster.topology;
    let own = topology.own_node();
    let record_of = |key| listing.seat(key, false).map(|it| &it.seat);
    let (mut candidates, mut all) = (Vec::new(), Vec::new());
    for local in domains.cluster.locals.all_at(domain.as_str()) {
        let key = (own, local.registration);
        let (row, record) = (listing.row(key), local_record(listing, key));
        let id = record.map_or(InstanceId(key), |it| it.instance);
        // A local connection outlives this node's incarnations.
        let connection = (Incarnation(0), local.registration);
        candidates.push(BalanceCandidate {
            node: own,
            id: local.registration,
            instance: id,
            placement: row.map_or(local.placement, |it| it.placement),
            rank: row.map(|it| it.rank),
            is_reachable: true,
            is_held: false,
            is_pending_successor: record.is_some_and(|it| it.heir_to.is_some()),
        });
        all.push(ComponentTarget {
            node: own,
            id,
            connection,
            stream: local.stream(),
            held: None,
            is_active: false,
            is_internal: !local.outbox.is_federated(),
            sink: Some(RouteSink::Outbox(local.outbox.clone())),
            local: Some(local),
        });
    }
    let connected = listing
        .rows
        .iter()
        .filter(|it| it.node != own && !ended.contains(&(it.incarnation, it.id)))
        .map(|row| (row, record_of((row.node, row.id)), false));
    // A node whose log has failed cannot record that it has asked an instance to move. Nor does one
    // that is cut off learn that an instance has resumed elsewhere, with its share.
    let is_moving = |listed: &RegisteredInstance| {
        let row = &listed.registration;
        row.node == own
            && listed.seat.token.is_some()
            && matches!(row.placement.policy, Policy::Sender | Policy::Recipient)
            && (domains.cluster.is_stopping.load(Ordering::Relaxed)
                || topology.has_lease() && topology.was_out_of_contact(Duration::ZERO))
            && all.iter().all(|local| local.connection.1 != row.id)
    };
    let awaited = listing
        .seats
        .iter()
        .filter(|it| it.is_awaited || is_moving(it));
    let awaited = Vec::from_iter(awaited).into_iter().map(
        |RegisteredInstance {
             registration,
             seat: record,
             ..
         }| (registration, Some(record), true),
    );
    for (row, record, is_awaited) in connected.chain(awaited) {
        if row.node == own
            || scope == Scope::Table
            || row.placement.policy != Policy::Local
            || domains.chain.reaches(row)
        {
            let (candidate, target) = listed(domains, row, record, is_awaited);
            candidates.push(candidate);
            all.push(target);
        }
    }
    let preferred = (scope == Scope::LocalFirst).then_some(own);
    let selector = Selector::new(domain, &candidates, preferred).unwrap_or_default();
    for (index, target) in all.iter_mut().enumerate() {
        target.is_active = selector.is_active(index);
    }
    let recorded = listing.seats.iter().map(|it| &it.registration);
    let hold_ms = listing
        .rows
        .iter()
        .chain(recorded)
        .map(|it| it.hold_ms)
        .max();
    // An instance that moves leaves the instance-set hash unchanged, so the traffic of the others
    // does not pause.
    let states = all.iter().zip(&candidates);
    Targets {
        set_hash: states
            .map(|(it, candidate)| (it.id, it.is_active, candidate.rank.map(|it| it.slot)))
            .collect(),
        all: all.into_iter().map(RouteTarget::Component).collect(),
        selector,
        hold: Duration::from_millis(hold_ms.unwrap_or_default().into()),
        announcements: uplinks.announcements(domain.as_str()),
    }
}

/// The record of a connection of this node. That node may have been declared dead, and not have
/// registered the connection again yet.
pub(super) fn local_record(listing: &Listing, key: ConnectionKey) -> Option<&InstanceRecord> {
    let seat = listing.seat(key, false).or_else(|| listing.seat(key, true));
    seat.map(|it| &it.seat)
}

/// Until when the instance of `row` keeps its share, if its link has been down `since` that time.
///
/// The fault may be this node's own, and the instance may be working. So a node that is out of contact
/// with the leader waits until its own lease ends. A returning node gets its lease before its links, and
/// waits for those too.
fn end_of_hold(domains: &Domains, row: &Registration, since: Instant) -> Instant {
    let topology = &domains.cluster.topology;
    let end = since + Duration::from_millis(row.hold_ms.into());
    let Some(lease_start) = topology.lease_start() else {
        return end;
    };
    let may_be_cut_off =
        row.placement.policy != Policy::Standby && topology.was_out_of_contact(RECONNECT_TIME);
    let next_check = may_be_cut_off.then(|| Instant::now() + CONTACT_CHECK_INTERVAL);
    end.max(lease_start + LINK_GRACE)
        .max(next_check.unwrap_or(end))
}

/// An instance that is connected to another node, or awaited.
fn listed(
    domains: &Domains,
    row: &Registration,
    record: Option<&InstanceRecord>,
    is_awaited: bool,
) -> (BalanceCandidate, ComponentTarget) {
    let sink = (!is_awaited).then(|| domains.sink(row)).flatten();
    let link = match &sink {
        Some(RouteSink::Link(link, _)) => Some(link),
        _ => None,
    };
    let held = match link {
        _ if is_awaited => Some(HoldReason::Awaited),
        _ if record.is_none() => None,
        // The table is about to drop the row.
        None => Some(HoldReason::Awaited),
        Some(link) => link
            .down_since()
            .map(|at| end_of_hold(domains, row, at))
            .filter(|until| Instant::now() < *until)
            .map(HoldReason::Unreachable),
    };
    let id = record.map_or(InstanceId((row.node, row.id)), |it| it.instance);
    let connection = (row.incarnation, row.id);
    let candidate = BalanceCandidate {
        node: row.node,
        id: row.id,
        instance: id,
        placement: row.placement,
        rank: Some(row.rank),
        is_reachable: link.is_some_and(|link| match row.placement.policy {
            Policy::Local => link.is_open(),
            // All nodes must agree, so a link that is only reconnecting keeps its share.
            _ => !link.is_down(),
        }),
        is_held: held.is_some(),
        is_pending_successor: record.is_some_and(|it| it.heir_to.is_some()),
    };
    let target = ComponentTarget {
        node: row.node,
        id,
        connection,
        stream: record
            .and_then(|it| it.token)
            .map_or(StreamKey::Plain(connection), StreamKey::Resumable),
        held,
        local: None,
        is_active: false,
        is_internal: row.internal,
        sink,
    };
    (candidate, target)
}
