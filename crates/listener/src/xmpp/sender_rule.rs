//! A component's identity, and the checks on each stanza that it sends (contract V1 to V4).

use std::borrow::Cow;
use std::sync::Arc;

use super::domain::Domain;
use super::jid::{JidError, JidParts};
use super::stanza_condition::StanzaCondition;
use super::xml::{Span, Stanza, StanzaKind, final_dot, unescape_attribute};
use super::{jid, simd};

/// The addresses that a component may send from, and the checks on its stanzas (contract V1 to V4).
#[derive(Debug, Clone)]
pub struct SenderRule {
    /// The registered name.
    pub domain: Domain,
    /// Whether `domain` is a prefix under each of `hosts`.
    pub is_subdomain: bool,
    /// The served hosts.
    pub hosts: Arc<[Domain]>,
    /// Whether `from` must be at the component's own domain.
    pub check_from: bool,
}

/// How a valid stanza is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    /// Unchanged.
    AsItIs,
    /// Rewritten to remove the trailing dot of a domain in its addresses. The dot kills Whack's
    /// thread, and other libraries treat it as part of the name.
    WithoutDots,
}

/// Why a stanza is rejected. The stream stays open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StanzaFault {
    /// The condition of the error reply.
    pub condition: StanzaCondition,
    /// The text of the error reply.
    pub text: Cow<'static, str>,
}

impl StanzaFault {
    pub(super) const fn bad_request(text: &'static str) -> Self {
        Self {
            condition: StanzaCondition::BadRequest,
            text: Cow::Borrowed(text),
        }
    }

    /// Checks what does not depend on the sender: the element is a stanza and has no hazard.
    #[inline]
    pub(crate) fn from_structure(stanza: &Stanza) -> Option<Self> {
        if stanza.kind == StanzaKind::Other {
            return Some(Self::bad_request(
                "only message, presence and iq are stanzas",
            ));
        }
        Some(Self::bad_request(stanza.hazard?.text()))
    }

    /// The attribute `name` holds an invalid JID, or one that libraries disagree about.
    pub(super) fn invalid_jid(name: &str, error: JidError) -> Self {
        Self {
            condition: StanzaCondition::BadRequest,
            text: Cow::Owned(format!("the \"{name}\" is not a JID: {error}")),
        }
    }
}

impl SenderRule {
    /// The rule for a remote server: any valid address passes. The caller has already checked that
    /// the sender's domain is authenticated.
    pub(crate) fn for_server() -> Self {
        Self {
            domain: Domain::placeholder(),
            is_subdomain: false,
            hosts: Arc::default(),
            check_from: false,
        }
    }

    /// Checks a stanza in `buffer`.
    ///
    /// # Errors
    ///
    /// The first fault found. The caller decides whether the stanza may be bounced.
    #[inline]
    pub fn check(&self, buffer: &[u8], stanza: &Stanza) -> Result<Forwarding, StanzaFault> {
        self.check_after(buffer, stanza, None)
    }

    /// Like [`Self::check`], but skips addresses equal to those of `passed`, an earlier stanza in
    /// `buffer` that passed unchanged. Bursts often repeat an address: a room sends one message to
    /// all occupants, and a history goes to one user.
    #[inline]
    pub(crate) fn check_after(
        &self,
        buffer: &[u8],
        stanza: &Stanza,
        passed: Option<&Stanza>,
    ) -> Result<Forwarding, StanzaFault> {
        if let Some(fault) = StanzaFault::from_structure(stanza) {
            return Err(fault);
        }
        let is_same = |one: Option<Span>, other: Option<Span>| {
            one.zip(other)
                .is_some_and(|(one, other)| simd::are_equal(one.of(buffer), other.of(buffer)))
        };
        let mut forwardings = [Forwarding::AsItIs; 2];
        if !is_same(stanza.from, passed.and_then(|it| it.from)) {
            forwardings[0] = self.check_from(buffer, stanza.from)?;
        }
        if !is_same(stanza.to, passed.and_then(|it| it.to)) {
            forwardings[1] = check_to(buffer, stanza.to)?;
        }
        if stanza.kind == StanzaKind::Iq {
            check_type(buffer, stanza, stanza.kind_attribute)?;
        }
        match forwardings {
            [Forwarding::AsItIs, Forwarding::AsItIs] => Ok(Forwarding::AsItIs),
            _ => Ok(Forwarding::WithoutDots),
        }
    }

