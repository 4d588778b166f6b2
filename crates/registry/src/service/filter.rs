//! The filters that `List` and `Watch` share.

use tonic::Status;

use crate::table::{FullRow, Name};
use crate::{DomainKey, PrepareDomain};

/// Selects the rows that match every field that is set.
#[derive(Debug, Default)]
pub(super) struct RowFilter {
    /// Selects the rows that serve this domain, and those that have it as a prefix.
    pub(super) domain: Option<DomainKey>,
    pub(super) prefix: Option<String>,
    pub(super) node: Option<String>,
    pub(super) hidden: Option<bool>,
    pub(super) is_subdomain: Option<bool>,
}

/// Normalises the domain of a request.
pub(super) fn requested_domain(
    domain: Option<String>,
    prepare: PrepareDomain,
) -> Result<Option<DomainKey>, Status> {
    let prepared = domain.map(|domain| {
        prepare(&domain).map_err(|error| {
            Status::invalid_argument(format!("{domain:?} is not a valid domain: {error}"))
        })
    });
    prepared.transpose()
}

impl RowFilter {
    pub(super) fn matches(&self, row: &FullRow) -> bool {
        let name = &row.registration.name;
        let is_at = |domain: &DomainKey| {
            name.domain == *domain
                || name.is_subdomain && name.domains(&*row.hosts).contains(domain)
        };
        self.matches_name(name)
            && self.matches_row(&row.node_name, row.registration.hidden)
            && self.domain.as_ref().is_none_or(is_at)
    }

    /// Leaves out `domain`, which also depends on the hosts of the row's node.
    pub(super) fn matches_name(&self, name: &Name) -> bool {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        name.domain.as_str().starts_with(prefix)
            && self.is_subdomain.is_none_or(|it| it == name.is_subdomain)
    }

    pub(super) fn matches_row(&self, node: &str, hidden: bool) -> bool {
        self.node.as_deref().is_none_or(|it| it == node)
            && self.hidden.is_none_or(|it| it == hidden)
    }
}
