//! Parses the XML declaration and the stream header.

use memchr::memmem;

use super::error::{Fault, FaultKind, Protocol, TokenError};
use super::hazard::Hazard;
use super::name::QName;
use super::namespaces::Namespaces;
use super::scope::{HeaderScope, Prefix, namespace_hash};
use super::tag::{Attribute, StartTag, TagSearch};
use super::text::unescape_attribute;
use super::{Limits, chars, namespaces};

/// The opening tag of a stream, its values unescaped.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamHeader {
    /// Bytes up to and including the `>`, the XML declaration included.
    pub len: usize,
    /// The local name, which is `stream` in a valid header.
    pub local: String,
    /// The namespace of its name.
    pub namespace: Option<String>,
    /// The default namespace that it declares.
    pub content_namespace: Option<String>,
    /// `to`: the name that the component asks for.
    pub to: Option<String>,
    /// `from`.
    pub from: Option<String>,
    /// `id`.
    pub id: Option<String>,
    /// `version`.
    pub version: Option<String>,
    /// `xml:lang`.
    pub xml_lang: Option<String>,
    /// Whether MongooseIM's `is_subdomain` attribute is exactly `true` (contract R4).
    pub is_subdomain: bool,
    /// Whether it is an empty-element tag, which also ends the stream.
    pub is_empty: bool,
}

/// Incrementally reads the XML declaration and the stream header.
#[derive(Debug, Default)]
pub(super) struct HeaderReader {
    /// The end of the declaration and white space read so far.
    at: usize,
    /// The progress of the search for the end of the declaration.
    searched: usize,
    /// The search for the end of the header.
    tag: Option<TagSearch>,
}