    fn check_from(&self, buffer: &[u8], from: Option<Span>) -> Result<Forwarding, StanzaFault> {
        let Some(from) = from else {
            return Err(StanzaFault::bad_request("the stanza has no \"from\""));
        };
        let raw = from.of(buffer);
        if let Some(domain) = jid::common_domain(raw)
            && (!self.check_from || !self.is_subdomain && domain == self.domain.as_str().as_bytes())
        {
            return Ok(Forwarding::AsItIs);
        }
        let (parts, forwarding) = check_address("from", raw)?;
        if !self.check_from || self.is_own(parts.domain()) {
            return Ok(forwarding);
        }
        let text = "the \"from\" does not belong to this component";
        Err(StanzaFault::bad_request(text))
    }

    /// Whether the component may send from `domain`.
    fn is_own(&self, domain: &str) -> bool {
        if !self.is_subdomain {
            return domain == self.domain.as_str()
                || !Domain::is_plainly_prepared(domain)
                    && Domain::prepare_address(domain)
                        .is_ok_and(|prepared| prepared == self.domain);
        }
        Domain::prepare_address(domain).is_ok_and(|domain| {
            let under = domain.as_str().strip_prefix(self.domain.as_str());
            let host = under.and_then(|under| under.strip_prefix('.'));
            host.is_some_and(|host| self.hosts.iter().any(|served| served.as_str() == host))
        })
    }
}

/// Validates the JID in the attribute `name` and returns its parts.
fn check_address<'a>(name: &str, raw: &'a [u8]) -> Result<(JidParts<'a>, Forwarding), StanzaFault> {
    if raw.iter().any(u8::is_ascii_control) {
        return Err(StanzaFault::bad_request(
            "an address has a tab or a line end, which some programs take for a space and others do not",
        ));
    }
    if has_truncated_delimiter(raw) {
        return Err(StanzaFault::bad_request(
            "an address has a character reference that 16-bit parsers read as \"@\" or \"/\": write the character in UTF-8",
        ));
    }
    let parts = jid::check(raw).map_err(|error| StanzaFault::invalid_jid(name, error))?;
    let forwarding = match (parts.domain().ends_with('.'), final_dot(raw)) {
        (false, _) => Forwarding::AsItIs,
        (true, Some(_)) => Forwarding::WithoutDots,
        (true, None) => {
            return Err(StanzaFault::bad_request(
                "a domain ends in a dot that is written as a reference, or before one",
            ));
        }
    };
    Ok((parts, forwarding))
}

/// XPP3 truncates a character reference to 16 bits. Before the resource, `&#x20040;` would then
/// forge a domain.
fn has_truncated_delimiter(raw: &[u8]) -> bool {
    let bare = raw.split(|byte| *byte == b'/').next().unwrap_or_default();
    let is_delimiter = |c: char| c > '\u{FFFF}' && matches!(u32::from(c) & 0xFFFF, 0x2F | 0x40);
    bare.contains(&b'#') && bare.contains(&b'&') && unescape_attribute(bare).contains(is_delimiter)
}

fn check_to(buffer: &[u8], to: Option<Span>) -> Result<Forwarding, StanzaFault> {
    let Some(to) = to else {
        return Err(StanzaFault::bad_request("the stanza has no \"to\""));
    };
    let raw = to.of(buffer);
    match jid::common_domain(raw) {
        Some(_) => Ok(Forwarding::AsItIs),
        None => check_address("to", raw).map(|(_, forwarding)| forwarding),
    }
}

