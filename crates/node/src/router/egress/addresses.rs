//! Servers end a stream when a domain is spelled differently from the one they authenticated (contract U3, F9).

use bytes::{Bytes, BytesMut};
use switchyard_listener::{Domain, jid};

use crate::router::batch::domain_of;
use crate::stanzas::stanzas_in;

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

/// `from` with its domain spelled as `domain`. The bounce of a malformed address comes from the bare domain.
pub(crate) fn canonical_sender(from: &[u8], domain: &str) -> Option<Bytes> {
    match jid::check(from) {
        Ok(_) => jid::with_domain(from, domain),
        Err(_) => Some(Bytes::copy_from_slice(domain.as_bytes())),
    }
}

/// `stanzas` with the domains of their s2s stream. Servers ignore ASCII case there.
pub(super) fn for_stream(stanzas: &Bytes, from: &Domain, to: &Domain) -> Bytes {
    let differs = |address: &[u8], domain: &Domain| {
        !domain_of(address).eq_ignore_ascii_case(domain.as_str().as_bytes())
    };
    rewrite_addresses(
        stanzas,
        |it| {
            canonical_sender(it, from.as_str())
                .filter(|_| differs(it, from) || jid::check(it).is_err())
        },
        |it| jid::with_domain(it, to.as_str()).filter(|_| differs(it, to)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_f9_domains_are_spelled_as_the_stream_has_them() {
        let [from, to] = ["bücher.example", "b.example"].map(|it| Domain::prepare(it).unwrap());
        for (sent, expected) in [
            (
                "to='u@b。example' from='A@xn--bcher-kva.example/r'",
                "to='u@b.example' from='A@bücher.example/r'",
            ),
            (
                "from='a@bücher.example/' to='B.example'",
                "from='bücher.example' to='B.example'",
            ),
        ] {
            assert_eq!(
                for_stream(&format!("<iq {sent}/>").into(), &from, &to),
                format!("<iq {expected}/>")
            );
        }
    }
}
