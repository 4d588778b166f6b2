//! Splits a stream into its header and first-level elements.

use std::borrow::Cow;

use bytes::BytesMut;
use memchr::memchr2;

use super::chars::FORBIDDEN;
use super::element::ElementParser;
use super::error::{Fault, FaultKind, XmlError};
use super::header::{HeaderReader, StreamHeader};
use super::name::QName;
use super::scope::HeaderScope;
use super::stanza::Stanza;
use super::tag::StartTag;
use super::{Limits, chars, name, rewrite};

/// Finds and validates the first-level elements of a stream (contract X1 to X3), however the input
/// is split.
///
/// The caller owns the buffer. It calls [`Self::read_header`] until that returns a header, removes
/// the header's bytes, and then calls [`Self::read_elements`] after each read.
///
/// - Unconsumed bytes must be passed again, unchanged, with the new input appended: the framer
///   remembers how far it has scanned.
/// - After [`Outcome::End`] or an error the stream is over, and further calls return the same.
#[derive(Debug)]
pub struct Framer {
    pub(crate) limits: Limits,
    header: HeaderReader,
    scope: HeaderScope,
    element: ElementParser,
    /// The progress of the search for the `>` of the stream's end tag.
    end_searched: usize,
    /// The stream header was an empty-element tag.
    is_empty: bool,
}

/// The result of one call of [`Framer::read_elements`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Bytes consumed from the front of the buffer: complete elements and white space.
    pub consumed: usize,
    /// Why the call stopped.
    pub outcome: Outcome,
}

/// Why [`Framer::read_elements`] stopped. The elements found before are valid in every case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// More input is needed.
    More,
    /// The requested number of elements was found. The buffer may hold more.
    Limit,
    /// The stream's end tag.
    End,
    /// The following bytes are invalid.
    Error(XmlError),
}

