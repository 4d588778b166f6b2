//! What the switch offers for uplinks: their availability, the check for domains that require one (contract U8), and
//! messages between the nodes that hold them.

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_registry::{DomainKey, Name, Registration};
use tokio::time::Instant;

use super::table::{Outage, PROBES, Uplink, UplinkGroup, Uplinks};
use crate::peer::{Destination, Lineup, Parcel};
use crate::router::switch::Switch;
use crate::stanzas::stanzas_in;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UplinkState {
    Open,
    /// Open, but the server sends part of the domain's stanzas to a stale connection.
    Lossy,
    Down,
}

impl Switch {
    pub(crate) fn uplinks(&self) -> &Uplinks {
        &self.dispatcher.resolver.uplinks
    }

    /// Without a quorum the table is stale, so the connection must also be reachable.
    fn is_open(&self, uplink: &Uplink) -> bool {
        let topology = &self.domains().topology;
        let rows = topology
            .lookup(uplink.name.domain.as_str())
            .unwrap_or_default();
        rows.iter()
            .filter(|row| !row.hidden)
            .any(|row| match row.node == topology.own_node() {
                true => self.locals().outbox(&Destination::of(row)).is_some(),
                false => {
                    self.incarnation.borrow().is_some()
                        && topology.link(row).is_some_and(|it| !it.is_down())
                }
            })
    }

    pub(crate) fn uplink_state(&self, uplink: &Uplink) -> UplinkState {
        let is_lossy = || {
            self.domains()
                .topology
                .lookup(uplink.lossy_name().domain.as_str())
                .is_some()
        };
        match self.is_open(uplink) {
            false => UplinkState::Down,
            true if is_lossy() => UplinkState::Lossy,
            true => UplinkState::Open,
        }
    }

    /// Updates the outage of `group`.
    pub(crate) fn observe_uplinks(&self, group: &UplinkGroup, now: Instant) -> Outage {
        let mut outage = group.outage.lock();
        outage.observe(group.all.iter().any(|it| self.is_open(it)), now);
        *outage
    }

    /// Whether one of the domains of `name` requires an uplink that is down.
    pub(crate) async fn lacks_uplink(&self, name: &Name) -> bool {
        let domains = name.domains(self.hosts());
        let groups = domains
            .iter()
            .filter_map(|it| self.uplinks().of(&Domain::prepare(it.as_str()).ok()?));
        let groups: Vec<_> = groups.collect();
        let refuses = |group: &Arc<UplinkGroup>| {
            let (hold, now) = (group.required_hold(), Instant::now());
            hold.is_some_and(|hold| !self.observe_uplinks(group, now).admits(hold, now))
        };
        if !groups.iter().any(refuses) {
            return false;
        }
        // The uplink may have just opened on another node.
        let _revision = self.registry().confirm().await;
        groups.iter().any(refuses)
    }

    /// Sends `stanzas` about `domain` to the node of `row`. They are dropped if they do not arrive.
    pub(crate) fn tell_node(
        &self,
        row: &Registration,
        to: Destination,
        domain: &Domain,
        stanzas: Bytes,
    ) {
        let count = u32::try_from(stanzas_in(&stanzas).len()).unwrap_or(u32::MAX);
        let delivery = self.dispatcher.egress.announcement(stanzas, count);
        if let Some(link) = self.domains().topology.link(row) {
            let _ = link.try_send(Parcel::new(to, domain.clone(), Lineup::default(), delivery));
        }
    }

    /// Takes a probe of `domain` that the server returned on another connection to the connection that sent it.
    pub(crate) fn pass_probe(&self, domain: &Domain, probe: Bytes) {
        if self.uplinks().accept_probes(&probe) {
            return;
        }
        let topology = &self.domains().topology;
        for uplink in self.uplinks().of(domain).iter().flat_map(|it| &it.all) {
            let rows = topology
                .lookup(uplink.name.domain.as_str())
                .unwrap_or_default();
            for row in rows.iter().filter(|row| row.node != topology.own_node()) {
                let to = Destination {
                    name: Name::of_domain(DomainKey::prepared(PROBES)),
                    registration: row.id,
                };
                self.tell_node(row, to, domain, probe.clone());
            }
        }
    }
}
