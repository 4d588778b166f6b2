//! Routes to domains outside the cluster: the sender's uplink first, then s2s (contract U2, F1).

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Domain, Sender};
use switchyard_registry::{Registration, UplinkRecord};
use tokio::time::Instant;

use super::domains::Domains;
use crate::peer::{ConnectionRef, PeerLink};
use crate::router::batch::Envelope;
use crate::router::route::{Route, RouteTarget, Targets, Wait};
use crate::timers::{FALLBACK_DELAY, UPLINK_REPLY_HOLD};
use crate::undeliverable::Undeliverable;
use crate::uplink::{Uplink, UplinkGroup, Uplinks};

/// How long stanzas wait for an s2s stream.
const S2S_HOLD: Duration = Duration::from_secs(30);
/// No route need change when a node's loss of contact is long enough ago.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How a batch leaves the cluster.
pub(super) enum Exit {
    Uplinks(Arc<UplinkGroup>),
    S2s(Route),
}

/// Chooses between the sender's uplinks and s2s.
///
/// # Errors
///
/// When the batch may not leave the cluster.
pub(super) fn exit(
    domains: &Domains,
    uplinks: &Uplinks,
    envelope: &Envelope,
    sender: Option<&Sender>,
) -> Result<Exit, Undeliverable> {
    let from = envelope.from.as_ref().ok_or(Undeliverable::UnknownDomain)?;
    // Stanzas from one remote server never go to another (contract F3).
    if domains.contains(&envelope.to) || sender.is_some_and(|it| it.is_outside) {
        return Err(Undeliverable::UnknownDomain);
    }
    let on_behalf =
        || trusted_uplinks(domains, uplinks, sender?).filter(|_| !domains.contains(from));
    if let Some(group) = uplinks.group_of(from).or_else(on_behalf) {
        return Ok(Exit::Uplinks(group));
    }
    let may_dial = domains.chain.has_s2s() && !domains.is_below_host(&envelope.to);
    let federation = domains
        .cluster
        .topology
        .federation()
        .filter(|_| may_dial)
        .ok_or(Undeliverable::UnknownDomain)?;
    if !domains.is_federated(from) || sender.is_some_and(|it| !it.outbox.is_federated()) {
        return Err(Undeliverable::RemoteDenied);
    }
    Ok(Exit::S2s(Route::Send(Targets::single(
        RouteTarget::Server(Arc::clone(federation)),
        S2S_HOLD,
    ))))
}

/// The uplinks of the sending component, if they all have `check_from = false`.
fn trusted_uplinks(
    domains: &Domains,
    uplinks: &Uplinks,
    sender: &Sender,
) -> Option<Arc<UplinkGroup>> {
    let name = sender.meter.name()?;
    let is_served_by_sender = |domain: &String| {
        domains
            .cluster
            .locals
            .with_outbox(domain, &sender.outbox)
            .is_some()
    };
    let as_prefix = domains
        .cluster
        .hosts
        .iter()
        .map(|host| format!("{name}.{host}"))
        .filter(is_served_by_sender);
    let mut groups = as_prefix
        .chain([name.to_owned()])
        .filter_map(|it| uplinks.group_of(&Domain::prepare(&it).ok()?));
    groups.find(|group| group.all.iter().all(|uplink| !uplink.check_from))
}

/// Keeps to the connection in use while it is open. Switches only when nothing can come back from
/// it (contract D2).
pub(super) fn through_uplinks(
    domains: &Domains,
    group: &UplinkGroup,
    sender: Option<&Sender>,
    ended: &[ConnectionRef],
    now: Instant,
) -> Route {
    let topology = &domains.cluster.topology;
    let connection = |row: &Registration| (row.incarnation, row.id);
    let listed = |uplink: &Arc<Uplink>| {
        let rows = topology.lookup(uplink.name.domain.as_str())?;
        Some((
            Arc::clone(uplink),
            rows.iter().find(|row| UplinkRecord::is_open(row))?.clone(),
        ))
    };
    let mut open: Vec<_> = group.all.iter().filter_map(listed).collect();
    let left_at = |uplink: &Arc<Uplink>| topology.left_at(uplink.name.domain.as_str());
    if open.is_empty() {
        let holds = group.all.iter().map(|uplink| left_at(uplink) + uplink.hold);
        let mut until = holds
            .max()
            .max(group.outage.lock().waits_until(group.hold(), now));
        // No node can open an uplink without a quorum, and nothing replaces a lost bounce (contract U13).
        if sender.is_none() && topology.was_out_of_contact(group.hold()) {
            let limit = group.all.iter().map(|it| left_at(it) + UPLINK_REPLY_HOLD);
            until = until.max(limit.max().min(Some(now + RECHECK_INTERVAL)));
        }
        return match until.filter(|until| now < *until) {
            Some(until) => Route::Queue(Wait::Absent(until)),
            None => Route::Bounce(Undeliverable::UplinkDown),
        };
    }
    let configured = group.all.iter().filter(|uplink| uplink.is_configured);
    let awaited = configured.map(|uplink| left_at(uplink) + FALLBACK_DELAY);
    if open.iter().any(|(uplink, _)| uplink.is_configured) {
        open.retain(|(uplink, _)| uplink.is_configured);
    } else if let Some(until) = awaited.max().filter(|until| now < *until) {
        return Route::Queue(Wait::Absent(until));
    }
    open.retain(|(_, row)| !ended.contains(&connection(row)));
    let in_use = *group.in_use.lock();
    let current = open.iter().find(|(_, row)| in_use == Some(connection(row)));
    let Some((uplink, row)) = current.or_else(|| open.first()) else {
        return Route::Queue(Wait::Absent(now + group.hold()));
    };
    if current.is_none() {
        let names: Vec<_> = group.all.iter().map(|it| it.name.clone()).collect();
        let leaving = names
            .iter()
            .find_map(|name| domains.cluster.locals.leaving(name.domain.as_str()));
        // The link to a killed node that had the uplink lasts until its lease expires, which is
        // long after the takeover.
        let may_return = |link: &Arc<PeerLink>| {
            link.has_in_flight(&names)
                && (link.is_open() || !link.prepare_reroute(&names, |_, _| false))
        };
        if leaving.is_some() || topology.busy_links().iter().any(may_return) {
            return Route::Queue(Wait::InFlight(leaving));
        }
        *group.in_use.lock() = Some(connection(row));
    }
    let target = RouteTarget::Uplink {
        uplink: Arc::clone(uplink),
        connection: connection(row),
        sink: domains.sink(row),
    };
    Route::Send(Targets::single(target, group.hold()))
}
