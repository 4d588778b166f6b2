//! Keeps components from the domains of the uplinks' servers (contract U11), and warns about those
//! that cannot reach any server.

use std::sync::Arc;

use switchyard_listener::Domain;
use switchyard_registry::{DomainKey, Name};

use super::context::UplinkContext;
use super::table::Uplink;

const EVICTION_TEXT: &str = "This domain now belongs to the XMPP server of an uplink";

impl UplinkContext {
    /// Reserves the parent domains of `uplinks` for their servers, and disconnects the undeclared
    /// components that have one.
    pub(super) fn reserve_parents(&self, uplinks: &[Arc<Uplink>]) {
        let is_host = |parent: &&str| self.cluster.hosts.iter().any(|it| it.as_str() == *parent);
        let parents = uplinks.iter().flat_map(|it| parents_of(&it.domain));
        let parents = parents.filter(|it| !is_host(it));
        let claims = self.registry.claims();
        claims.set_parents(parents.clone().filter_map(DomainKey::read));
        for parent in parents.filter(|it| claims.is_server_domain(it)) {
            for instance in self.cluster.locals.all_at(parent) {
                instance.outbox.reset(EVICTION_TEXT);
            }
        }
    }

    /// Warns if the cluster has uplinks, but none for `name`. Call it for a new instance that cannot
    /// use s2s.
    pub(crate) fn warn_if_missing(&self, name: &Name) {
        let mut domains = self.cluster.domains_of(name);
        if !self.table.is_empty()
            && !domains.any(|it| self.table.group_of(&it).is_some())
            && let Some(suppressed) = self.table.admit_missing(name)
        {
            tracing::warn!(
                event = "component_without_uplink",
                domain = %name.domain, suppressed,
                "Component has no uplink, so it cannot reach users"
            );
        }
    }
}

fn parents_of(domain: &Domain) -> impl Iterator<Item = &str> + Clone {
    let domain = domain.as_str();
    domain.match_indices('.').map(|(at, _)| &domain[at + 1..])
}
