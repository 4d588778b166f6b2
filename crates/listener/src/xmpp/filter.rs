//! Valid stanzas that a receiving component's library cannot parse (contract G2).

use super::jid::{self, strict};
use super::sender_rule::{StanzaFault, check_type};
use super::xml::{Framer, Limits, Outcome, Stanza, StanzaKind, unescape_attribute};

/// Whether `stanza` is an iq request whose `from` ends the stream of slixmpp 1.17, which parses
/// addresses with the `jid` crate. No component receives such a stanza.
#[must_use]
#[inline]
pub fn breaks_slixmpp(buffer: &[u8], stanza: &Stanza) -> bool {
    let (StanzaKind::Iq, Some(from)) = (stanza.kind, stanza.from) else {
        return false;
    };
    let from = from.of(buffer);
    jid::plain_domain(from).is_none()
        && matches!(&*stanza.type_in(buffer), "get" | "set")
        && ::jid::Jid::new(&unescape_attribute(from)).is_err()
}

/// Applies the filter of a `strict` listener to a stanza that needs nothing from its stream header.
///
/// # Errors
///
/// The first thing in the stanza that tokio-xmpp, Whack, the JDK or libxml2 would reject or
/// misread.
pub fn check_strict(buffer: &[u8], stanza: &Stanza) -> Result<(), StanzaFault> {
    let limits = Limits {
        max_stanza_size: u32::MAX,
        ..Limits::default()
    };
    let mut found = Vec::with_capacity(1);
    let read = Framer::for_stanzas(limits).read_elements(stanza.span.of(buffer), 1, &mut found);
    if let Outcome::Error(error) = read.outcome {
        return Err(StanzaFault {
            condition: super::StanzaCondition::BadRequest,
            text: error.text,
        });
    }
    if let Some(hazard) = found.first().and_then(|found| found.hazard) {
        return Err(StanzaFault::bad_request(hazard.text()));
    }
    for (name, address) in [("from", stanza.from), ("to", stanza.to)] {
        if let Some(address) = address {
            strict::check(address.of(buffer))
                .map_err(|error| StanzaFault::invalid_jid(name, error))?;
        }
    }
    if stanza.kind_attribute.is_some() {
        check_type(buffer, stanza, stanza.kind_attribute)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::SenderRule;

    fn frame(xml: &str) -> Stanza {
        let mut found = Vec::new();
        Framer::new(Limits::routed())
            .lenient()
            .read_elements(xml.as_bytes(), 1, &mut found);
        found[0]
    }

    fn is_routed(xml: &str) -> bool {
        SenderRule::for_server()
            .check(xml.as_bytes(), &frame(xml))
            .is_ok()
    }

    fn strict_only_payloads() -> Vec<String> {
        let attributes: String = (0..300).map(|n| format!(" a{n}=''")).collect();
        vec![
            "<x xmlns='my_app:typing'/>".to_owned(),
            "<x xml:space='none' a='\r'/>".to_owned(),
            format!("<x uri='{}'/>", "A".repeat(9000)),
            format!("<{}/>", "n".repeat(1001)),
            format!("<x{attributes}/>"),
            "<a>".repeat(300) + &"</a>".repeat(300),
        ]
    }

    #[test]
    fn contract_g2_ordinary_stanzas_are_routed_and_only_strict_filters_them() {
        let payloads = strict_only_payloads()
            .into_iter()
            .map(|it| format!("<message from='a' to='b'>{it}</message>"));
        let tags = [
            "message from='a/🌻' to='b'",
            "message from='a' to='fuß@b'",
            "message from='a' to='b' type='sms'",
            "message from='a' to='b' xml:id='1'",
            "presence from='a' to='b' type='available'",
        ];
        for xml in payloads.chain(tags.map(|tag| format!("<{tag}/>"))) {
            assert!(is_routed(&xml), "{xml}");
            assert!(check_strict(xml.as_bytes(), &frame(&xml)).is_err(), "{xml}");
        }
        let plain = "<message from='jürgen@a/Küche' to='b' type='chat'><body>🌻</body></message>";
        assert_eq!(check_strict(plain.as_bytes(), &frame(plain)), Ok(()));
    }

    #[test]
    fn contract_x4_a_tolerated_oddity_does_not_hide_a_dangerous_one() {
        let long = "n".repeat(9000);
        for odd in strict_only_payloads() {
            for (attributes, child) in [
                ("xml:id='1' xml:from='c'", String::new()),
                ("", format!("<{long} a='\r' ሀ='{long}'/>")),
                ("", "<x xmlns='a&#10;b' xml:space='x'/>".to_owned()),
            ] {
                let xml =
                    format!("<message from='a' to='b' {attributes}>{odd}{child}{odd}</message>");
                assert!(!is_routed(&xml), "{xml}");
            }
        }
    }

    #[test]
    fn contract_g2_only_requests_from_unparsable_senders_break_slixmpp() {
        for (tag, expected) in [
            ("iq type='get' from='a/🌻' to='b'", true),
            ("iq type='set' from='&#x1F355;@a' to='b'", true),
            ("iq type='get' from='ab--c.example' to='b'", true),
            (
                "iq type='get' from='fuß€@a/𠮷 ㅋ❤\u{FE0F}' to='b/🌻'",
                false,
            ),
            ("iq type='result' from='a/🌻' to='b'", false),
            ("message type='get' from='a/🌻' to='b'", false),
        ] {
            let xml = format!("<{tag}/>");
            assert_eq!(
                breaks_slixmpp(xml.as_bytes(), &frame(&xml)),
                expected,
                "{tag}"
            );
        }
    }
}
