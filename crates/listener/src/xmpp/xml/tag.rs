//! Tags: their grammar, and the search for the end of one that has not arrived completely.

use memchr::memchr2;

use super::chars::{SPACE, TAG_DELIMITER};
use super::error::{Fault, FaultKind, TokenError};
use super::hazard::Hazard;
use super::name::QName;
use super::stanza::Span;
use super::{chars, name, text};

/// An attribute as written, or a namespace declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Attribute {
    pub(super) name: QName,
    /// Without the quotes.
    pub(super) value: Span,
}

/// A start tag or an empty-element tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StartTag {
    pub(super) name: QName,
    /// Position after the `>`.
    pub(super) end: usize,
    /// An empty-element tag.
    pub(super) empty: bool,
    /// Whether it has a namespace declaration.
    pub(super) declares: bool,
    /// Whether the element or any attribute has a prefix.
    pub(super) has_prefix: bool,
}

/// The progress of the search for the `>` of an incomplete tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TagSearch {
    at: usize,
    /// The quote of the attribute value that the search is in; 0 outside of values.
    quote: u8,
}

/// The `to` of the element at the start of `bytes`, whose rest may be missing.
pub(crate) fn recipient_in_start_tag(bytes: &[u8]) -> Option<&[u8]> {
    let (bytes, mut attributes) = (bytes.trim_ascii_start(), Vec::new());
    StartTag::read(bytes, 0, &mut attributes, u32::MAX, &mut None).ok()?;
    let to = attributes.iter().find(|it| it.name.short() == name::TO)?;
    Some(to.value.of(bytes))
}

// === impl Attribute ===

impl Attribute {
    /// Whether it declares a namespace.
    #[inline]
    pub(super) fn is_declaration(&self, bytes: &[u8]) -> bool {
        let prefix = self.name.prefix();
        self.name.short() == name::XMLNS
            || prefix.is_some_and(|prefix| prefix.of(bytes) == b"xmlns")
    }

    /// The prefix for which it declares a namespace.
    pub(super) fn declared_prefix<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let is_declaration = self.name.prefix()?.of(bytes) == b"xmlns";
        is_declaration.then(|| self.name.local().of(bytes))
    }

    /// The attribute with its quotes and leading white space: the span to cut out to remove it.
    pub(super) fn whole(&self, bytes: &[u8]) -> Span {
        let before = bytes.get(..self.name.span.start as usize);
        let before = before.unwrap_or_default();
        let spaces = before.iter().rev();
        let spaces = spaces.take_while(|&&byte| chars::is(byte, SPACE)).count();
        Span {
            start: (before.len() - spaces) as u32,
            end: self.value.end + 1,
        }
    }

    /// Reads the attribute at `at`.
    #[inline(always)]
    pub(super) fn read(
        bytes: &[u8],
        at: usize,
        hazard: &mut Option<Hazard>,
    ) -> Result<Self, TokenError> {
        let name = QName::read(bytes, at, hazard)?;
        let open = value_start(bytes, name.span.end as usize)?;
        let quote = match bytes.get(open) {
            Some(&quote @ (b'\'' | b'"')) => quote,
            Some(_) => return FaultKind::AttributeUnquoted.stop(open),
            None => return Err(TokenError::Partial),
        };
        let end = text::value(bytes, open + 1, quote, hazard)?;
        let value = name::span(open + 1, end);
        Ok(Self { name, value })
    }
}

/// Steps over the `=` of an attribute whose name ends at `at`, and white space around it.
#[inline(always)]
fn value_start(bytes: &[u8], at: usize) -> Result<usize, TokenError> {
    // By far the most frequent form has no space.
    if let Some([b'=', b'\'' | b'"', ..]) = bytes.get(at..) {
        return Ok(at + 1);
    }
    let equals = chars::skip_space(bytes, at);
    match bytes.get(equals) {
        Some(b'=') => Ok(chars::skip_space(bytes, equals + 1)),
        Some(_) => FaultKind::AttributeWithoutValue.stop(equals),
        None => Err(TokenError::Partial),
    }
}

// === impl StartTag ===