impl HeaderReader {
    /// Continues parsing. `bytes` must extend those of the previous call.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<(StreamHeader, HeaderScope)>, Fault> {
        let max = limits.max_header_size as usize;
        let header = self.read_bounded(bytes.get(..max).unwrap_or(bytes), limits)?;
        if header.is_none() && bytes.len() > max {
            return Err(FaultKind::HeaderTooLong.at(max));
        }
        Ok(header)
    }

    fn read_bounded(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<(StreamHeader, HeaderScope)>, Fault> {
        loop {
            self.at = chars::skip_space(bytes, self.at);
            match bytes.get(self.at..).unwrap_or_default() {
                [] | [b'<'] => return Ok(None),
                [b'<', 0, ..] => return Err(FaultKind::Utf16.at(self.at)),
                [b'<', b'?', ..] => {
                    if !self.declaration(bytes)? {
                        return Ok(None);
                    }
                }
                [b'<', b'!', ..] => return Err(FaultKind::Dtd.at(self.at)),
                [b'<', ..] => return self.root(bytes, limits),
                other => return not_xml(other, self.at).map(|()| None),
            }
        }
    }

    /// Reads the XML declaration. Returns false if it is incomplete.
    fn declaration(&mut self, bytes: &[u8]) -> Result<bool, Fault> {
        const OPEN: &[u8] = b"<?xml";
        let rest = bytes.get(self.at..).unwrap_or_default();
        if OPEN.starts_with(rest) {
            return Ok(false);
        }
        let next = rest.strip_prefix(OPEN).and_then(|rest| rest.first());
        if next.is_none_or(|&byte| !chars::is(byte, chars::SPACE)) {
            return Err(FaultKind::Instruction.at(self.at));
        }
        if self.at > 0 {
            return Err(FaultKind::DeclarationNotFirst.at(self.at));
        }
        let Some(found) = memmem::find(bytes.get(self.searched..).unwrap_or_default(), b"?>")
        else {
            self.searched = bytes.len().saturating_sub(1);
            return Ok(false);
        };
        let end = self.searched + found;
        check_declaration(bytes.get(..end).unwrap_or_default(), OPEN.len())?;
        self.at = end + 2;
        Ok(true)
    }

    fn root(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<(StreamHeader, HeaderScope)>, Fault> {
        let search = self.tag.get_or_insert_with(|| TagSearch::new(self.at));
        if !search.resume(bytes)? {
            return Ok(None);
        }
        let mut attributes = Vec::new();
        let max = limits.max_attributes;
        let tag = match StartTag::read(bytes, self.at, &mut attributes, max, &mut None) {
            Ok(tag) => tag,
            Err(TokenError::Fault(fault)) => return Err(fault),
            Err(TokenError::Partial) => return Ok(None),
        };
        let mut namespaces = Namespaces::default();
        namespaces.declare(bytes, &attributes, max.min(MAX_PREFIXES))?;
        let outside = HeaderScope::default();
        namespaces.check(bytes, &tag, &attributes, &outside, |_| {}, &mut None)?;
        let mut header = header(bytes, &tag, &attributes);
        let bound = namespaces.resolve(bytes, tag.name, &outside)?;
        header.namespace = match bound {
            Some(bound) => Some(bound.namespace(bytes, &outside).into_owned()),
            None => header.content_namespace.clone(),
        };
        let scope = scope(bytes, &tag, &attributes, &header);
        Ok(Some((header, scope)))
    }
}

/// Maximum number of prefixes on a stream header. With these, the language and its own attributes,
/// a forwarded start tag stays within the JDK's limit of 200 attributes.
const MAX_PREFIXES: u32 = 64;

/// Longest valid `xml:lang`, in bytes (RFC 5646 §4.4.1).
const MAX_LANGUAGE: usize = 35;

fn header(bytes: &[u8], tag: &StartTag, attributes: &[Attribute]) -> StreamHeader {
    let text = |raw: &[u8]| unescape_attribute(raw).into_owned();
    let mut header = StreamHeader {
        len: tag.end,
        local: text(tag.name.local().of(bytes)),
        is_empty: tag.empty,
        ..StreamHeader::default()
    };
    for attribute in attributes {
        let value = text(attribute.value.of(bytes));
        match attribute.name.span.of(bytes) {
            b"to" => header.to = Some(value),
            b"from" => header.from = Some(value),
            b"id" => header.id = Some(value),
            b"version" => header.version = Some(value),
            b"xmlns" => header.content_namespace = Some(value),
            b"xml:lang" => header.xml_lang = Some(value),
            b"is_subdomain" => header.is_subdomain = value == "true",
            _ => {}
        }
    }
    header
}

fn scope(
    bytes: &[u8],
    tag: &StartTag,
    attributes: &[Attribute],
    header: &StreamHeader,
) -> HeaderScope {
    let is_prefix = |a: &&Attribute| a.name.prefix().is_some() && a.is_declaration(bytes);
    let prefixes = attributes.iter().filter(is_prefix);
    let prefixes = prefixes.map(|declaration| Prefix {
        name: declaration.name.local().of(bytes).into(),
        namespace: unescape_attribute(declaration.value.of(bytes)).into(),
        hash: namespace_hash(&unescape_attribute(declaration.value.of(bytes))),
        declaration: as_written(bytes, declaration),
        hazard: hazard(bytes, declaration),
    });
    HeaderScope {
        // `xml` may be declared, but never needs to be.
        prefixes: prefixes.filter(|prefix| *prefix.name != *b"xml").collect(),
        root: Some(tag.name.span.of(bytes).into()),
        language: header
            .xml_lang
            .as_deref()
            .filter(|language| is_language(language))
            .map(|language| format!(" xml:lang='{language}'").into_bytes().into()),
    }
}

/// The hazard of copying `declaration` to a stanza. Prefixes share bits, so it may also be copied
/// to stanzas that do not use it.
fn hazard(bytes: &[u8], declaration: &Attribute) -> Option<Hazard> {
    let mut hazard = Hazard::of_name(declaration.name.local().of(bytes));
    // The name is known to be valid; this only collects its hazard.
    let _name = QName::read(bytes, declaration.name.span.start as usize, &mut hazard);
    if namespaces::has_line_feed(declaration.value.of(bytes)) {
        return Some(Hazard::NamespaceLineFeed);
    }
    let is_portable = namespaces::is_portable(declaration.value.of(bytes));
    hazard.or_else(|| (!is_portable).then_some(Hazard::Namespace))
}

/// The attribute with one leading space and its original value and quotes. Escaping the value again
/// could make it six times as long.
fn as_written(bytes: &[u8], attribute: &Attribute) -> Box<[u8]> {
    let quote = bytes.get(attribute.value.end as usize);
    let quote = quote.map_or(&b"'"[..], std::slice::from_ref);
    let (name, value) = (attribute.name.span.of(bytes), attribute.value.of(bytes));
    [b" ", name, b"=", quote, value, quote].concat().into()
}

/// Whether `tag` has the form of a language tag (BCP 47). Other values are harmless on a header,
/// and are not copied to stanzas.
fn is_language(tag: &str) -> bool {
    let mut subtags = tag.split('-');
    let is_subtag = |subtag: &str| {
        matches!(subtag.len(), 1..=8) && subtag.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    tag.len() <= MAX_LANGUAGE && subtags.all(is_subtag)
}

/// Checks the XML declaration, which ends before `?>`, from `at` on.
fn check_declaration(bytes: &[u8], mut at: usize) -> Result<(), Fault> {
    const ORDER: [&[u8]; 3] = [b"version", b"encoding", b"standalone"];
    let malformed = |at| FaultKind::Declaration.at(at);
    let mut expected = ORDER.as_slice();
    loop {
        let next = chars::skip_space(bytes, at);
        if next >= bytes.len() {
            let complete = expected.len() < ORDER.len();
            return if complete { Ok(()) } else { Err(malformed(at)) };
        }
        let attribute = Attribute::read(bytes, next, &mut None)
            .ok()
            .filter(|_| next > at);
        let attribute = attribute.ok_or_else(|| malformed(next))?;
        let name = attribute.name.span.of(bytes);
        let index = expected.iter().position(|expected| *expected == name);
        let skipped = index.ok_or_else(|| malformed(next))?;
        if skipped > 0 && expected.len() == ORDER.len() {
            return Err(malformed(next));
        }
        expected = &expected[skipped + 1..];
        check_declared(name, attribute.value.of(bytes), next)?;
        at = attribute.value.end as usize + 1;
    }
}

fn check_declared(name: &[u8], value: &[u8], at: usize) -> Result<(), Fault> {
    let supported = match name {
        b"version" => value
            .strip_prefix(b"1.")
            .is_some_and(|minor| !minor.is_empty() && minor.iter().all(u8::is_ascii_digit)),
        b"standalone" => matches!(value, b"yes" | b"no"),
        _ if !value.eq_ignore_ascii_case(b"UTF-8") => {
            return Err(FaultKind::Encoding.at(at));
        }
        _ => true,
    };
    if supported {
        return Ok(());
    }
    Err(FaultKind::Declaration.at(at))
}

/// Guesses the protocol of input that does not start with `<`. Returns `Ok` if that needs more
/// input.
fn not_xml(bytes: &[u8], at: usize) -> Result<(), Fault> {
    // Leading white space has been skipped, including that of the PROXY v2 signature.
    const KNOWN: [(&[u8], FaultKind); 15] = [
        (b"\xFE\xFF", FaultKind::Utf16),
        (b"\xFF\xFE", FaultKind::Utf16),
        (b"\0<", FaultKind::Utf16),
        (b"\x16", FaultKind::LooksLike(Protocol::Tls)),
        (b"\0\r\nQUIT\n", FaultKind::LooksLike(Protocol::Proxy)),
        (b"PROXY ", FaultKind::LooksLike(Protocol::Proxy)),
        (b"CONNECT ", FaultKind::LooksLike(Protocol::Http)),
        (b"DELETE ", FaultKind::LooksLike(Protocol::Http)),
        (b"GET ", FaultKind::LooksLike(Protocol::Http)),
        (b"HEAD ", FaultKind::LooksLike(Protocol::Http)),
        (b"OPTIONS ", FaultKind::LooksLike(Protocol::Http)),
        (b"PATCH ", FaultKind::LooksLike(Protocol::Http)),
        (b"POST ", FaultKind::LooksLike(Protocol::Http)),
        (b"PRI ", FaultKind::LooksLike(Protocol::Http)),
        (b"PUT ", FaultKind::LooksLike(Protocol::Http)),
    ];
    if let Some((_, kind)) = KNOWN.iter().find(|(start, _)| bytes.starts_with(start)) {
        return Err(kind.at(at));
    }
    if KNOWN.iter().any(|(start, _)| start.starts_with(bytes)) {
        return Ok(());
    }
    Err(FaultKind::NotXml.at(at))
}

/// Contract S1, S4 and S7: the stream header, each in one piece and byte by byte.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{COMPONENT_ACCEPT, Framer, Outcome, STREAMS, XmlError, XmlErrorKind};

    fn header_each_way(input: &[u8]) -> Result<Option<StreamHeader>, XmlError> {
        let whole = Framer::new(Limits::default()).read_header(input);
        let mut framer = Framer::new(Limits::default());
        let mut bytes = Ok(None);
        for end in 0..=input.len() {
            bytes = framer.read_header(&input[..end]);
            if !matches!(bytes, Ok(None)) {
                break;
            }
        }
        assert_eq!(whole, bytes, "{}", input.escape_ascii());
        bytes
    }

    #[test]
    fn contract_s1_headers_of_all_sorts_are_read() {
        for declaration in [
            "",
            " \n",
            "<?xml version='1.0'?>",
            "<?xml version=\"1.0\" encoding=\"utf-8\" standalone='no' ?>\n",
            "<?xml version='1.1' standalone='yes'?>",
        ] {
            let input = format!(
                "{declaration}<x:stream xmlns='jabber:component:accept' version='1.0' foo='bar'\n \
                 xmlns:x='http://etherx.jabber.org/streams' to='a&amp;b' xml:lang='pl' \
                 is_subdomain='true'>"
            );
            let header = header_each_way(input.as_bytes()).unwrap().unwrap();
            assert_eq!(header.len, input.len());
            assert_eq!(header.local, "stream");
            assert_eq!(header.namespace.as_deref(), Some(STREAMS));
            assert_eq!(header.content_namespace.as_deref(), Some(COMPONENT_ACCEPT));
            assert_eq!(header.to.as_deref(), Some("a&b"));
            assert_eq!(header.version.as_deref(), Some("1.0"));
            assert_eq!(header.xml_lang.as_deref(), Some("pl"));
            assert!(header.is_subdomain && !header.is_empty);
        }
    }

    #[test]
    fn contract_s4_invalid_headers_are_classified() {
        use XmlErrorKind::{
            LooksLike, Namespace, NotWellFormed, Policy, Restricted, UnsupportedEncoding,
        };
        let long = [b"<stream a='", "x".repeat(8192).as_bytes()].concat();
        let spaces = " ".repeat(8193);
        let cases: &[(&[u8], XmlErrorKind)] = &[
            (b"\x16\x03\x01", LooksLike(Protocol::Tls)),
            (b"GET / HTTP/1.1\r\n", LooksLike(Protocol::Http)),
            (b"POST /", LooksLike(Protocol::Http)),
            (b"PROXY TCP4 ", LooksLike(Protocol::Proxy)),
            (b"\r\n\r\n\0\r\nQUIT\n\x21", LooksLike(Protocol::Proxy)),
            (b"\0\0\0\0", NotWellFormed),
            (b"\0\r\nQUIET", NotWellFormed),
            (b"\xff\xff", NotWellFormed),
            (b"\xfe\xff\0<", UnsupportedEncoding),
            (b"POSTAL", NotWellFormed),
            (b"hello", NotWellFormed),
            (b"\xef\xbb\xbf<stream/>", NotWellFormed),
            (b"\xff\xfe<\0", UnsupportedEncoding),
            (b"<\0?\0x\0", UnsupportedEncoding),
            (b"\0<\0?", UnsupportedEncoding),
            (
                b"<?xml version='1.0' encoding='UTF-16'?>",
                UnsupportedEncoding,
            ),
            (
                b"<?xml version='1.0' encoding='ISO-8859-1'?>",
                UnsupportedEncoding,
            ),
            (b"<?xml version='2.0'?>", NotWellFormed),
            (b"<?xml encoding='UTF-8'?>", NotWellFormed),
            (b"<?xml version='1.0'encoding='UTF-8'?>", NotWellFormed),
            (b"<?xml ?>", NotWellFormed),
            (b"<?xml version='1.0 ?>", NotWellFormed),
            (b" <?xml version='1.0'?>", NotWellFormed),
            (b"<?xml version='1.0'?><?xml version='1.0'?>", NotWellFormed),
            (b"<?xml-stylesheet ?>", Restricted),
            (b"<?php", Restricted),
            (b"<!DOCTYPE", Restricted),
            (b"<!--", Restricted),
            (b"</stream:stream>", NotWellFormed),
            (b"<stream:stream>", Namespace),
            (b"<stream a='1' a='2'>", NotWellFormed),
            (b"<stream a='\xff'>", NotWellFormed),
            (b"<stream <", NotWellFormed),
            (&long, Policy),
            (spaces.as_bytes(), Policy),
        ];
        for (input, kind) in cases {
            let error = header_each_way(input).unwrap_err();
            assert_eq!(error.kind, *kind, "{}", input.escape_ascii());
        }
    }

    #[test]
    fn contract_r4_is_subdomain_is_true_and_nothing_else() {
        for (value, expected) in [("true", true), ("1", false), ("TRUE", false), ("", false)] {
            let input = format!("<stream is_subdomain='{value}'>");
            let header = header_each_way(input.as_bytes()).unwrap().unwrap();
            assert_eq!(header.is_subdomain, expected, "{value}");
        }
    }

    #[test]
    fn an_empty_header_ends_the_stream_and_later_input_is_ignored() {
        let mut framer = Framer::new(Limits::default());
        let header = framer.read_header(b"<stream/>").unwrap().unwrap();
        assert!(header.is_empty);
        for next in [&b""[..], b" \n", b" <iq/>", b"\x01"] {
            let progress = framer.read_elements(next, 1, &mut Vec::new());
            assert_eq!((progress.consumed, progress.outcome), (0, Outcome::End));
        }
    }
}
