//! Splits a delivery back into its stanzas.

use bytes::{Bytes, BytesMut};
use quick_xml::events::Event;
use quick_xml::name::ResolveResult;
use quick_xml::reader::NsReader;
use switchyard_listener::{Delivery, Progress, Stanza, StanzaKind, jid};
pub(crate) use switchyard_listener::{FramedDelivery, StanzaBuffer, stanzas_in};

/// Splits `delivery` wherever `key` changes from one stanza to the next.
pub(crate) fn split<K: PartialEq>(
    delivery: FramedDelivery,
    mut key: impl FnMut(&Stanza) -> K,
) -> Vec<(K, Delivery)> {
    let mut runs: Vec<(K, Progress)> = Vec::new();
    for stanza in delivery.stanzas() {
        let (key, bytes) = (key(stanza), stanza.span.of(&delivery.bytes).len());
        match runs.last_mut() {
            Some((last, size)) if *last == key => {
                size.stanzas += 1;
                size.bytes += bytes;
            }
            _ => runs.push((key, Progress { stanzas: 1, bytes })),
        }
    }
    let mut delivery = delivery.into_delivery();
    runs.into_iter()
        .map(|(key, size)| (key, delivery.take_first(size)))
        .collect()
}

/// `stanzas` with each `from` and `to` replaced for which its function returns a new value.
pub(crate) fn rewrite_addresses(
    stanzas: &Bytes,
    from: impl Fn(&[u8]) -> Option<Bytes>,
    to: impl Fn(&[u8]) -> Option<Bytes>,
) -> Bytes {
    let mut edits = Vec::new();
    for stanza in stanzas_in(stanzas) {
        edits.extend(
            stanza
                .from
                .and_then(|span| Some((span, from(span.of(stanzas))?))),
        );
        edits.extend(
            stanza
                .to
                .and_then(|span| Some((span, to(span.of(stanzas))?))),
        );
    }
    if edits.is_empty() {
        return stanzas.clone();
    }
    edits.sort_unstable_by_key(|(span, _)| span.start);
    let (mut out, mut written) = (BytesMut::with_capacity(stanzas.len()), 0);
    for (span, address) in edits {
        out.extend_from_slice(&stanzas[written..span.start as usize]);
        out.extend_from_slice(&address);
        written = span.end as usize;
    }
    out.extend_from_slice(&stanzas[written..]);
    out.freeze()
}

/// `stanza` without the children that `is_dropped` selects by their name and namespace.
pub(crate) fn without_children(
    stanza: &[u8],
    mut is_dropped: impl FnMut(&str, &str) -> bool,
) -> Option<Vec<u8>> {
    let mut reader = NsReader::from_str(std::str::from_utf8(stanza).ok()?);
    let (mut kept, mut depth, mut is_skipping) = (Vec::with_capacity(stanza.len()), 0_u32, false);
    loop {
        let start = usize::try_from(reader.buffer_position()).ok()?;
        let (namespace, event) = reader.read_resolved_event().ok()?;
        if let (1, Event::Start(tag) | Event::Empty(tag)) = (depth, &event) {
            let namespace = match namespace {
                ResolveResult::Bound(namespace) => namespace.0,
                _ => "",
            };
            is_skipping = is_dropped(tag.local_name().as_ref(), namespace);
        }
        match event {
            Event::Start(_) => depth += 1,
            Event::End(_) => depth = depth.checked_sub(1)?,
            Event::Eof => return Some(kept),
            _ => {}
        }
        if !is_skipping {
            let end = usize::try_from(reader.buffer_position()).ok()?;
            kept.extend_from_slice(stanza.get(start..end)?);
        }
        is_skipping &= depth > 1;
    }
}

/// `from` with its domain spelled as `domain`. The bounce of a malformed address comes from the
/// bare domain.
pub(crate) fn canonical_sender(from: &[u8], domain: &str) -> Option<Bytes> {
    match jid::check(from) {
        Ok(_) => jid::with_domain(from, domain),
        Err(_) => Some(Bytes::copy_from_slice(domain.as_bytes())),
    }
}

#[inline]
pub(crate) fn is_request(bytes: &[u8], stanza: &Stanza) -> bool {
    stanza.kind == StanzaKind::Iq && matches!(&*stanza.type_in(bytes), "get" | "set")
}

#[inline]
pub(crate) fn is_response(bytes: &[u8], stanza: &Stanza) -> bool {
    stanza.kind == StanzaKind::Iq && matches!(&*stanza.type_in(bytes), "result" | "error")
}
