//! Filtering and pagination for `List` and `Lookup`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;
use tonic::Status;

use super::convert;
use super::filter::{RowFilter, requested_domain};
use crate::pb::registry as pb;
use crate::raft::ReplicaState;
use crate::table::{AwaitedInstance, ComponentRow, Name, RegistryTable};
use crate::{DomainKey, PrepareDomain};

/// The filters and the start position of one page of the component table.
#[derive(Debug)]
pub(super) struct ListQuery {
    filter: RowFilter,
    after: Option<PageCursor>,
    page_size: usize,
}

/// The last row of the previous page.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PageCursor {
    name: Name,
    node: String,
    /// Set if the page ended between two instances on that node.
    id: Option<u64>,
}

const DEFAULT_PAGE_SIZE: u32 = 1000;
const MAX_PAGE_SIZE: u32 = 10_000;
/// A page of this many bytes is full, whatever size was requested.
const MAX_PAGE_BYTES: usize = 512 * 1024;

// === impl ListQuery ===

impl ListQuery {
    /// Validates `request`, and normalises its domain with `prepare`.
    pub(super) fn new(request: pb::ListRequest, prepare: PrepareDomain) -> Result<Self, Status> {
        let page_size = match request.page_size {
            0 => DEFAULT_PAGE_SIZE,
            size => size.min(MAX_PAGE_SIZE),
        };
        let after = match request.page_token.as_str() {
            "" => None,
            token => Some(
                PageCursor::parse(token)
                    .ok_or_else(|| Status::invalid_argument("page_token is invalid"))?,
            ),
        };
        Ok(Self {
            filter: RowFilter {
                domain: requested_domain(request.domain, prepare)?,
                prefix: request.domain_prefix,
                node: request.node,
                hidden: request.hidden,
                is_subdomain: request.is_subdomain,
            },
            after,
            page_size: page_size as usize,
        })
    }

    /// The page, as of `state`.
    pub(super) fn page(&self, state: &ReplicaState) -> pb::ListResponse {
        let mut page = ListPage {
            components: Vec::new(),
            awaited: Vec::new(),
            bytes: 0,
            last: None,
            next: None,
        };
        // Breaks when the page is full.
        let _ = self.visit(&state.table, &mut page);
        pb::ListResponse {
            revision: state.revision(),
            components: page.components,
            awaited: page.awaited,
            next_page_token: page.next.map(|cursor| cursor.token()).unwrap_or_default(),
            ..pb::ListResponse::default()
        }
    }

    fn visit(&self, table: &RegistryTable, page: &mut ListPage) -> ControlFlow<()> {
        if let Some(domain) = &self.filter.domain {
            let prefix = Name::of_prefix(domain.clone());
            let of_prefix = table.absent.awaited(&prefix).iter();
            let awaited = of_prefix
                .map(|it| (prefix.clone(), it))
                .chain(table.awaited_at(domain));
            let found = table.find(domain);
            let connected = found.iter().map(|(name, rows)| (name, &rows[..]));
            return self.add_all(table, connected, awaited, page);
        }
        let start = self.start();
        let awaited = table
            .absent
            .all_awaited()
            .filter(|(name, _)| **name >= start);
        let awaited = awaited.map(|(name, it)| (name.clone(), it));
        self.add_all(table, table.components_from(&start), awaited, page)
    }

    /// Adds connected and awaited rows in the order of their names. `connected` must be sorted.
    fn add_all<'a>(
        &self,
        table: &RegistryTable,
        connected: impl Iterator<Item = (&'a Name, &'a [ComponentRow])>,
        awaited: impl Iterator<Item = (Name, &'a AwaitedInstance)>,
        page: &mut ListPage,
    ) -> ControlFlow<()> {
        let mut by_name = BTreeMap::<Name, Vec<&AwaitedInstance>>::new();
        awaited.for_each(|(name, it)| by_name.entry(name).or_default().push(it));
        let mut awaited = by_name.into_iter().peekable();
        for (name, rows) in connected.take_while(|(name, _)| !self.is_past(name)) {
            while let Some((earlier, absent)) = awaited.next_if(|(it, _)| it < name) {
                self.add(table, &earlier, &[], &absent, page)?;
            }
            let absent = awaited.next_if(|(it, _)| it == name).map(|(_, it)| it);
            self.add(table, name, rows, &absent.unwrap_or_default(), page)?;
        }
        awaited.try_for_each(|(name, absent)| self.add(table, &name, &[], &absent, page))
    }

