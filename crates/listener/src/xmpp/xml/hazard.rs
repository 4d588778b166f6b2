//! Well-formed XML that is unsafe to forward.

/// Why a well-formed stanza is not forwarded: a common parser would misread it or close its stream
/// (contract G2), or rewriting would enlarge it too much (contract G3). `docs/reference/limits.md`
/// lists what users notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hazard {
    /// It is nested too deeply for a receiver to echo it inside other elements.
    Deep,
    /// A name has a character that only the fifth edition of XML 1.0 allows. Prosody and ejabberd
    /// end their streams on it.
    FifthEditionName,
    /// An attribute or prefix on its start tag is named `from`, apart from a prefix or letter case.
    LikeFrom,
    /// The same with `id`.
    LikeId,
    /// The same with `to`.
    LikeTo,
    /// The same with `type`.
    LikeType,
    /// A name is longer than [`MAX_NAME`](super::name::MAX_NAME).
    LongName,
    /// An attribute value is longer than [`MAX_VALUE`].
    LongValue,
    /// A namespace has a character that URIs forbid, or that some libraries write unescaped.
    Namespace,
    /// A namespace contains a line feed, which ends the stream at ejabberd.
    NamespaceLineFeed,
    /// It inherits more bytes from its stream header than [`max_growth`] allows.
    ExcessiveGrowth,
    /// An attribute value has a carriage return without a line feed, which makes rxml close its
    /// stream.
    ReturnInValue,
    /// `xml:space` is neither `default` nor `preserve`.
    Space,
    /// An attribute appears in two content namespaces, which become one on a component's stream.
    DuplicateInContent,
}

/// Longest attribute value that a `strict` listener forwards, in bytes as written. rxml closes its
/// stream on a longer one.
pub(crate) const MAX_VALUE: usize = 8192;

/// The length of `<message to='a' from='b'/>`: nothing shorter is ever delivered.
const MIN_STANZA_LEN: usize = 26;

/// The bytes that a stanza of `len` bytes may inherit from its stream header, such that it is
/// delivered at most three times as long as it arrived (contract G3).
pub(super) fn max_growth(len: usize) -> usize {
    2 * len.max(MIN_STANZA_LEN)
}

impl Hazard {
    /// The hazard of an extra attribute or declared prefix on the stanza whose local name is
    /// `local`. StAX and dom4j compare only local names; Go's parser lists declarations among the
    /// attributes, and PHP's ignores case.
    #[inline]
    pub(super) fn of_name(local: &[u8]) -> Option<Self> {
        match local.len() {
            2 if local.eq_ignore_ascii_case(b"id") => Some(Self::LikeId),
            2 if local.eq_ignore_ascii_case(b"to") => Some(Self::LikeTo),
            4 if local.eq_ignore_ascii_case(b"from") => Some(Self::LikeFrom),
            4 if local.eq_ignore_ascii_case(b"type") => Some(Self::LikeType),
            _ => None,
        }
    }

    /// Whether servers forward such a stanza, so that only a `strict` listener filters it.
    pub(super) const fn is_strict_only(self) -> bool {
        matches!(
            self,
            Self::LikeId
                | Self::LikeType
                | Self::LongName
                | Self::LongValue
                | Self::Namespace
                | Self::ReturnInValue
                | Self::Space
        )
    }

    /// The error text for the sender.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Deep => "elements are nested so deeply that receivers may refuse them",
            Self::FifthEditionName => {
                "a name has a character that XML 1.0 did not allow there before its fifth edition, \
                 which receivers may enforce"
            }
            Self::LikeFrom => {
                "beside \"from\", an attribute or prefix of the stanza has that name: receivers \
                 may mistake it for the sender"
            }
            Self::LikeId => {
                "beside \"id\", an attribute or prefix of the stanza has that name: receivers \
                 may mistake it for the id"
            }
            Self::LikeTo => {
                "beside \"to\", an attribute or prefix of the stanza has that name: receivers \
                 may mistake it for the addressee"
            }
            Self::LikeType => {
                "beside \"type\", an attribute or prefix of the stanza has that name: receivers \
                 may mistake it for the type"
            }
            Self::LongName => "a name is longer than 1000 bytes, which receivers may refuse",
            Self::LongValue => {
                "an attribute value is longer than 8192 bytes, which receivers may refuse: send it \
                 as text"
            }
            Self::Namespace => {
                "a namespace has a character that no URI has (RFC 3986), or & or ', which receivers may \
                 refuse"
            }
            Self::NamespaceLineFeed => "a namespace contains a line feed",
            Self::ExcessiveGrowth => {
                "the stanza uses namespaces of the stream header that are far longer than itself: \
                 declare them on the stanza"
            }
            Self::ReturnInValue => {
                "a carriage return in an attribute value, which receivers may refuse: write &#13;"
            }
            Self::Space => {
                "xml:space is neither \"default\" nor \"preserve\", which receivers may refuse"
            }
            Self::DuplicateInContent => {
                "an attribute is duplicated in two content namespaces that component streams \
                 treat as one"
            }
        }
    }
}
