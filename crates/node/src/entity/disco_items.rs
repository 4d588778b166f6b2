//! Lists the cluster's components with Service Discovery (XEP-0030), with forward paging by Result
//! Set Management (XEP-0059).

use std::collections::BTreeSet;
use std::ops::Range;

use quick_xml::escape::escape;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::{Namespace, ResolveResult};
use quick_xml::reader::NsReader;
use switchyard_listener::Domain;
use switchyard_listener::xml::unescape_attribute;
use switchyard_registry::{DomainKey, Registration};

use crate::config::Disco;

pub(super) const DISCO_ITEMS_NS: &str = "http://jabber.org/protocol/disco#items";
/// Bytes of items per response. This fits ten thousand components, and stays well below the default
/// stanza limit (1 MiB here). A longer list is paged.
const PAGE_BYTES: usize = 512 * 1024;
pub(super) const RSM_NS: &str = "http://jabber.org/protocol/rsm";

/// The sorted, unique addresses that a host lists. They are serialised in advance, so a response
/// only copies bytes.
#[derive(Debug, Default)]
pub(super) struct ItemList {
    addresses: Vec<String>,
    /// An `<item/>` for each address.
    xml: String,
    /// The end offset of each item in `xml`.
    ends: Vec<usize>,
}

impl ItemList {
    /// Builds the list for `host` (contract H2): `components`, with subdomain prefixes expanded
    /// under `host`, and the extra domains.
    pub(super) fn new(
        settings: &Disco,
        host: &Domain,
        components: impl IntoIterator<Item = Registration>,
    ) -> Self {
        // A prefix and a long host together may exceed the length limit of a domain.
        let is_domain = |domain: &DomainKey| Domain::prepare(domain.as_str()).is_ok();
        let mut addresses: BTreeSet<_> = components
            .into_iter()
            .flat_map(|component| component.name.domains([host]))
            .filter(is_domain)
            .map(|domain| domain.to_string())
            .collect();
        addresses.extend(settings.extra_domains.iter().map(Domain::to_string));
        let mut items = Self::default();
        for address in addresses {
            items.xml.push_str("<item jid=\"");
            items.xml.push_str(&escape(&*address));
            items.xml.push_str("\"/>");
            items.ends.push(items.xml.len());
            items.addresses.push(address);
        }
        items
    }

    /// The range of items for one response: those after `paging.after`, up to `paging.max` and
    /// [`PAGE_BYTES`].
    pub(super) fn page(&self, paging: &PageRequest) -> Range<usize> {
        let start = paging.after.as_ref().map_or(0, |after| {
            self.addresses.partition_point(|address| address <= after)
        });
        let max_end = self.offset(start) + PAGE_BYTES;
        let fitting = self.ends.partition_point(|end| *end <= max_end);
        let requested_end = start.saturating_add(paging.max.unwrap_or(usize::MAX));
        start..fitting.min(requested_end).max(start)
    }

    /// The length of a page's items in bytes.
    pub(super) fn length(&self, page: &Range<usize>) -> usize {
        self.offset(page.end) - self.offset(page.start)
    }