    /// Adds the rows of one name that match.
    fn add(
        &self,
        table: &RegistryTable,
        name: &Name,
        rows: &[ComponentRow],
        awaited: &[&AwaitedInstance],
        page: &mut ListPage,
    ) -> ControlFlow<()> {
        if !self.filter.matches_name(name) {
            return ControlFlow::Continue(());
        }
        let mut sole = rows.iter().map(|row| (node_name(table, row), row, None));
        let sole = sole
            .next()
            .filter(|_| rows.len() == 1 && awaited.is_empty());
        let several = sole.is_none().then(|| sorted_by_node(table, rows, awaited));
        for (node, row, awaited) in sole.into_iter().chain(several.into_iter().flatten()) {
            if self.is_seen(name, node, row) || !self.filter.matches_row(node, row.hidden) {
                continue;
            }
            if page.components.len() == self.page_size || page.bytes >= MAX_PAGE_BYTES {
                page.next = page.last.take().map(|(last, last_node, id)| PageCursor {
                    id: Some(id).filter(|_| last == *name && *last_node == *node),
                    name: last,
                    node: last_node.to_string(),
                });
                return ControlFlow::Break(());
            }
            let (list, full) = match awaited {
                Some(awaited) => (&mut page.awaited, table.awaited_row(name, awaited)),
                None => (&mut page.components, table.full_row(name, row)),
            };
            let Some(component) = convert::component(&full) else {
                continue;
            };
            page.bytes += component.encoded_len();
            list.push(component);
            page.last = Some((full.registration.name, full.node_name, row.id.0));
        }
        ControlFlow::Continue(())
    }

    /// The first name that can match.
    fn start(&self) -> Name {
        let first = self.filter.prefix.as_deref().and_then(DomainKey::read);
        let first = first.map(|domain| Name {
            domain,
            is_subdomain: false,
        });
        let after = self.after.as_ref().map(|cursor| cursor.name.clone());
        first.max(after).unwrap_or_else(Name::least)
    }

    /// True if neither this name nor any later one matches.
    fn is_past(&self, name: &Name) -> bool {
        self.filter.prefix.as_deref().is_some_and(|prefix| {
            name.domain.as_str() > prefix && !name.domain.as_str().starts_with(prefix)
        })
    }

    fn is_seen(&self, name: &Name, node: &str, row: &ComponentRow) -> bool {
        self.after.as_ref().is_some_and(|cursor| {
            (name, node, row.id.0)
                <= (
                    &cursor.name,
                    cursor.node.as_str(),
                    cursor.id.unwrap_or(u64::MAX),
                )
        })
    }
}

struct ListPage {
    components: Vec<pb::Component>,
    awaited: Vec<pb::Component>,
    /// The encoded size of both lists.
    bytes: usize,
    /// The name, the node and the id of the last row.
    last: Option<(Name, Arc<str>, u64)>,
    next: Option<PageCursor>,
}

// === impl PageCursor ===

impl PageCursor {
    fn token(&self) -> String {
        let kind = if self.name.is_subdomain { 's' } else { 'd' };
        let id = self.id.map(|id| id.to_string()).unwrap_or_default();
        // A domain cannot contain a space.
        format!("{kind}{id} {} {}", self.name.domain, self.node)
    }

