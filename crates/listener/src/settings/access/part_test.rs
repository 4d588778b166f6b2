use precis_profiles::precis_core::profile::PrecisFastInvocation;
use precis_profiles::{OpaqueString, UsernameCaseMapped};
use regex::Regex;

use super::glob;
use crate::xmpp::jid::{self, JidError, PreparedJid};
use crate::xmpp::{Domain, fold};

/// A part of a JID, as the options of a pattern name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JidPart {
    /// `user`: the localpart.
    User,
    /// `server`: the domain.
    Server,
    /// `resource`
    Resource,
}

/// What one part of a JID, prepared, must be. A part that is missing counts as empty.
#[derive(Debug, Clone)]
pub enum PartTest {
    /// The same as this, which is prepared too.
    Is(Box<str>),
    /// Somewhere in it the expression matches.
    Regexp(Regex),
}

/// A regular expression or a shell pattern that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RegexpError(String);

// === impl JidPart ===

impl JidPart {
    pub(super) fn of<'a>(self, jid: &'a PreparedJid<'_>) -> &'a str {
        match self {
            Self::User => jid.local(),
            Self::Server => jid.domain(),
            Self::Resource => jid.resource(),
        }
    }
}

// === impl PartTest ===

impl PartTest {
    /// `part` is `value`, however either is spelt. An empty value asks for a JID without that part.
    ///
    /// # Errors
    ///
    /// When no JID has `value` for that part.
    pub fn is(part: JidPart, value: &str) -> Result<Self, JidError> {
        let prepared = match part {
            JidPart::User | JidPart::Resource if value.is_empty() => Box::default(),
            // A rule may name any RFC 7622 address, including those that stringprep rejects.
            JidPart::User if !value.is_ascii() && is_precis_local(value) => {
                fold(value, true).into()
            }
            JidPart::Resource if !value.is_ascii() && OpaqueString::enforce(value).is_ok() => {
                fold(value, false).into()
            }
            JidPart::User => jid::prepared_local(value)?.into(),
            JidPart::Server => Domain::of_address(value)?.as_str().into(),
            JidPart::Resource => jid::prepared_resource(value)?.into(),
        };
        Ok(Self::Is(prepared))
    }

    /// A regular expression, taken as it is: against localparts and domains, which are in lower
    /// case when they are prepared, one with capitals matches nothing. Not anchored.
    ///
    /// # Errors
    ///
    /// When it is malformed, too large, or uses what only backtracking engines have:
    /// back-references, look-around.
    pub fn regexp(expression: &str) -> Result<Self, RegexpError> {
        Regex::new(expression)
            .map(Self::Regexp)
            .map_err(|error| RegexpError(in_one_line(&error)))
    }

    /// A shell pattern for `part`: `*` any text, `?` any character, `[a-z]` and `[!a-z]` one
    /// character of a set, all else itself. The pattern is folded like the part.
    ///
    /// # Errors
    ///
    /// When a `[` is not closed, or a range ends before it begins.
    pub fn glob(part: JidPart, pattern: &str) -> Result<Self, RegexpError> {
        Self::regexp(&match part {
            JidPart::User => glob::expression(pattern, |text| fold(text, true)),
            JidPart::Server => {
                glob::expression(pattern, |text| fold(text, true).replace('。', "."))
            }
            JidPart::Resource => glob::expression(pattern, |text| fold(text, false)),
        })
    }

    pub(super) fn passes(&self, part: &str) -> bool {
        match self {
            Self::Is(value) => **value == *part,
            Self::Regexp(expression) => expression.is_match(part),
        }
    }
}

impl PartialEq for PartTest {
    /// Equal if they were written the same.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Is(a), Self::Is(b)) => a == b,
            (Self::Regexp(a), Self::Regexp(b)) => a.as_str() == b.as_str(),
            _ => false,
        }
    }
}

impl Eq for PartTest {}

/// What is wrong, without the picture of where that syntax errors come with.
fn in_one_line(error: &regex::Error) -> String {
    let message = error.to_string();
    let last = message.lines().last().unwrap_or_default();
    last.strip_prefix("error: ").unwrap_or(last).to_owned()
}

fn is_precis_local(value: &str) -> bool {
    UsernameCaseMapped::enforce(value)
        .is_ok_and(|local| !local.contains(['"', '&', '\'', '/', ':', '<', '>', '@']))
}
