//! XML errors: the public [`XmlError`], and the compact [`Fault`] that the parser passes around.

use std::borrow::Cow;

use crate::xmpp::stream_condition::StreamCondition;

/// The category of an XML error, which determines the stream error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum XmlErrorKind {
    /// Text other than whitespace between first-level elements, or an unexpected element of the
    /// streams namespace → `bad-format`.
    BadFormat,
    /// Not XML, but a recognised other protocol → `not-well-formed`.
    LooksLike(Protocol),
    /// Well-formed, but not namespace-well-formed → `not-well-formed`.
    Namespace,
    /// Not well-formed → `not-well-formed`.
    NotWellFormed,
    /// A bound of [`Limits`](super::Limits) is exceeded → `policy-violation`.
    Policy,
    /// A comment, processing instruction or DTD (RFC 6120 §11.1) → `restricted-xml`.
    Restricted,
    /// A second stream header (contract S9) → `policy-violation`.
    SecondHeader,
    /// An encoding other than UTF-8 (RFC 6120 §11.6) → `unsupported-encoding`.
    UnsupportedEncoding,
}

impl XmlErrorKind {
    /// The stream error to send to the peer (contract X1 to X3, S4, S9).
    #[must_use]
    pub const fn condition(self) -> StreamCondition {
        match self {
            Self::BadFormat => StreamCondition::BadFormat,
            Self::LooksLike(_) | Self::Namespace | Self::NotWellFormed => {
                StreamCondition::NotWellFormed
            }
            Self::Policy | Self::SecondHeader => StreamCondition::PolicyViolation,
            Self::Restricted => StreamCondition::RestrictedXml,
            Self::UnsupportedEncoding => StreamCondition::UnsupportedEncoding,
        }
    }
}

/// Another protocol, recognised by the first bytes of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// An HTTP request.
    Http,
    /// A PROXY protocol header, version 1 or 2.
    Proxy,
    /// A TLS client hello.
    Tls,
}

/// Why the bytes of a stream cannot be accepted. Fatal to the stream (RFC 6120 §4.9.1.1).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text} (byte {at})")]
pub struct XmlError {
    /// The category.
    pub kind: XmlErrorKind,
    /// A human-readable description. It may quote the peer, so escape it.
    pub text: Cow<'static, str>,
    /// The byte offset from the start of the first-level element or, for an error in the stream
    /// header, of the connection's input.
    pub at: u32,
}

/// Why a token could not be read. It fits in a register, for the hot path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenError {
    /// The token is incomplete.
    Partial,
    /// The token is invalid.
    Fault(Fault),
}

/// An XML error and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) at: u32,
}

/// The errors that the parser detects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    DuplicateAttribute,
    AttributeUnquoted,
    AttributeWithoutSpace,
    AttributeWithoutValue,
    BracketInTag,
    BracketInValue,
    Cdata,
    CdataEndInText,
    CharacterReference,
    Comment,
    ControlInText,
    ControlInValue,
    Declaration,
    DeclarationNotFirst,
    Depth,
    Dtd,
    EndTag,
    EndTagTooLong,
    Encoding,
    ForbiddenByte,
    ForbiddenCharacter,
    HeaderTooLong,
    Instruction,
    LooksLike(Protocol),
    LongReference,
    Mismatch,
    Name,
    NameCharacter,
    NamespaceDeclaration,
    NotXml,
    Prefix,
    PrefixXmlns,
    Reference,
    SecondHeader,
    Slash,
    StanzaTooLong,
    StreamElement,
    TextBetween,
    TooManyAttributes,
    TooManyPrefixes,
    TwoColons,
    Utf16,
    Utf8,
}

impl FaultKind {
    /// This error at position `at`, which fits in 32 bits because the framer reads at most 4 GiB of
    /// a buffer.
    #[cold]
    pub(super) const fn at(self, at: usize) -> Fault {
        let at = at as u32;
        Fault { kind: self, at }
    }

    /// This error as the result of reading a token.
    #[cold]
    pub(super) const fn stop<T>(self, at: usize) -> Result<T, TokenError> {
        Err(TokenError::Fault(self.at(at)))
    }

