//! Finds stanza boundaries inside a delivery.

use super::retained::Position;
use crate::outbox::receipt::Progress;
use crate::xmpp::xml::{Framer, Limits};

/// The acknowledged stanzas in `bytes`, which begin at `start`. Those in `known` need no parsing.
pub(super) fn acknowledged_part(
    bytes: &[u8],
    start: Position,
    known: Progress,
    acknowledged: Position,
) -> Progress {
    let end = |part: Progress| Position {
        bytes: start.bytes + part.bytes as u64,
        stanzas: start.stanzas + u64::from(part.stanzas),
    };
    let known_end = end(known);
    if acknowledged.bytes <= known_end.bytes && acknowledged.stanzas <= known_end.stanzas {
        return known;
    }
    scan(bytes, known, |part| acknowledged.covers(end(part)))
}

/// Extends `part` by one whole stanza of `bytes` at a time, while the result `fits`.
pub(super) fn scan(bytes: &[u8], mut part: Progress, fits: impl Fn(Progress) -> bool) -> Progress {
    let mut framer = Framer::for_stanzas(Limits::forwarded());
    let mut found = Vec::with_capacity(1);
    loop {
        framer.read_elements(bytes.get(part.bytes..).unwrap_or_default(), 1, &mut found);
        let longer = found.pop().map(|stanza| Progress {
            stanzas: part.stanzas + 1,
            bytes: part.bytes + stanza.span.end as usize,
        });
        match longer.filter(|it| fits(*it)) {
            Some(longer) => part = longer,
            None => return part,
        }
    }
}
