//! Matches one part of a JID against a value, a regular expression or a MongooseIM glob.

use std::iter;
use std::iter::Peekable;
use std::str::Chars;

use precis_profiles::precis_core::profile::PrecisFastInvocation;
use precis_profiles::{OpaqueString, UsernameCaseMapped};
use regex::Regex;

use crate::xmpp::jid::{JidError, PreparedJid};
use crate::xmpp::{Domain, fold, jid};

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

/// A condition on one prepared part of a JID. A missing part counts as empty.
#[derive(Debug, Clone)]
pub enum PartTest {
    /// The part equals this prepared value.
    Is(Box<str>),
    /// The expression matches anywhere in the part.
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
    /// Matches if `part` equals `value` after preparation. An empty value matches a JID without
    /// that part.
    ///
    /// # Errors
    ///
    /// When `value` is not valid for that part.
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
            JidPart::Server => Domain::prepare_address(value)?.as_str().into(),
            JidPart::Resource => jid::prepared_resource(value)?.into(),
        };
        Ok(Self::Is(prepared))
    }

    /// Matches an unanchored regular expression. The expression is not folded, so capitals never
    /// match a localpart or domain, which are prepared to lower case.
    ///
    /// # Errors
    ///
    /// When it is malformed or too large, or uses back-references or look-around.
    pub fn regexp(expression: &str) -> Result<Self, RegexpError> {
        Regex::new(expression)
            .map(Self::Regexp)
            .map_err(|error| RegexpError(one_line_message(&error)))
    }

    /// Matches a glob: `*` is any text, `?` any character, and `[a-z]` or `[!a-z]` one character of
    /// a set. Everything else is literal. The pattern is folded like `part`.
    ///
    /// # Errors
    ///
    /// When a `[` is not closed, or a range ends before it begins.
    pub fn glob(part: JidPart, pattern: &str) -> Result<Self, RegexpError> {
        Self::regexp(&match part {
            JidPart::User => glob_to_regex(pattern, |text| fold(text, true)),
            JidPart::Server => glob_to_regex(pattern, |text| fold(text, true).replace('。', ".")),
            JidPart::Resource => glob_to_regex(pattern, |text| fold(text, false)),
        })
    }

    pub(super) fn matches_part(&self, part: &str) -> bool {
        match self {
            Self::Is(value) => **value == *part,
            Self::Regexp(expression) => expression.is_match(part),
        }
    }
}

impl PartialEq for PartTest {
    /// Compares the source text of expressions.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Is(a), Self::Is(b)) => a == b,
            (Self::Regexp(a), Self::Regexp(b)) => a.as_str() == b.as_str(),
            _ => false,
        }
    }
}

impl Eq for PartTest {}

/// The error message, without the diagram that marks the position.
fn one_line_message(error: &regex::Error) -> String {
    let message = error.to_string();
    let last = message.lines().last().unwrap_or_default();
    last.strip_prefix("error: ").unwrap_or(last).to_owned()
}

fn is_precis_local(value: &str) -> bool {
    UsernameCaseMapped::enforce(value)
        .is_ok_and(|local| !local.contains(['"', '&', '\'', '/', ':', '<', '>', '@']))
}

/// Translates a glob to an anchored regular expression. `fold` prepares its literal text.
fn glob_to_regex(pattern: &str, fold: fn(&str) -> String) -> String {
    let mut expression = "(?s)^".to_owned();
    let mut rest = pattern.chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '*' => expression.push_str(".*"),
            '?' => expression.push('.'),
            '[' => push_set(&mut rest, fold, &mut expression),
            first => {
                let mut literal = String::from(first);
                literal.extend(iter::from_fn(|| rest.next_if(|c| !"*?[".contains(*c))));
                expression.push_str(&regex::escape(&fold(&literal)));
            }
        }
    }
    expression.push('$');
    expression
}

/// Translates a set, from after its `[` to its `]`. An unclosed set stays unclosed, which is an
/// error in both syntaxes.
fn push_set(rest: &mut Peekable<Chars<'_>>, fold: fn(&str) -> String, expression: &mut String) {
    let start = expression.len();
    // Members that fold to several characters, such as ß.
    let mut sequences = Vec::new();
    let single = |member: char| fold(&member.to_string()).parse().unwrap_or(member);
    let is_negated = rest.peek() == Some(&'!');
    expression.push('[');
    expression.extend(rest.next_if_eq(&'!').map(|_| '^'));
    let mut is_first = true;
    while let Some(character) = rest.next() {
        if character == ']' && !is_first {
            expression.push(']');
            if !is_negated && !sequences.is_empty() {
                expression.insert_str(start, &format!("(?:{}|", sequences.join("|")));
                expression.push(')');
            }
            return;
        }
        is_first = false;
        let folded = fold(&character.to_string());
        if folded.chars().count() > 1 {
            sequences.push(regex::escape(&folded));
        }
        push_literal(single(character), expression);
        let mut ahead = rest.clone();
        if ahead.next() == Some('-')
            && let Some(last) = ahead.next().filter(|last| *last != ']')
        {
            expression.push('-');
            push_literal(single(last), expression);
            *rest = ahead;
        }
    }
}

fn push_literal(character: char, expression: &mut String) {
    expression.push_str(&regex::escape(character.encode_utf8(&mut [0; 4])));
}
