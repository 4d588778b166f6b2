//! Builds the targets of a component's domain from the table and this node's connections.

use switchyard_listener::Domain;
use switchyard_registry::{Incarnation, Policy};

use super::directory::Domains;
use crate::peer::Instance;
use crate::router::balance::{Candidate, Selector};
use crate::router::route::{ComponentTarget, Sink, Target, Targets};
use crate::router::uplinks::Uplinks;

/// Every instance that has not `ended`. `prefers_local` is the routing chain's verdict.
pub(super) fn targets(
    domains: &Domains,
    uplinks: &Uplinks,
    domain: &Domain,
    ended: &[Instance],
    prefers_local: bool,
) -> Targets {
    let topology = &domains.topology;
    let (own, listed) = (
        topology.own_node(),
        topology.lookup(domain.as_str()).unwrap_or_default(),
    );
    let (mut candidates, mut all) = (Vec::new(), Vec::new());
    for holder in domains.locals.all_at(domain.as_str()) {
        let row = listed
            .iter()
            .find(|it| (it.node, it.id) == (own, holder.registration));
        candidates.push(Candidate {
            node: own,
            id: holder.registration,
            placement: row.map_or(holder.replica.placement, |it| it.placement),
            rank: row.map(|it| it.rank),
            is_reachable: true,
        });
        all.push(ComponentTarget {
            node: own,
            // A local connection outlives this node's incarnations.
            instance: (Incarnation(0), holder.registration),
            is_active: false,
            is_internal: !holder.outbox.is_federated(),
            sink: Some(Sink::Outbox(holder.outbox.clone())),
            holder: Some(holder),
        });
    }
    for row in domains
        .rows(domain, ended)
        .iter()
        .filter(|it| it.node != own)
    {
        let sink = domains.sink(row);
        candidates.push(Candidate {
            node: row.node,
            id: row.id,
            placement: row.placement,
            rank: Some(row.rank),
            is_reachable: match &sink {
                Some(Sink::Link(link, _)) if row.placement.policy == Policy::Local => {
                    link.is_open()
                }
                // All nodes must agree, so a link that is only reconnecting keeps its share.
                Some(Sink::Link(link, _)) => !link.is_down(),
                _ => false,
            },
        });
        all.push(ComponentTarget {
            node: row.node,
            instance: (row.incarnation, row.id),
            holder: None,
            is_active: false,
            is_internal: row.internal,
            sink,
        });
    }
    let uses_tags = all.len() > 1 && topology.supports_replicas();
    let selector = Selector::new(domain, &candidates, prefers_local.then_some(own), uses_tags)
        .unwrap_or_default();
    for (index, target) in all.iter_mut().enumerate() {
        target.is_active = selector.is_active(index);
    }
    let states = all.iter().zip(&candidates);
    Targets {
        lineup: states
            .map(|(it, candidate)| (it.instance, it.is_active, candidate.rank.map(|it| it.slot)))
            .collect(),
        all: all.into_iter().map(Target::Component).collect(),
        selector,
        hold: domains.hold(domain).unwrap_or_default(),
        announcements: uplinks.announcements(domain.as_str()),
    }
}
