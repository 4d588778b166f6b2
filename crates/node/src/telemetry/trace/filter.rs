//! Selects the stanzas that a trace records.

use std::str::FromStr;

use switchyard_listener::jid::{self, JidError, PreparedJid};
use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{Span, Stanza};

/// Matches stanzas by address and id. An unset field matches everything.
#[derive(Debug, Default)]
pub(crate) struct TraceFilter {
    pub(crate) from: Option<JidPattern>,
    pub(crate) to: Option<JidPattern>,
    pub(crate) id: Option<String>,
    /// Also match the reverse direction. Errors always match in reverse.
    pub(crate) both: bool,
}

/// A prepared JID whose empty parts match anything.
#[derive(Debug, Clone)]
pub(crate) struct JidPattern {
    local: String,
    domain: String,
    resource: String,
}

impl TraceFilter {
    /// Returns the matching `stanzas`. Consecutive stanzas with the same addresses cost only a
    /// comparison.
    pub(super) fn select<'a>(
        &self,
        buffer: &'a [u8],
        stanzas: &'a [Stanza],
    ) -> impl Iterator<Item = &'a Stanza> {
        let raw = |span: Option<Span>| span.map_or(&[][..], |span| span.of(buffer));
        let mut last = None;
        stanzas.iter().filter(move |stanza| {
            if self
                .id
                .as_ref()
                .is_some_and(|id| *id != unescape_attribute(raw(stanza.id)))
            {
                return false;
            }
            let head @ [from, to, kind] = [stanza.from, stanza.to, stanza.kind_attribute].map(raw);
            last.take_if(|(before, _)| *before != head);
            let is_match = || {
                self.matches_direction(from, to)
                    || ((self.both || kind == b"error") && self.matches_direction(to, from))
            };
            last.get_or_insert_with(|| (head, is_match())).1
        })
    }

    fn matches_direction(&self, from: &[u8], to: &[u8]) -> bool {
        self.from.as_ref().is_none_or(|it| it.matches(from))
            && self.to.as_ref().is_none_or(|it| it.matches(to))
    }
}

impl JidPattern {
    /// Prepares only the parts that are compared, so that a stanza still matches if another part of
    /// its JID is invalid.
    fn matches(&self, raw: &[u8]) -> bool {
        let parts = jid::split(raw);
        let is_local = |it| jid::prepared_local(it).is_ok_and(|it| it == self.local);
        let is_resource = |it| jid::prepared_resource(it).is_ok_and(|it| it == self.resource);
        jid::prepared_domain(raw).is_ok_and(|it| it.as_str() == self.domain)
            && (self.local.is_empty() || parts.local().is_some_and(is_local))
            && (self.resource.is_empty() || parts.resource().is_some_and(is_resource))
    }
}

impl FromStr for JidPattern {
    type Err = JidError;

    fn from_str(text: &str) -> Result<Self, JidError> {
        // The JID parser expects an escaped attribute value.
        let raw = text.replace('&', "&amp;");
        let parts = jid::check(raw.as_bytes())?;
        let prepared = PreparedJid::prepare(&parts)?;
        Ok(Self {
            local: prepared.local().to_owned(),
            domain: prepared.domain().to_owned(),
            resource: prepared.resource().to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanzas::stanzas_in;

    const STANZAS: &str = "<message id='0' from='ann@a.example/r&amp;d' to='b.example'/>\
        <message id='1' from='ANN@A.Example.' to='bob@&#98;.example'/>\
        <message id='2' from='amy@a.example' to='b.example'/>\
        <message id='3' from='b.example' to='ann@a.example'/>\
        <message id='4' from='b.example' to='ann@a.example' type='error'/>\
        <message id='5' from='sub.a.example' to='b.example'/>\
        <message id='6' from='a.example'/>";

    #[test]
    fn contract_a5_addresses_match_in_any_spelling_and_errors_match_in_reverse() {
        let (buffer, stanzas) = (STANZAS.as_bytes(), stanzas_in(STANZAS.as_bytes()));
        for (from, to, id, both, expected) in [
            ("a.example", "B.example", None, false, "0124"),
            ("a.example", "b.example", None, true, "01234"),
            ("a.example", "b.example", Some("2"), true, "2"),
            ("Ann@a.example", "", None, false, "014"),
            ("ann@a.example/r&d", "", None, false, "0"),
            ("a.example", "", None, false, "01246"),
            ("", "bob@b.example", None, false, "1"),
        ] {
            let filter = TraceFilter {
                from: from.parse().ok(),
                to: to.parse().ok(),
                id: id.map(str::to_owned),
                both,
            };
            let found = filter
                .select(buffer, &stanzas)
                .map(|it| it.id.unwrap().of(buffer)[0] as char);
            assert_eq!(found.collect::<String>(), expected, "{filter:?}");
        }
    }
}