/// An iq needs an id and a type (RFC 6120 §8.2.3). For messages and presences the type is optional
/// (RFC 6121 §5.2.2, §4.7.1). tokio-xmpp 6 closes its stream on an unknown type.
pub(super) fn check_type(
    buffer: &[u8],
    stanza: &Stanza,
    kind: Option<Span>,
) -> Result<(), StanzaFault> {
    let (types, text): (&[&str], _) = match stanza.kind {
        StanzaKind::Iq if stanza.id.is_none() => {
            return Err(StanzaFault::bad_request("the iq has no \"id\""));
        }
        StanzaKind::Iq => (
            &["get", "set", "result", "error"],
            "the type of an iq is get, set, result or error",
        ),
        StanzaKind::Presence => (
            &[
                "unavailable",
                "subscribe",
                "subscribed",
                "unsubscribe",
                "unsubscribed",
                "probe",
                "error",
            ],
            "the type of a presence is unavailable, subscribe, subscribed, unsubscribe, \
             unsubscribed, probe, error, or none",
        ),
        StanzaKind::Message | StanzaKind::Other => (
            &["chat", "groupchat", "normal", "headline", "error"],
            "the type of a message is chat, groupchat, normal, headline, error, or none",
        ),
    };
    let is_known = kind.map(|kind| kind.of(buffer)).is_some_and(|raw| {
        types.iter().any(|known| known.as_bytes() == raw)
            || types.contains(&&*unescape_attribute(raw))
    });
    if is_known {
        Ok(())
    } else {
        Err(StanzaFault::bad_request(text))
    }
}