    fn parse(token: &str) -> Option<Self> {
        let mut parts = token.splitn(3, ' ');
        let (kind, id) = parts.next()?.split_at_checked(1)?;
        let is_subdomain = match kind {
            "d" => false,
            "s" => true,
            _ => return None,
        };
        let domain = DomainKey::read(parts.next()?)?;
        Some(Self {
            name: Name {
                domain,
                is_subdomain,
            },
            node: parts.next()?.to_owned(),
            id: if id.is_empty() {
                None
            } else {
                Some(id.parse().ok()?)
            },
        })
    }
}

/// The last node of an awaited instance may have been removed.
fn node_name<'a>(table: &'a RegistryTable, row: &ComponentRow) -> &'a str {
    table.node(row.node).map_or("", |it| &it.name)
}

/// The connected and the awaited instances of a name, by the names of their nodes.
fn sorted_by_node<'a>(
    table: &'a RegistryTable,
    rows: &'a [ComponentRow],
    awaited: &[&'a AwaitedInstance],
) -> Vec<(&'a str, &'a ComponentRow, Option<&'a AwaitedInstance>)> {
    let connected = rows.iter().map(|row| (row, None));
    let all = connected.chain(awaited.iter().map(|it| (&it.row, Some(*it))));
    let mut named: Vec<_> = all
        .map(|(row, awaited)| (node_name(table, row), row, awaited))
        .collect();
    named.sort_by_key(|(node, row, _)| (*node, row.id));
    named
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::table::NodeRecord;
    use crate::{Incarnation, NodeId, RegistrationId};

    /// `d0` to `d4` on nodes `b` and `a`, as domain and as prefix. Every other domain is hidden.
    fn state() -> ReplicaState {
        let node = |name: &str| NodeRecord {
            name: name.into(),
            address: "127.0.0.1:1".into(),
            boot: 1,
            incarnation: Some(Incarnation(1)),
            sequence: 0,
            hosts: Arc::new([DomainKey::prepared("host")].into()),
            secret: Default::default(),
            version: crate::ClusterVersion::CURRENT,
        };
        let nodes = BTreeMap::from([(NodeId(1), node("b")), (NodeId(2), node("a"))]);
        let rows = (0..20_u64).map(|number| {
            let name = Name {
                domain: DomainKey::prepared(format!("d{}", number / 4)),
                is_subdomain: number % 4 >= 2,
            };
            let row = ComponentRow {
                node: NodeId(1 + number % 2),
                id: RegistrationId(number),
                hidden: (number / 4) % 2 == 0,
                internal: false,
                hold_ms: 0,
                exclusive: false,
                placement: Default::default(),
                rank: Default::default(),
                record: None,
            };
            (name, row)
        });
        ReplicaState {
            table: RegistryTable::restore(nodes, rows),
            ..ReplicaState::default()
        }
    }

    fn query(request: pb::ListRequest) -> Result<ListQuery, Status> {
        ListQuery::new(request, |domain| {
            Ok(DomainKey::prepared(domain.to_lowercase()))
        })
    }

    #[test]
    fn each_awaited_instance_is_on_one_page_and_among_no_components() {
        let mut state = state();
        let template = state.table.components().next().unwrap().1[0];
        for (id, domain) in (100..).zip(["a", "d1", "d1", "d2x", "z"]) {
            let awaited = AwaitedInstance {
                row: ComponentRow {
                    id: RegistrationId(id),
                    ..template
                },
                incarnation: Incarnation(1),
            };
            let name = Name::of_domain(DomainKey::prepared(domain));
            state.table.absent.add_awaited(name, awaited);
        }
        let all = pb::ListRequest::default();
        let of_prefix = pb::ListRequest {
            domain_prefix: Some("d".to_owned()),
            ..all.clone()
        };
        let of_domain = pb::ListRequest {
            domain: Some("d1".to_owned()),
            ..all.clone()
        };
        for (filter, ids) in [
            (all, 100..105),
            (of_prefix, 101..104),
            (of_domain, 101..103),
        ] {
            for page_size in 1..22 {
                let (mut request, mut found) = (
                    pb::ListRequest {
                        page_size,
                        ..filter.clone()
                    },
                    Vec::new(),
                );
                loop {
                    let page = query(request.clone()).unwrap().page(&state);
                    found.extend(page.awaited.iter().map(|it| it.connection));
                    request.page_token = page.next_page_token;
                    if request.page_token.is_empty() {
                        break;
                    }
                }
                assert_eq!(found, Vec::from_iter(ids.clone()), "{page_size}");
                assert_eq!(
                    pages(&state, page_size, &filter),
                    pages(&self::state(), page_size, &filter)
                );
            }
        }
    }

    /// All pages, `size` rows each.
    fn pages(state: &ReplicaState, size: u32, request: &pb::ListRequest) -> Vec<String> {
        let mut all = Vec::new();
        let mut token = String::new();
        loop {
            let request = pb::ListRequest {
                page_size: size,
                page_token: token,
                ..request.clone()
            };
            let page = query(request).unwrap().page(state);
            assert!(page.components.len() <= size as usize);
            all.extend(page.components.iter().map(|row| {
                let kind = if row.is_subdomain { "*" } else { "" };
                format!("{}{kind}@{}", row.domain, row.node)
            }));
            token = page.next_page_token;
            if token.is_empty() {
                return all;
            }
            assert!(!page.components.is_empty(), "an empty page is the last one");
        }
    }

    #[test]
    fn contract_a1_pages_of_any_size_make_one_sorted_list() {
        let state = state();
        let whole = pages(&state, 1000, &pb::ListRequest::default());
        assert_eq!(whole[..5], ["d0@a", "d0@b", "d0*@a", "d0*@b", "d1@a"]);
        assert_eq!(whole.len(), 20);
        for size in 1..22 {
            assert_eq!(pages(&state, size, &pb::ListRequest::default()), whole);
        }
    }

    #[test]
    fn contract_a1_each_filter_must_match() {
        let state = state();
        let list = |request| pages(&state, 3, &request);
        let domain = pb::ListRequest {
            domain: Some("D3".to_owned()),
            ..pb::ListRequest::default()
        };
        assert_eq!(list(domain.clone()), ["d3@a", "d3@b", "d3*@a", "d3*@b"]);
        let one = pb::ListRequest {
            node: Some("b".to_owned()),
            is_subdomain: Some(true),
            ..domain.clone()
        };
        assert_eq!(list(one), ["d3*@b"]);
        let none = pb::ListRequest {
            hidden: Some(true),
            ..domain
        };
        assert_eq!(list(none), [""; 0]);
        let prefix = |prefix: &str| pb::ListRequest {
            domain_prefix: Some(prefix.to_owned()),
            hidden: Some(true),
            is_subdomain: Some(false),
            ..pb::ListRequest::default()
        };
        assert_eq!(list(prefix("d")).len(), 6);
        assert_eq!(list(prefix("d4")), ["d4@a", "d4@b"]);
        assert_eq!(list(prefix("")).len(), 6);
        assert_eq!(list(prefix("x")), [""; 0]);
        // Contract R4: a domain under a prefix is found by either name.
        let under_prefix = |domain: &str| pb::ListRequest {
            domain: Some(domain.to_owned()),
            ..pb::ListRequest::default()
        };
        assert_eq!(list(under_prefix("d3.host")), ["d3*@a", "d3*@b"]);
        assert_eq!(list(under_prefix("d3.elsewhere")), [""; 0]);
        let of_unknown_node = pb::ListRequest {
            node: Some("n9".to_owned()),
            ..pb::ListRequest::default()
        };
        assert_eq!(list(of_unknown_node), [""; 0]);
    }

    #[test]
    fn a_malformed_token_is_refused() {
        for token in ["x", "d", "d a", "z a b", "d  b"] {
            let request = pb::ListRequest {
                page_token: token.to_owned(),
                ..pb::ListRequest::default()
            };
            assert!(query(request).is_err(), "{token:?}");
        }
    }
}
