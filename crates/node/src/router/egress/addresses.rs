//! Servers end a stream when a domain is spelled differently from the one they authenticated (contract U3, F9).

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_listener::jid::{self, domain_of};

use crate::stanzas::{canonical_sender, rewrite_addresses};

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
