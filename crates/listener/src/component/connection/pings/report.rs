//! What a resumable client knows about its component's earlier replies (`docs/internals/resumption.md`).

use std::time::Duration;

use memchr::memmem;

use crate::component::resumption::RS;
use crate::xmpp::{Stanza, StanzaKind, Tree};

pub(in crate::component::connection) enum PingReport {
    /// This instance has replied.
    Responsive { stall: Duration },
    /// An earlier run of its command has.
    History,
}

impl PingReport {
    pub(in crate::component::connection) fn parse(buffer: &[u8], element: &Stanza) -> Option<Self> {
        let xml = element.span.of(buffer);
        let mentions = |name: &str| memmem::find(xml, name.as_bytes()).is_some();
        if element.kind != StanzaKind::Other || !mentions("responsive") && !mentions("history") {
            return None;
        }
        let tree = Tree::read(xml)?;
        let number = |name| tree.attribute(name)?.parse::<u32>().ok();
        match (tree.namespace(), tree.name()) {
            (RS, "responsive") => Some(Self::Responsive {
                stall: Duration::from_secs(number("stalled").unwrap_or(0).into()),
            }),
            (RS, "history") => Some(Self::History),
            _ => None,
        }
    }
}