    /// A page, with a `<set/>` if the request had one, or the page is not the whole list.
    pub(super) fn payload(&self, page: &Range<usize>, has_set: bool) -> String {
        let items = self.offset(page.start)..self.offset(page.end);
        let items = self.xml.get(items).unwrap_or_default();
        let (count, mut set) = (self.addresses.len(), String::new());
        if has_set || page.len() < count {
            let ends = self.ends_of(page).map(|(first, last)| {
                let (first, last, index) = (escape(first), escape(last), page.start);
                format!(r#"<first index="{index}">{first}</first><last>{last}</last>"#)
            });
            let ends = ends.unwrap_or_default();
            set = format!(r#"<set xmlns="{RSM_NS}">{ends}<count>{count}</count></set>"#);
        }
        format!(r#"<query xmlns="{DISCO_ITEMS_NS}">{items}{set}</query>"#)
    }

    fn ends_of(&self, page: &Range<usize>) -> Option<(&str, &str)> {
        let addresses = self.addresses.get(page.clone())?;
        Some((addresses.first()?, addresses.last()?))
    }

    /// The start offset of an item in `xml`.
    fn offset(&self, item: usize) -> usize {
        let before = item.checked_sub(1).and_then(|before| self.ends.get(before));
        before.copied().unwrap_or(0)
    }
}

/// The page of a list that a request asks for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct PageRequest {
    /// The request contains a `<set/>`.
    pub(super) has_set: bool,
    /// The maximum number of items.
    pub(super) max: Option<usize>,
    /// The last item of the previous page.
    pub(super) after: Option<String>,
    /// The request pages backwards or by index, which is not supported.
    pub(super) is_unsupported: bool,
}

impl PageRequest {
    /// Parses a complete iq stanza that the framer has validated.
    pub(super) fn parse(stanza: &[u8]) -> Self {
        let mut paging = Self::default();
        let Ok(stanza) = std::str::from_utf8(stanza) else {
            return paging;
        };
        let mut reader = NsReader::from_str(stanza);
        while let Ok((namespace, event)) = reader.read_resolved_event() {
            let is_rsm = namespace == ResolveResult::Bound(Namespace(RSM_NS));
            match event {
                Event::Start(start) if is_rsm => match start.local_name().as_ref() {
                    "set" => paging.has_set = true,
                    "max" => paging.max = text(&mut reader, &start).trim().parse().ok(),
                    "after" => paging.after = Some(text(&mut reader, &start)),
                    _ => paging.is_unsupported = true,
                },
                Event::Empty(empty) if is_rsm => match empty.local_name().as_ref() {
                    "set" => paging.has_set = true,
                    "max" | "after" => {}
                    _ => paging.is_unsupported = true,
                },
                Event::Eof => break,
                _ => {}
            }
        }
        paging
    }
}

/// The text of the element that begins with `start`.
fn text(reader: &mut NsReader<&[u8]>, start: &BytesStart<'_>) -> String {
    let text = reader.read_text(start.name());
    text.map_or_else(
        |_| String::new(),
        |text| unescape_attribute(text.as_bytes()).into_owned(),
    )
}

#[cfg(test)]
mod tests {
    use switchyard_registry::{Incarnation, Name, NodeId, RegistrationId};

    use super::*;

    fn items(count: usize) -> ItemList {
        let disco = Disco {
            extra_domains: (0..count)
                .map(|number| Domain::prepare(&format!("c{number:06}.example")).unwrap())
                .collect(),
            ..Disco::default()
        };
        let host = Domain::prepare("example.org").unwrap();
        ItemList::new(&disco, &host, Vec::new())
    }

    #[test]
    fn contract_g3_bounded_pages_cover_a_list_of_any_length() {
        for (count, max) in [(0, None), (10, None), (10, Some(3)), (50_000, None)] {
            let items = items(count);
            let mut paging = PageRequest {
                max,
                ..PageRequest::default()
            };
            let mut seen = 0;
            loop {
                let page = items.page(&paging);
                assert_eq!(page.start, seen);
                assert!(items.payload(&page, false).len() < PAGE_BYTES + 1024);
                seen = page.end;
                let Some((_, last)) = items.ends_of(&page) else {
                    break;
                };
                paging.after = Some(last.to_owned());
            }
            assert_eq!(seen, count);
        }
    }

    #[test]
    fn contract_h2_a_prefix_that_is_too_long_for_a_host_is_not_listed() {
        let prefix = Registration {
            name: Name::of_prefix(DomainKey::prepared(format!("{}a", "a.".repeat(120)))),
            node: NodeId(1),
            incarnation: Incarnation(1),
            id: RegistrationId(1),
            hidden: false,
            internal: false,
            hold_ms: 0,
            exclusive: false,
            placement: Default::default(),
            rank: Default::default(),
        };
        for (host, count) in [("b.org", 1), ("too.long.org", 0)] {
            let host = Domain::prepare(host).unwrap();
            let items = ItemList::new(&Disco::default(), &host, vec![prefix.clone()]);
            assert_eq!(items.addresses.len(), count, "{host}");
        }
    }
}