    const fn error_kind(self) -> XmlErrorKind {
        match self {
            Self::Comment | Self::Dtd | Self::Instruction => XmlErrorKind::Restricted,
            Self::Depth
            | Self::EndTagTooLong
            | Self::HeaderTooLong
            | Self::LongReference
            | Self::StanzaTooLong
            | Self::TooManyAttributes
            | Self::TooManyPrefixes => XmlErrorKind::Policy,
            Self::NamespaceDeclaration | Self::Prefix | Self::PrefixXmlns => {
                XmlErrorKind::Namespace
            }
            Self::Encoding | Self::Utf16 => XmlErrorKind::UnsupportedEncoding,
            Self::LooksLike(protocol) => XmlErrorKind::LooksLike(protocol),
            Self::SecondHeader => XmlErrorKind::SecondHeader,
            Self::StreamElement | Self::TextBetween => XmlErrorKind::BadFormat,
            _ => XmlErrorKind::NotWellFormed,
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::DuplicateAttribute => "a duplicate attribute",
            Self::AttributeUnquoted => "an attribute value without quotes",
            Self::AttributeWithoutSpace => "no white space before an attribute",
            Self::AttributeWithoutValue => "an attribute without a value",
            Self::BracketInTag => "\"<\" in a tag",
            Self::BracketInValue => "\"<\" in an attribute value",
            Self::Cdata => "a malformed CDATA section",
            Self::CdataEndInText => "\"]]>\" in text",
            Self::CharacterReference => "a reference to a character that XML forbids",
            Self::Comment => "comments are not allowed in XMPP",
            Self::ControlInText => "a control character in text",
            Self::ControlInValue => "a control character in an attribute value",
            Self::Declaration => "a malformed XML declaration",
            Self::DeclarationNotFirst => "an XML declaration that is not at the very beginning",
            Self::Depth => "elements are nested too deeply",
            Self::Dtd => "a DTD is not allowed in XMPP",
            Self::EndTag => "an end tag without a start tag",
            Self::EndTagTooLong => "an end tag that is too long",
            Self::Encoding => "XMPP is encoded in UTF-8",
            Self::ForbiddenByte => "a byte that is not allowed in XML",
            Self::ForbiddenCharacter => "a character that XML forbids",
            Self::HeaderTooLong => "the stream header is too long",
            Self::Instruction => "processing instructions are not allowed in XMPP",
            Self::LongReference => {
                "a character reference with more than eight digits, which receivers may refuse"
            }
            Self::LooksLike(Protocol::Http) => "this is not XML but looks like HTTP",
            Self::LooksLike(Protocol::Proxy) => {
                "this is not XML but looks like a PROXY protocol header"
            }
            Self::LooksLike(Protocol::Tls) => {
                "this is not XML but looks like TLS, which this port does not speak"
            }
            Self::Mismatch => "an end tag that does not match the open element",
            Self::Name => "a missing element or attribute name",
            Self::NameCharacter => "a character that XML does not allow in names",
            Self::NamespaceDeclaration => "a namespace declaration that is not allowed",
            Self::NotXml => "this is not XML",
            Self::Prefix => "a prefix that is not declared",
            Self::PrefixXmlns => "an element with the prefix xmlns",
            Self::Reference => "\"&\" that begins no predefined entity or character reference",
            Self::SecondHeader => "a second stream header",
            Self::Slash => "\"/\" in a tag",
            Self::StanzaTooLong => "the stanza is longer than this listener allows",
            Self::StreamElement => "an element of the streams namespace that no component sends",
            Self::TextBetween => "text between stanzas",
            Self::TooManyAttributes => "too many attributes",
            Self::TooManyPrefixes => "too many namespace prefixes",
            Self::TwoColons => "a name with two colons",
            Self::Utf16 => "this looks like UTF-16; XMPP is encoded in UTF-8",
            Self::Utf8 => "invalid UTF-8",
        }
    }
}

impl From<Fault> for TokenError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl Fault {
    /// Converts to an [`XmlError`], and names the offending character of an invalid name. The
    /// position is an offset into `bytes`.
    #[cold]
    pub(super) fn explain(self, bytes: &[u8]) -> XmlError {
        let mut error = XmlError::from(self);
        if self.kind == FaultKind::NameCharacter
            && let Some(char) = char_at(bytes, self.at as usize)
        {
            error.text = format!("{}: U+{:04X}", error.text, u32::from(char)).into();
        }
        error
    }
}

fn char_at(bytes: &[u8], at: usize) -> Option<char> {
    let rest = bytes.get(at..)?;
    let chunk = rest.get(..4).unwrap_or(rest).utf8_chunks().next()?;
    chunk.valid().chars().next()
}

impl From<Fault> for XmlError {
    fn from(fault: Fault) -> Self {
        Self {
            kind: fault.kind.error_kind(),
            text: fault.kind.text().into(),
            at: fault.at,
        }
    }
}
