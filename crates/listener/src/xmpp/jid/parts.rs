//! Splits a JID into its parts, and names the errors in each.

use std::borrow::Cow;

use crate::xmpp::domain::DomainError;

/// Longest localpart and longest resourcepart in octets (RFC 7622 §3.3, §3.4).
pub const MAX_PART_LEN: usize = 1023;

/// The unprepared parts of a JID, with references resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JidParts<'a> {
    text: Cow<'a, str>,
    /// Position of the `@` after the localpart.
    at: Option<usize>,
    /// Position of the `/` before the resourcepart.
    slash: Option<usize>,
}

impl<'a> JidParts<'a> {
    /// The first `/` begins the resource, the first `@` before it ends the localpart
    /// (RFC 7622 §3.1).
    pub(super) fn split(text: Cow<'a, str>) -> Self {
        let slash = text.find('/');
        let bare = text.get(..slash.unwrap_or(text.len()));
        let at = bare.and_then(|bare| bare.find('@'));
        Self { text, at, slash }
    }

    pub(super) const fn new(text: &'a str, at: Option<usize>, slash: Option<usize>) -> Self {
        Self {
            text: Cow::Borrowed(text),
            at,
            slash,
        }
    }

    /// The localpart.
    #[must_use]
    pub fn local(&self) -> Option<&str> {
        self.at.and_then(|at| self.text.get(..at))
    }

    /// The domain.
    #[must_use]
    pub fn domain(&self) -> &str {
        let start = self.at.map_or(0, |at| at + 1);
        let end = self.slash.unwrap_or(self.text.len());
        self.text.get(start..end).unwrap_or_default()
    }

    /// The resourcepart.
    #[must_use]
    pub fn resource(&self) -> Option<&str> {
        self.slash.and_then(|slash| self.text.get(slash + 1..))
    }
}

/// Why a value is not a JID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JidError {
    /// The domainpart is invalid.
    #[error(transparent)]
    Domain(#[from] DomainError),
    /// Nothing before the `@`.
    #[error("the part before the @ is empty")]
    LocalEmpty,
    /// The localpart has a forbidden character.
    #[error("the part before the @ has a forbidden character")]
    LocalMalformed,
    /// More than [`MAX_PART_LEN`] octets before the `@`.
    #[error("the part before the @ is longer than {MAX_PART_LEN} octets")]
    LocalTooLong,
    /// Some libraries replace or drop this character, which yields a different localpart.
    #[error(
        "many programs take the part before the @ for another one, since they replace or drop \
         U+{:04X}: use a name without it", u32::from(*.0)
    )]
    LocalAmbiguous(char),
    /// Some libraries reject the localpart because of this character.
    #[error(
        "many programs cannot read U+{:04X} before the @, and some end their stream over it: leave \
         it out or encode it", u32::from(*.0)
    )]
    LocalUnreadable(char),
    /// The resourcepart is empty, as written or after stringprep.
    #[error("the resource is empty")]
    ResourceEmpty,
    /// The resourcepart has a forbidden character.
    #[error("the resource has a forbidden character")]
    ResourceMalformed,
    /// More than [`MAX_PART_LEN`] octets after the `/`.
    #[error("the resource is longer than {MAX_PART_LEN} octets")]
    ResourceTooLong,
    /// Some libraries reject the resourcepart because of this character.
    #[error(
        "many programs cannot read U+{:04X} in the resource, and some end their stream over it: \
         leave it out or encode it", u32::from(*.0)
    )]
    ResourceUnreadable(char),
}
