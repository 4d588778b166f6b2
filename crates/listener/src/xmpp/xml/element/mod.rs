//! Incremental validation of one first-level element. `plain` is the fast path.

mod plain;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use memchr::{memchr, memchr2, memmem};

use super::error::{Fault, FaultKind, TokenError};
use super::hazard::{Hazard, MAX_VALUE};
use super::name::{QName, span};
use super::namespaces::{COMPONENT_ACCEPT, Namespaces, STREAMS, is_content};
use super::scope::{HeaderScope, Rewrite};
use super::stanza::{Span, Stanza, StanzaKind};
use super::tag::{Attribute, StartTag, TagSearch};
use super::text::unescape_attribute;
use super::{Limits, name, namespaces, text};

/// Parses one first-level element token by token, and checks each token once it is complete. All
/// positions are relative to the element's first byte.
///
/// The result must not depend on how the input is split. An error in a token is therefore reported
/// only when the end of that token has arrived.
#[derive(Debug)]
pub(super) struct ElementParser {
    /// The start of the next token. Everything before it is checked.
    at: usize,
    /// The progress of the search for that token's end.
    search: TokenSearch,
    open: Vec<OpenTag>,
    namespaces: Namespaces,
    /// The attributes of the current tag. A field, to reuse the allocation.
    attributes: Vec<Attribute>,
    stanza: Stanza,
    /// See [`super::Framer::lenient`].
    pub(super) is_lenient: bool,
    /// Bytes scanned, including repeats.
    #[cfg(test)]
    pub(super) scanned: usize,
}

#[derive(Debug, Clone, Copy)]
enum TokenSearch {
    /// No search is in progress.
    None,
    /// For the `<` after character data.
    Text(usize),
    /// For the `>` of a start tag.
    StartTag(TagSearch),
    /// For the `>` of an end tag.
    EndTag(usize),
    /// For the end of a CDATA section.
    Cdata(usize),
}

/// An element whose end tag has not been read.
#[derive(Debug, Clone, Copy)]
struct OpenTag {
    name: QName,
    /// Prefixes declared before it was opened.
    outer_prefixes: u32,
}

/// Nesting levels that a forwarded stanza must leave free, so that a receiver can echo it inside
/// its own elements without exceeding the depth limit (contract X4).
const ECHO_DEPTH_RESERVE: usize = 9;

const EMPTY: Span = span(0, 0);

const BLANK_STANZA: Stanza = Stanza {
    kind: StanzaKind::Other,
    span: EMPTY,
    name: EMPTY,
    start_tag: EMPTY,
    from: None,
    to: None,
    kind_attribute: None,
    id: None,
    rewrite: Rewrite::NONE,
    hazard: None,
};

impl ElementParser {
    pub(super) fn new() -> Self {
        Self {
            at: 0,
            search: TokenSearch::None,
            open: Vec::new(),
            namespaces: Namespaces::default(),
            attributes: Vec::new(),
            stanza: BLANK_STANZA,
            is_lenient: false,
            #[cfg(test)]
            scanned: 0,
        }
    }

    /// Whether an element is partly parsed.
    #[inline]
    pub(super) const fn has_begun(&self) -> bool {
        self.at > 0 || !matches!(self.search, TokenSearch::None)
    }

    /// Discards the partly parsed element.
    pub(super) fn reset(&mut self) {
        self.at = 0;
        self.search = TokenSearch::None;
        self.open.clear();
        self.namespaces.truncate(0);
    }