impl Framer {
    /// A framer for a stream, which begins with its header.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            header: HeaderReader::default(),
            scope: HeaderScope::default(),
            element: ElementParser::new(),
            end_searched: 0,
            is_empty: false,
        }
    }

    /// A framer for first-level elements that need nothing from a stream header, such as stanzas
    /// that have been rewritten. [`Limits::forwarded`] suits them.
    #[must_use]
    pub fn for_stanzas(limits: Limits) -> Self {
        Self::new(limits)
    }

    /// Marks a stanza as [hazardous](Stanza::is_hazardous) only if it is unsafe for every receiver.
    /// By default the framer also marks those that only a `strict` listener filters (contract G2).
    #[must_use]
    pub const fn lenient(mut self) -> Self {
        self.element.is_lenient = true;
        self
    }

    /// Reads the stream header at the start of `buffer`, after any XML declaration and white space.
    /// Returns `None` if it is incomplete. The caller must then remove the header's `len` bytes,
    /// and check its name and namespaces.
    ///
    /// # Errors
    ///
    /// When `buffer` starts with something else, or the header is malformed or too long.
    pub fn read_header(&mut self, buffer: &[u8]) -> Result<Option<StreamHeader>, XmlError> {
        let read = self.header.read(buffer, &self.limits);
        let Some((header, scope)) = read.map_err(|fault| fault.explain(buffer))? else {
            return Ok(None);
        };
        self.scope = scope;
        self.is_empty = header.is_empty;
        Ok(Some(header))
    }

    /// Appends to `out` the complete first-level elements at the start of `buffer`, at most
    /// `limit` of them.
    pub fn read_elements(
        &mut self,
        buffer: &[u8],
        limit: usize,
        out: &mut Vec<Stanza>,
    ) -> Progress {
        if self.is_empty {
            return Progress {
                consumed: 0,
                outcome: Outcome::End,
            };
        }
        // Offsets must fit in 32 bits.
        let buffer = buffer.get(..u32::MAX as usize).unwrap_or(buffer);
        let full = out.len().saturating_add(limit);
        let mut at = 0;
        let outcome = loop {
            if !self.element.has_begun() {
                at = chars::skip_space(buffer, at);
                match buffer.get(at..).unwrap_or_default() {
                    [] | [b'<'] => break Outcome::More,
                    [b'<', b'/', ..] if out.len() < full => {
                        break self.end_of_stream(buffer, &mut at);
                    }
                    [b'<', b'!' | b'?', ..] | [..=b';' | b'='.., ..] => {
                        break self.no_element(buffer, at);
                    }
                    [b'<', ..] if out.len() >= full => break Outcome::Limit,
                    [b'<', ..] => {}
                }
            }
            match self.read_element(buffer, at) {
                Ok(true) => {
                    let stanza = self.element.stanza().moved(at as u32);
                    at = stanza.span.end as usize;
                    out.push(stanza);
                }
                Ok(false) => break Outcome::More,
                Err(fault) => break self.error(buffer, at, fault),
            }
        };
        Progress {
            consumed: at,
            outcome,
        }
    }

    /// Whether [`Self::rewrite`] would change `stanza`. False for a
    /// [hazardous](Stanza::is_hazardous) stanza, which is never forwarded.
    #[must_use]
    #[inline]
    pub fn needs_rewrite(&self, stanza: &Stanza) -> bool {
        stanza.rewrite.is_needed() && !stanza.is_hazardous()
    }

    /// Appends a self-contained copy of `stanza` to `out`, and returns its spans there.
    ///
    /// The copy has the same namespaces and language on any stream (contract X5). Unless the stanza
    /// is [hazardous](Stanza::is_hazardous), the copy is at most three times as long (contract G3).
    pub fn rewrite(&self, buffer: &[u8], stanza: &Stanza, out: &mut BytesMut) -> Stanza {
        rewrite::rewrite(&self.scope, buffer, stanza, out)
    }

    /// Reduces the invalid element at the start of `buffer` to an empty one with only the
    /// attributes that a bounce needs. Returns `None` if even those cannot be read.
    pub(crate) fn without_content(&mut self, buffer: &[u8]) -> Option<(BytesMut, Stanza)> {
        self.element.reset();
        let mut attributes = Vec::new();
        // The start tag itself may be invalid or too long. The attributes before the error are
        // kept.
        let _ = StartTag::read(buffer, 0, &mut attributes, u32::MAX, &mut None);
        let name = QName::read(buffer, 1, &mut None).ok()?;
        let prefix = name.prefix().map(|prefix| prefix.of(buffer));
        let mut alone = [b"<", name.span.of(buffer)].concat();
        for attribute in attributes {
            let declared = attribute.declared_prefix(buffer);
            let is_needed = match attribute.name.short() {
                name::FROM | name::TO | name::ID | name::TYPE | name::XMLNS => true,
                _ => declared.is_some() && declared == prefix,
            };
            if is_needed {
                alone.extend_from_slice(attribute.whole(buffer).of(buffer));
            }
        }
        alone.extend_from_slice(b"/>");
        let mut found = Vec::with_capacity(1);
        self.read_elements(&alone, 1, &mut found);
        let mut bytes = BytesMut::new();
        let stanza = self.rewrite(&alone, found.first()?, &mut bytes);
        Some((bytes, stanza))
    }

    /// Bytes scanned in elements, including repeats.
    #[cfg(test)]
    pub(super) const fn scanned(&self) -> usize {
        self.element.scanned
    }

    /// Continues parsing the element at `at`. Returns true when it is complete.
    #[inline]
    fn read_element(&mut self, buffer: &[u8], at: usize) -> Result<bool, Fault> {
        let rest = buffer.get(at..).unwrap_or_default();
        let max = self.limits.stanza_bytes();
        let bytes = rest.get(..max).unwrap_or(rest);
        let is_complete = self.element.advance(bytes, &self.scope, &self.limits)?;
        if !is_complete && rest.len() > max {
            return Err(FaultKind::StanzaTooLong.at(max));
        }
        Ok(is_complete)
    }

    /// Reads the stream's end tag at `at`.
    fn end_of_stream(&mut self, buffer: &[u8], at: &mut usize) -> Outcome {
        let rest = buffer.get(*at..).unwrap_or_default();
        let bounded = rest.get(..self.limits.stanza_bytes()).unwrap_or(rest);
        let found = memchr2(
            b'>',
            b'<',
            bounded.get(self.end_searched.max(2)..).unwrap_or_default(),
        );
        if found.is_none() {
            self.end_searched = bounded.len();
            if rest.len() > bounded.len() {
                return self.error(buffer, *at, FaultKind::EndTagTooLong.at(0));
            }
            return Outcome::More;
        }
        let name = self.scope.root.as_deref().unwrap_or_default();
        match name::end_tag(bounded, 0, name) {
            Some(len) if !name.is_empty() => {
                *at += len;
                Outcome::End
            }
            _ => self.error(buffer, *at, FaultKind::EndTag.at(0)),
        }
    }

    /// Reports the error for input at `at` that cannot start an element.
    fn no_element(&mut self, buffer: &[u8], at: usize) -> Outcome {
        let kind = match buffer.get(at..).unwrap_or_default() {
            [b'<', b'!'] => return Outcome::More,
            [b'<', b'?', ..] => FaultKind::Instruction,
            [b'<', b'!', b'-', ..] => FaultKind::Comment,
            [b'<', b'!', b'[', ..] => FaultKind::TextBetween,
            [b'<', ..] => FaultKind::Dtd,
            [byte, ..] if chars::is(*byte, FORBIDDEN) => FaultKind::ForbiddenByte,
            // No UTF-8 sequence starts with these bytes.
            [0x80..0xC2 | 0xF5.., ..] => FaultKind::ForbiddenByte,
            _ => FaultKind::TextBetween,
        };
        self.error(buffer, at, kind.at(0))
    }

    fn error(&mut self, buffer: &[u8], at: usize, fault: Fault) -> Outcome {
        let element = buffer.get(at..).unwrap_or_default();
        let mut error = fault.explain(element);
        if let (FaultKind::Mismatch, Some(name)) = (fault.kind, self.element.innermost(element)) {
            let name = String::from_utf8_lossy(name.get(..64).unwrap_or(name));
            error.text = Cow::Owned(format!("{}, <{name}>", error.text));
        }
        self.element.reset();
        Outcome::Error(error)
    }
}
