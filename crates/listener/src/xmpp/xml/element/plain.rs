//! The fast path for the most common tokens: text, end tags, and start tags with lower-case names
//! and single spaces. It accepts only what [`ElementParser::token`] accepts without a hazard, and
//! leaves everything else to that.

use super::{BLANK_STANZA, ECHO_DEPTH_RESERVE, ElementParser, OpenTag, kind_of};
use crate::xmpp::xml::hazard::MAX_VALUE;
use crate::xmpp::xml::name::{QName, span};
use crate::xmpp::xml::scope::{HeaderScope, Rewrite};
use crate::xmpp::xml::stanza::Span;
use crate::xmpp::xml::{Limits, name, namespaces, text};

struct PlainTag {
    name: QName,
    /// The position after the `>`.
    end: usize,
    is_empty: bool,
}

impl ElementParser {
    /// Reads plain tokens from [`Self::at`] on. True if they complete the element.
    #[inline(never)]
    pub(super) fn skip_plain(
        &mut self,
        bytes: &[u8],
        scope: &HeaderScope,
        limits: &Limits,
    ) -> bool {
        // The depth from which a start tag is a hazard.
        let max_open = (limits.max_depth as usize).saturating_sub(ECHO_DEPTH_RESERVE);
        let mut at = self.at;
        let is_complete = loop {
            let end = match bytes.get(at..).unwrap_or_default() {
                [] | [b'<'] => None,
                [b'<', b'/', ..] => self.close(bytes, at),
                [b'<', ..] if self.open.len() >= max_open => None,
                [b'<', ..] if self.open.is_empty() => self.plain_root(bytes, at, scope, limits),
                [b'<', ..] => self.plain_child(bytes, at, limits),
                _ => text::run(bytes, at).ok(),
            };
            let Some(end) = end else { break false };
            at = end;
            if self.open.is_empty() {
                break true;
            }
        };
        self.count_scanned(at - self.at);
        self.at = at;
        is_complete
    }

    #[inline(always)]
    fn plain_root(
        &mut self,
        bytes: &[u8],
        at: usize,
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Option<usize> {
        // If the tag is not plain, `root` overwrites this.
        self.stanza = BLANK_STANZA;
        let (stanza, mut has_language) = (&mut self.stanza, false);
        let tag = PlainTag::read(bytes, at, limits, |name, value, _| {
            match name.short() {
                name::FROM => stanza.from = Some(value),
                name::TO => stanza.to = Some(value),
                name::TYPE => stanza.kind_attribute = Some(value),
                name::ID => stanza.id = Some(value),
                name::XML_LANG => has_language = true,
                _ => return false,
            }
            true
        })?;
        stanza.kind = kind_of(tag.name.short());
        (stanza.name, stanza.start_tag) = (tag.name.span, span(at, tag.end));
        if !has_language && scope.language.is_some() {
            stanza.rewrite.set(Rewrite::LANGUAGE);
        }
        Some(self.enter(&tag))
    }

    #[inline(always)]
    fn plain_child(&mut self, bytes: &[u8], at: usize, limits: &Limits) -> Option<usize> {
        let is_lenient = self.is_lenient;
        let tag = PlainTag::read(bytes, at, limits, |name, value, is_literal| {
            name.short() != name::XMLNS
                || is_literal && {
                    let namespace = value.of(bytes);
                    !namespaces::is_reserved(namespace)
                        && (is_lenient || namespaces::is_portable(namespace))
                }
        })?;
        Some(self.enter(&tag))
    }

    #[inline(always)]
    fn enter(&mut self, tag: &PlainTag) -> usize {
        if !tag.is_empty {
            self.open.push(OpenTag {
                name: tag.name,
                outer_prefixes: self.namespaces.len() as u32,
            });
        }
        tag.end
    }
}

impl PlainTag {
    /// Reads the tag whose `<` is at `start`, if it is complete and plain, and `accept` returns
    /// true for each attribute. `accept` gets the name, the value, and whether the value is ASCII
    /// without references.
    #[inline(always)]
    fn read(
        bytes: &[u8],
        start: usize,
        limits: &Limits,
        mut accept: impl FnMut(QName, Span, bool) -> bool,
    ) -> Option<Self> {
        let name = element_name(bytes, start + 1)?;
        let mut at = name.span.end as usize;
        let (mut seen, mut attributes) = (0_u64, 0);
        let (end, is_empty) = loop {
            match bytes.get(at..)? {
                [b' ', b'/', b'>', ..] => break (at + 3, true),
                [b' ', ..] => {}
                [b'>', ..] => break (at + 1, false),
                [b'/', b'>', ..] => break (at + 2, true),
                _ => return None,
            }
            let attribute = attribute_name(bytes, at + 1)?;
            let value = attribute.span.end as usize + 2;
            let &quote @ (b'\'' | b'"') = bytes.get(value - 1)? else {
                return None;
            };
            let mut end = text::skip_value::<false>(bytes, value, quote);
            let is_literal = bytes.get(end) == Some(&quote);
            if !is_literal {
                end = text::short_value(bytes, end, quote)
                    .or_else(|| harmless_value(bytes, value, quote))?;
            }
            // Two names with one fingerprint may be the same.
            let bit = 1 << attribute.fingerprint();
            if seen & bit != 0 || !accept(attribute, span(value, end), is_literal) {
                return None;
            }
            (seen, attributes, at) = (seen | bit, attributes + 1, end + 1);
        };
        (attributes <= limits.max_attributes && end - start <= MAX_VALUE).then_some(Self {
            name,
            end,
            is_empty,
        })
    }
}

/// The plain element name at `at`. The caller must check that the name ends there.
#[inline(always)]
fn element_name(bytes: &[u8], at: usize) -> Option<QName> {
    let rest: &[u8; 16] = bytes.get(at..)?.first_chunk()?;
    if rest.starts_with(b"message ") {
        Some(QName::known(b"message", at))
    } else if rest.starts_with(b"body>") {
        Some(QName::known(b"body", at))
    } else {
        QName::read_plain(bytes, at)
    }
}

/// The name of the attribute at `at`, if `=` follows it. The only plain name with a prefix is
/// `xml:lang`.
#[inline(always)]
fn attribute_name(bytes: &[u8], at: usize) -> Option<QName> {
    // The processor predicts these branches, and reads the value without waiting for the length of
    // the name.
    let rest: &[u8; 16] = bytes.get(at..)?.first_chunk()?;
    if rest.starts_with(b"to=") {
        Some(QName::known(b"to", at))
    } else if rest.starts_with(b"id=") {
        Some(QName::known(b"id", at))
    } else if rest.starts_with(b"from=") {
        Some(QName::known(b"from", at))
    } else if rest.starts_with(b"type=") {
        Some(QName::known(b"type", at))
    } else if rest.starts_with(b"xmlns=") {
        Some(QName::known(b"xmlns", at))
    } else if rest.starts_with(b"xml:lang=") {
        Some(QName::known(b"xml:lang", at))
    } else {
        let name = QName::read_plain(bytes, at)?;
        (bytes.get(name.span.end as usize) == Some(&b'=')).then_some(name)
    }
}

/// The end of the value at `start`, if it is valid and no hazard.
#[cold]
fn harmless_value(bytes: &[u8], start: usize, quote: u8) -> Option<usize> {
    let mut hazard = None;
    let end = text::value(bytes, start, quote, &mut hazard).ok();
    end.filter(|_| hazard.is_none())
}
