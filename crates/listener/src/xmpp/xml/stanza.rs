//! Stanzas as spans into a read buffer.

use std::borrow::Cow;

use bytes::Bytes;

use super::text::unescape_attribute;
use super::{Hazard, Rewrite};

/// The name of a first-level element in the stream's content namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StanzaKind {
    /// `<iq/>`
    Iq,
    /// `<message/>`
    Message,
    /// `<presence/>`
    Presence,
    /// Anything else (contract V1), `<handshake/>` included.
    Other,
}

/// The positions in a buffer of a first-level element, and of the attributes that routing needs.
///
/// Attribute spans cover the value as written, without its quotes; references are not resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stanza {
    /// The element type.
    pub kind: StanzaKind,
    /// The whole element.
    pub span: Span,
    /// The element's name as written, prefix included.
    pub name: Span,
    /// The start tag, from `<` to `>`.
    pub start_tag: Span,
    /// The attribute `from`.
    pub from: Option<Span>,
    /// The attribute `to`.
    pub to: Option<Span>,
    /// The attribute `type`.
    pub kind_attribute: Option<Span>,
    /// The attribute `id`.
    pub id: Option<Span>,
    /// The changes that it needs before it is forwarded.
    pub(crate) rewrite: Rewrite,
    /// Why it must not be forwarded.
    pub(crate) hazard: Option<Hazard>,
}

impl Stanza {
    /// The raw value of `from` in `buffer`, or an empty slice.
    #[must_use]
    #[inline]
    pub fn sender_in<'a>(&self, buffer: &'a [u8]) -> &'a [u8] {
        self.from.map_or(&[], |from| from.of(buffer))
    }

    /// The raw value of `to` in `buffer`, or an empty slice.
    #[must_use]
    #[inline]
    pub fn recipient_in<'a>(&self, buffer: &'a [u8]) -> &'a [u8] {
        self.to.map_or(&[], |to| to.of(buffer))
    }

    /// The value of `type` in `buffer` with references resolved, or an empty string.
    #[must_use]
    pub fn type_in<'a>(&self, buffer: &'a [u8]) -> Cow<'a, str> {
        unescape_attribute(self.kind_attribute.map_or(&[], |kind| kind.of(buffer)))
    }

    /// Whether it is `<stream:error/>`, with which the peer aborts the stream (RFC 6120 §4.9).
    #[must_use]
    #[inline]
    pub const fn is_stream_error(&self) -> bool {
        self.rewrite.has(Rewrite::STREAM_ERROR)
    }

    /// Whether it is well-formed, but receivers might misread or reject it (contract G2, G3).
    /// [`SenderRule::check`](crate::SenderRule::check) refuses such a stanza.
    #[must_use]
    pub const fn is_hazardous(&self) -> bool {
        self.hazard.is_some()
    }

    /// A copy with all spans shifted forward `by` bytes, modulo 2³².
    #[inline(always)]
    pub(crate) fn moved(self, by: u32) -> Self {
        self.map_offsets(|it| it.wrapping_add(by))
    }

    /// A copy with `map` applied to both ends of each span.
    #[inline(always)]
    pub(crate) fn map_offsets(self, map: impl Fn(u32) -> u32) -> Self {
        let moved = |span: Span| Span {
            start: map(span.start),
            end: map(span.end),
        };
        Self {
            kind: self.kind,
            span: moved(self.span),
            name: moved(self.name),
            start_tag: moved(self.start_tag),
            from: self.from.map(moved),
            to: self.to.map(moved),
            kind_attribute: self.kind_attribute.map(moved),
            id: self.id.map(moved),
            rewrite: self.rewrite,
            hazard: self.hazard,
        }
    }
}

/// A range of bytes in the buffer that a [`Stanza`] was found in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// First byte.
    pub start: u32,
    /// One past the last byte.
    pub end: u32,
}

impl Span {
    pub(crate) const fn len(self) -> usize {
        self.end.saturating_sub(self.start) as usize
    }

    /// The bytes of `buffer` that it covers; empty if it lies outside.
    #[must_use]
    #[inline]
    pub fn of(self, buffer: &[u8]) -> &[u8] {
        buffer
            .get(self.start as usize..self.end as usize)
            .unwrap_or_default()
    }
}

/// Whole, valid stanzas of one connection, in the order in which they were read.
#[derive(Debug, Clone, Copy)]
pub struct StanzaBatch<'a> {
    /// The bytes into which the spans of `stanzas` point.
    pub bytes: &'a Bytes,
    /// Ascending and not overlapping. Neighbours are often, not always, adjacent in `bytes`.
    pub stanzas: &'a [Stanza],
}