impl StartTag {
    /// Reads the start tag or empty-element tag whose `<` is at `at`, and stores at most `max`
    /// attributes in `attributes`. Sets `hazard` to anything in the tag that some receivers reject.
    #[inline]
    pub(super) fn read(
        bytes: &[u8],
        at: usize,
        attributes: &mut Vec<Attribute>,
        max: u32,
        hazard: &mut Option<Hazard>,
    ) -> Result<Self, TokenError> {
        attributes.clear();
        let name = QName::read(bytes, at + 1, hazard)?;
        let mut tag = Self {
            name,
            end: name.span.end as usize,
            empty: false,
            declares: false,
            has_prefix: name.has_prefix(),
        };
        while !tag.close(bytes)? {
            let at = chars::skip_space(bytes, tag.end);
            if at == tag.end {
                return FaultKind::AttributeWithoutSpace.stop(at);
            }
            tag.end = at;
            if tag.close(bytes)? {
                break;
            }
            let attribute = Attribute::read(bytes, at, hazard)?;
            if attributes.len() >= max as usize {
                return FaultKind::TooManyAttributes.stop(at);
            }
            tag.declares |= attribute.is_declaration(bytes);
            tag.has_prefix |= attribute.name.has_prefix();
            tag.end = attribute.value.end as usize + 1;
            attributes.push(attribute);
        }
        check_unique(bytes, attributes)?;
        Ok(tag)
    }

    /// Steps over `>` or `/>` if that comes next.
    #[inline(always)]
    fn close(&mut self, bytes: &[u8]) -> Result<bool, TokenError> {
        match bytes.get(self.end..) {
            Some([b'>', ..]) => self.end += 1,
            Some([b'/', b'>', ..]) => {
                self.end += 2;
                self.empty = true;
            }
            Some([b'/', _, ..]) => return FaultKind::Slash.stop(self.end),
            None | Some([] | [b'/']) => return Err(TokenError::Partial),
            Some(_) => return Ok(false),
        }
        Ok(true)
    }
}

/// Up to this many attributes, comparing fingerprints is faster than sorting.
const MAX_LINEAR_SCAN: usize = 16;

#[cold]
fn check_unique_sorted(bytes: &[u8], attributes: &[Attribute]) -> Result<(), Fault> {
    let names = attributes.iter().map(|attribute| attribute.name.span);
    let mut names: Vec<(&[u8], u32)> = names.map(|span| (span.of(bytes), span.start)).collect();
    names.sort_unstable();
    let mut pairs = names.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    match pairs.next() {
        Some(pair) => Err(FaultKind::DuplicateAttribute.at(pair[1].1 as usize)),
        None => Ok(()),
    }
}

/// Checks that no two attributes have the same name as written.
#[inline]
fn check_unique(bytes: &[u8], attributes: &[Attribute]) -> Result<(), Fault> {
    if attributes.len() > MAX_LINEAR_SCAN {
        return check_unique_sorted(bytes, attributes);
    }
    // One bit per fingerprint. An unset bit proves that the name is new.
    let mut seen = 0_u64;
    for (index, attribute) in attributes.iter().enumerate() {
        let bit = 1_u64 << attribute.name.fingerprint();
        if seen & bit != 0 {
            let mut before = attributes.iter().take(index);
            if before.any(|other| other.name.is(attribute.name, bytes)) {
                return Err(FaultKind::DuplicateAttribute.at(attribute.name.span.start as usize));
            }
        }
        seen |= bit;
    }
    Ok(())
}

// === impl TagSearch ===

impl TagSearch {
    /// A search from the `<` at `at` on.
    pub(super) const fn new(at: usize) -> Self {
        Self {
            at: at + 1,
            quote: 0,
        }
    }

    pub(super) const fn position(self) -> usize {
        self.at
    }

    /// Continues the search; `bytes` must extend those of the previous call. Returns true when the
    /// `>` is found.
    pub(super) fn resume(&mut self, bytes: &[u8]) -> Result<bool, Fault> {
        while let Some(at) = self.next_delimiter(bytes) {
            self.at = at + 1;
            match bytes.get(at) {
                Some(b'<') => return Err(FaultKind::BracketInTag.at(at)),
                Some(b'>') if self.quote == 0 => return Ok(true),
                Some(&quote) if self.quote == 0 => self.quote = quote,
                _ => self.quote = 0,
            }
        }
        self.at = bytes.len();
        Ok(false)
    }

    fn next_delimiter(self, bytes: &[u8]) -> Option<usize> {
        let rest = bytes.get(self.at..)?;
        let found = if self.quote == 0 {
            rest.iter().position(|&byte| chars::is(byte, TAG_DELIMITER))
        } else {
            memchr2(self.quote, b'<', rest)
        };
        found.map(|found| self.at + found)
    }
}