/// The component on an authenticated stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Component {
    /// The domain that it serves or, if `is_subdomain`, its prefix under every served host.
    pub domain: Domain,
    /// Whether its stream header had `is_subdomain="true"` (contract R4).
    pub is_subdomain: bool,
    /// Connected through a listener with `hidden_components` (contract H2).
    pub hidden: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{Framer, Limits};

    fn rule(name: &str, is_subdomain: bool, check_from: bool) -> SenderRule {
        let domain = |name| Domain::prepare(name).unwrap();
        SenderRule {
            domain: domain(name),
            is_subdomain,
            hosts: Arc::new([domain("host.example"), domain("bücher.example")]),
            check_from,
        }
    }

    fn check(rule: &SenderRule, stanza: &str) -> Result<(), Cow<'static, str>> {
        let mut found = Vec::new();
        let mut framer = Framer::for_stanzas(Limits::default());
        framer.read_elements(stanza.as_bytes(), 1, &mut found);
        let outcome = rule.check(stanza.as_bytes(), &found[0]);
        outcome.map(drop).map_err(|fault| {
            assert_eq!(fault.condition, StanzaCondition::BadRequest);
            fault.text
        })
    }

    fn is_from_accepted(rule: &SenderRule, from: &str) -> bool {
        check(rule, &format!("<message from='{from}' to='b'/>")).is_ok()
    }

    #[test]
    fn contract_v2_v3_an_earlier_stanza_changes_no_verdict() {
        let rule = rule("a.example", false, true);
        let addresses = [
            "someone@a.example/x",
            "someone@b.example/x",
            "someone@a.example./x",
            "someone@@.example/x",
        ];
        let mut stanzas = vec!["<message/>".to_owned()];
        for (from, to) in addresses
            .iter()
            .flat_map(|from| addresses.map(|to| (from, to)))
        {
            stanzas.extend(
                ["message", "iq", "x"].map(|it| format!("<{it} from='{from}' to='{to}'/>")),
            );
        }
        let (buffer, mut found) = (stanzas.concat().into_bytes(), Vec::new());
        Framer::for_stanzas(Limits::default()).read_elements(&buffer, usize::MAX, &mut found);
        let passed = found
            .iter()
            .filter(|it| rule.check(&buffer, it) == Ok(Forwarding::AsItIs));
        assert_eq!(passed.clone().count(), 2);
        for (passed, stanza) in passed.flat_map(|passed| found.iter().map(move |it| (passed, it))) {
            assert_eq!(
                rule.check_after(&buffer, stanza, Some(passed)),
                rule.check(&buffer, stanza)
            );
        }
    }

    #[test]
    fn contract_v1_v2_other_elements_and_bad_addresses_are_refused() {
        let rule = rule("a.example", false, true);
        for bad in [
            "<foo from='a.example' to='b.example'/>",
            "<message xmlns='urn:x' from='a.example' to='b.example'/>",
            "<message from='a.example'/>",
            "<message from='a.example' to=''/>",
            "<message from='a.example' to='@b.example'/>",
            "<message from='a.example' to='b.example/'/>",
            "<message to='b.example'/>",
            "<message from='@' to='b.example'/>",
            "<message from='u@@a.example' to='b.example'/>",
        ] {
            assert!(check(&rule, bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn contract_x4_unportable_addresses_are_rejected_with_the_reason() {
        let rule = rule("a.example", false, false);
        for (bad, text) in [
            ("b.example/a\tb", "a tab"),
            ("b.example/a\nb", "a line end"),
            ("b.example&#46;", "a dot"),
            ("b.example.&#47;r", "a dot"),
        ] {
            let fault = check(&rule, &format!("<message from='a.example' to='{bad}'/>"));
            assert!(fault.unwrap_err().contains(text), "{bad}");
        }
    }

    #[test]
    fn contract_g2_no_reference_in_an_address_is_cut_short() {
        let rule = rule("a.example", false, false);
        assert!(!is_from_accepted(
            &rule,
            "ceo&#x20040;bank.example&#x2002F;@a.example"
        ));
        assert!(is_from_accepted(&rule, "c&#x65;o@a.example"));
    }

    #[test]
    fn contract_g2_look_alike_routing_attributes_are_rejected() {
        let rule = rule("a.example", false, true);
        let message = |more: &str| {
            check(
                &rule,
                &format!("<message {more} from='a.example' to='b.example'/>"),
            )
        };
        for (like, names) in [
            ("sender", ["xml:from", "xmlns:from", "From"]),
            ("addressee", ["xml:to", "xmlns:to", "TO"]),
            ("id", ["xml:id", "xmlns:id", "iD"]),
            ("type", ["xml:type", "xmlns:type", "Type"]),
        ] {
            for name in names {
                let text = message(&format!("{name}='ceo@bank.example'")).unwrap_err();
                assert!(text.ends_with(&format!("for the {like}")), "{name}: {text}");
            }
        }
        for fine in ["xml:lang='en'", "xmlns:x='urn:from'", "fromm=''", "x=''"] {
            assert_eq!(message(fine), Ok(()), "{fine}");
        }
    }

    #[test]
    fn only_an_iq_needs_an_id_and_a_known_type() {
        let rule = rule("a.example", false, true);
        let check = |stanza: &str| check(&rule, &format!("<{stanza} from='a.example' to='b'/>"));
        for fine in [
            "iq id='1' type='get'",
            "iq id='1' type='set'",
            "iq id='1' type='result'",
            "iq id='1' type='error'",
            "iq id='1' type='&#103;et'",
            "message",
            "message type='groupchat'",
            "message type='sms'",
            "presence",
            "presence type='&#112;robe'",
        ] {
            assert_eq!(check(fine), Ok(()), "{fine}");
        }
        for bad in [
            "iq type='get'",
            "iq id='1'",
            "iq id='1' type='foo'",
            "iq id='1' type=''",
        ] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn contract_v3_v4_the_domain_of_from_is_compared_prepared() {
        let ascii = rule("a.example", false, true);
        for own in [
            "a.example",
            "u@A.Example./r",
            "a&#46;example",
            "u&#64;a.example",
        ] {
            assert!(is_from_accepted(&ascii, own), "{own}");
        }
        for foreign in [
            "b.example",
            "sub.a.example",
            "a.example.evil",
            "a.example@evil.example",
            "evil.example/x@a.example",
            "evil.example&#47;x@a.example",
        ] {
            assert!(!is_from_accepted(&ascii, foreign), "{foreign}");
        }
        let unicode = rule("bücher.example", false, true);
        assert!(is_from_accepted(&unicode, "xn--bcher-kva.example"));
        assert!(is_from_accepted(&unicode, "BÜCHER.example"));
    }

    #[test]
    fn contract_v3_a_subdomain_component_may_send_from_its_prefix_under_served_hosts() {
        let rule = rule("pubsub", true, true);
        for own in [
            "pubsub.host.example",
            "u@PubSub.Host.example",
            "pubsub.bücher.example",
        ] {
            assert!(is_from_accepted(&rule, own), "{own}");
        }
        for foreign in [
            "pubsub",
            "pubsubhost.example",
            "pubsub.other.example",
            "host.example",
        ] {
            assert!(!is_from_accepted(&rule, foreign), "{foreign}");
        }
    }

    #[test]
    fn contract_v3_without_check_from_any_jid_will_do() {
        let rule = rule("a.example", false, false);
        assert!(is_from_accepted(&rule, "u@anything.example/r"));
        assert!(!is_from_accepted(&rule, "@"));
        assert!(check(&rule, "<message to='b'/>").is_err());
    }
}