    /// The name of the innermost open element.
    pub(super) fn innermost<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        self.open.last().map(|open| open.name.span.of(bytes))
    }

    /// The last completed element.
    pub(super) const fn stanza(&self) -> &Stanza {
        &self.stanza
    }

    /// Continues parsing. `bytes` start at the element's `<` and extend those of the previous call.
    /// Returns true when the element is complete and available from [`Self::stanza`].
    #[inline]
    pub(super) fn advance(
        &mut self,
        bytes: &[u8],
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Result<bool, Fault> {
        if !matches!(self.search, TokenSearch::None) && !self.resume_search(bytes)? {
            return Ok(false);
        }
        while !self.skip_plain(bytes, scope, limits) {
            match self.token(bytes, scope, limits) {
                Ok(end) => {
                    self.count_scanned(end - self.at);
                    self.at = end;
                }
                Err(TokenError::Partial) => return Ok(false),
                Err(TokenError::Fault(fault)) => return Err(fault),
            }
            if self.open.is_empty() {
                break;
            }
        }
        self.complete(scope);
        Ok(true)
    }

    #[inline]
    fn complete(&mut self, scope: &HeaderScope) {
        self.stanza.span = span(0, self.at);
        let rewrite = self.stanza.rewrite;
        if rewrite.is_needed() && self.stanza.hazard.is_none() {
            self.stanza.hazard = scope.hazard(rewrite, self.at, self.is_lenient);
        }
        self.at = 0;
    }

    /// Reads the token at [`Self::at`] and returns its end.
    #[inline(never)]
    fn token(
        &mut self,
        bytes: &[u8],
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Result<usize, TokenError> {
        match bytes.get(self.at..).unwrap_or_default() {
            [] | [b'<'] => Err(TokenError::Partial),
            [b'<', b'/', ..] => self.end_tag(bytes),
            [b'<', b'!', ..] => self.cdata(bytes),
            [b'<', b'?', ..] => FaultKind::Instruction.stop(self.at),
            [b'<', ..] => self.start_tag(bytes, scope, limits),
            _ => match text::run(bytes, self.at) {
                Err(stop) => self.unfinished_text(bytes, stop),
                end => end,
            },
        }
    }

    /// Resumes the search for the end of the token at [`Self::at`]. Returns false if it has not
    /// arrived.
    #[cold]
    fn resume_search(&mut self, bytes: &[u8]) -> Result<bool, Fault> {
        let rest = |from: usize| bytes.get(from..).unwrap_or_default();
        let (from, found) = match &mut self.search {
            TokenSearch::None => return Ok(true),
            TokenSearch::StartTag(search) => {
                let from = search.position();
                (from, search.resume(bytes)?)
            }
            TokenSearch::Text(from) => (*from, memchr(b'<', rest(*from)).is_some()),
            TokenSearch::EndTag(from) => (*from, finds_end(rest(*from), *from)?),
            TokenSearch::Cdata(from) => (*from, memmem::find(rest(*from), b"]]>").is_some()),
        };
        self.count_scanned(bytes.len().saturating_sub(from));
        if let TokenSearch::Text(from) | TokenSearch::EndTag(from) | TokenSearch::Cdata(from) =
            &mut self.search
        {
            // The `]]>` of a CDATA section may be split across reads.
            *from = bytes.len().saturating_sub(2).max(*from);
        }
        if found {
            self.search = TokenSearch::None;
        }
        Ok(found)
    }

    /// Handles character data that is incomplete or invalid.
    #[cold]
    fn unfinished_text(&mut self, bytes: &[u8], stop: TokenError) -> Result<usize, TokenError> {
        let rest = bytes.get(self.at..).unwrap_or_default();
        match (stop, memchr(b'<', rest)) {
            (TokenError::Fault(_), Some(_)) => Err(stop),
            _ => self.partial(bytes, TokenSearch::Text(bytes.len())),
        }
    }

    #[inline]
    fn start_tag(
        &mut self,
        bytes: &[u8],
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Result<usize, TokenError> {
        let max = limits.max_attributes;
        let mut hazard = None;
        let tag = match StartTag::read(bytes, self.at, &mut self.attributes, max, &mut hazard) {
            Ok(tag) => tag,
            Err(stop) => return self.unfinished_tag(bytes, stop),
        };
        if self.open.len() + ECHO_DEPTH_RESERVE >= limits.max_depth as usize {
            if self.open.len() >= limits.max_depth as usize {
                return FaultKind::Depth.stop(self.at);
            }
            hazard = Some(Hazard::Deep);
        }
        let outer_prefixes = self.namespaces.len();
        if self.open.is_empty() {
            self.root(bytes, &tag, scope, limits)?;
        } else if tag.declares || tag.has_prefix {
            self.namespaces(bytes, &tag, scope, limits)?;
        }
        self.record_hazard(hazard);
        if tag.end - self.at > MAX_VALUE && has_long_value(&self.attributes) {
            self.record_hazard(Some(Hazard::LongValue));
        }
        if tag.empty {
            self.namespaces.truncate(outer_prefixes);
        } else {
            self.open.push(OpenTag {
                name: tag.name,
                outer_prefixes: outer_prefixes as u32,
            });
        }
        Ok(tag.end)
    }

    #[inline]
    fn record_hazard(&mut self, hazard: Option<Hazard>) {
        if hazard.is_some_and(|hazard| self.reports(hazard)) {
            self.stanza.hazard = hazard;
        }
    }

    const fn reports(&self, hazard: Hazard) -> bool {
        !(self.is_lenient && hazard.is_strict_only())
    }

    /// Handles a start tag that is incomplete or invalid.
    #[cold]
    fn unfinished_tag(&mut self, bytes: &[u8], stop: TokenError) -> Result<usize, TokenError> {
        let mut search = TagSearch::new(self.at);
        match (stop, search.resume(bytes)?) {
            (TokenError::Fault(_), true) => Err(stop),
            _ => self.partial(bytes, TokenSearch::StartTag(search)),
        }
    }

    fn namespaces(
        &mut self,
        bytes: &[u8],
        tag: &StartTag,
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Result<(), Fault> {
        if tag.declares {
            let max = limits.max_prefixes;
            self.namespaces.declare(bytes, &self.attributes, max)?;
            if self.is_lenient {
                let mut declarations = self.attributes.iter().filter(|it| it.is_declaration(bytes));
                if declarations.any(|it| namespaces::has_line_feed(it.value.of(bytes))) {
                    self.stanza.hazard = Some(Hazard::NamespaceLineFeed);
                }
            } else if !namespaces::are_portable(bytes, &self.attributes) {
                self.stanza.hazard = Some(Hazard::Namespace);
            }
        }
        if tag.has_prefix {
            let mut hazard = None;
            let used = |index| self.stanza.rewrite.use_prefix(index);
            self.namespaces
                .check(bytes, tag, &self.attributes, scope, used, &mut hazard)?;
            self.record_hazard(hazard);
        }
        Ok(())
    }

    /// Records the parts of the first-level start tag that routing needs.
    #[inline]
    fn root(
        &mut self,
        bytes: &[u8],
        tag: &StartTag,
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Result<(), Fault> {
        let mut stanza = Stanza {
            name: tag.name.span,
            start_tag: span(self.at, tag.end),
            ..BLANK_STANZA
        };
        let mut default = None;
        let mut has_language = false;
        for attribute in &self.attributes {
            let value = Some(attribute.value);
            match attribute.name.short() {
                name::FROM => stanza.from = value,
                name::TO => stanza.to = value,
                name::TYPE => stanza.kind_attribute = value,
                name::ID => stanza.id = value,
                name::XMLNS => default = value,
                name::XML_LANG => has_language = true,
                _ => {
                    let local = attribute.name.local().of(bytes);
                    stanza.hazard = stanza
                        .hazard
                        .or_else(|| Hazard::of_name(local).filter(|it| self.reports(*it)));
                }
            }
        }
        if !has_language && scope.language.is_some() {
            stanza.rewrite.set(Rewrite::LANGUAGE);
        }
        stanza.kind = kind_of(tag.name.short());
        self.stanza = stanza;
        if !tag.declares && !tag.has_prefix {
            return Ok(());
        }
        self.namespaces(bytes, tag, scope, limits)?;
        self.root_namespace(bytes, tag.name, default, scope, limits)
    }

    fn root_namespace(
        &mut self,
        bytes: &[u8],
        name: QName,
        default: Option<Span>,
        scope: &HeaderScope,
        limits: &Limits,
    ) -> Result<(), Fault> {
        let default = default.map(|raw| unescape_attribute(raw.of(bytes)));
        if default.as_deref().is_some_and(is_content) {
            self.stanza.rewrite.set(Rewrite::DEFAULT_NAMESPACE);
        }
        let bound = self.namespaces.resolve(bytes, name, scope)?;
        let namespace = match bound {
            Some(bound) => bound.namespace(bytes, scope),
            None => default.unwrap_or(Cow::Borrowed(COMPONENT_ACCEPT)),
        };
        let local = name.local().of(bytes);
        self.stanza.kind = StanzaKind::Other;
        if is_content(&namespace) {
            self.stanza.kind = kind_of(if local.len() <= 8 {
                name::key(local)
            } else {
                0
            });
            if bound.is_some() && namespace != COMPONENT_ACCEPT {
                self.stanza.rewrite.set(Rewrite::ROOT_PREFIX);
            }
        } else if namespace == STREAMS && local == b"stream" {
            return Err(FaultKind::SecondHeader.at(self.at));
        } else if namespace == STREAMS && local == b"error" {
            self.stanza.rewrite.set(Rewrite::STREAM_ERROR);
        } else if namespace == STREAMS && !(limits.features && local == b"features") {
            return Err(FaultKind::StreamElement.at(self.at));
        }
        Ok(())
    }

    #[inline]
    fn end_tag(&mut self, bytes: &[u8]) -> Result<usize, TokenError> {
        if self.open.is_empty() {
            return FaultKind::EndTag.stop(self.at);
        }
        let end = self.close(bytes, self.at);
        end.map_or_else(|| self.unfinished_end_tag(bytes), Ok)
    }

    /// Closes the innermost element if its whole end tag is at `at`. Returns the position after
    /// that.
    #[inline(always)]
    fn close(&mut self, bytes: &[u8], at: usize) -> Option<usize> {
        let open = self.open.last()?;
        let end = open.name.end_tag(bytes, at)?;
        self.namespaces.truncate(open.outer_prefixes as usize);
        self.open.pop();
        Some(end)
    }

    /// Handles an end tag that is incomplete or does not match the open element.
    #[cold]
    fn unfinished_end_tag(&mut self, bytes: &[u8]) -> Result<usize, TokenError> {
        let from = self.at + 2;
        if finds_end(bytes.get(from..).unwrap_or_default(), from)? {
            return FaultKind::Mismatch.stop(self.at);
        }
        self.partial(bytes, TokenSearch::EndTag(bytes.len()))
    }

    /// Reads a CDATA section, and rejects any other markup that starts with `<!`.
    #[cold]
    fn cdata(&mut self, bytes: &[u8]) -> Result<usize, TokenError> {
        const OPEN: &[u8] = b"<![CDATA[";
        let rest = bytes.get(self.at..).unwrap_or_default();
        let Some(content) = rest.strip_prefix(OPEN) else {
            return match rest.get(2) {
                _ if OPEN.starts_with(rest) => Err(TokenError::Partial),
                Some(b'-') => FaultKind::Comment.stop(self.at),
                Some(b'[') => FaultKind::Cdata.stop(self.at),
                _ => FaultKind::Dtd.stop(self.at),
            };
        };
        let start = self.at + OPEN.len();
        let Some(len) = memmem::find(content, b"]]>") else {
            let from = bytes.len().saturating_sub(2).max(start);
            return self.partial(bytes, TokenSearch::Cdata(from));
        };
        text::cdata(bytes, start, start + len)?;
        Ok(start + len + 3)
    }

    /// Saves the progress of the search for the token's end.
    fn partial(&mut self, bytes: &[u8], search: TokenSearch) -> Result<usize, TokenError> {
        self.count_scanned(bytes.len() - self.at);
        self.search = search;
        Err(TokenError::Partial)
    }

    #[cfg(test)]
    fn count_scanned(&mut self, bytes: usize) {
        self.scanned += bytes;
    }

    #[cfg(not(test))]
    #[inline(always)]
    #[expect(
        clippy::needless_pass_by_ref_mut,
        clippy::unused_self,
        reason = "counts in tests"
    )]
    fn count_scanned(&mut self, _bytes: usize) {}
}

#[cold]
fn has_long_value(attributes: &[Attribute]) -> bool {
    let mut values = attributes.iter().map(|attribute| attribute.value);
    values.any(|value| value.len() > MAX_VALUE)
}

/// Looks for the `>` of an end tag in `rest`, which begins at `from`.
fn finds_end(rest: &[u8], from: usize) -> Result<bool, Fault> {
    match memchr2(b'>', b'<', rest) {
        Some(at) if rest.get(at) == Some(&b'<') => Err(FaultKind::BracketInTag.at(from + at)),
        found => Ok(found.is_some()),
    }
}

#[inline]
const fn kind_of(local: u64) -> StanzaKind {
    match local {
        name::IQ => StanzaKind::Iq,
        name::MESSAGE => StanzaKind::Message,
        name::PRESENCE => StanzaKind::Presence,
        _ => StanzaKind::Other,
    }
}
