//! Substitution of `${NAME}` in configuration values.
//!
//! Variables are substituted after the TOML has been parsed, so their contents are never read as
//! TOML and line numbers do not change.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// Keys whose values are secrets.
const SECRET_KEYS: [&str; 3] = ["password", "passwords", "shared"];

/// Looks up an environment variable.
pub(crate) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// The substitution results of all values that contain `${`, by byte offset. An error is reported
/// only when its value is read, because skipped sections may hold anything.
#[derive(Default)]
pub(crate) struct Variables(BTreeMap<usize, Result<Expanded, VariableError>>);

/// A value after substitution. It may be a secret.
#[derive(Default)]
pub(super) struct Expanded {
    pub(super) text: String,
    /// The variables, as messages name them.
    pub(super) names: Vec<String>,
    /// The value is one variable and nothing else.
    pub(super) is_whole: bool,
    /// `$${` was replaced with `${`.
    pub(super) has_escape: bool,
    /// A `${` that starts no variable reference was kept.
    pub(super) has_literal: bool,
}

/// Why substitution failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum VariableError {
    #[error(
        "a variable is written ${{NAME}} or ${{NAME:-default}}, with a name of letters, digits and _; for the \
         characters ${{ themselves, write $${{"
    )]
    Malformed,
    #[error("the environment variable {0} is not UTF-8")]
    NotUtf8(String),
    #[error(
        "the environment variable {0} is not set: set it, or give a default, as in ${{NAME:-default}}; for the \
         characters ${{ themselves, write $${{"
    )]
    Unset(String),
}

impl Variables {
    /// Substitutes the variables in `table`, which was parsed from the result of
    /// [`quote_variables`] for `text`.
    pub(crate) fn new(table: &DeTable<'_>, text: &str, environment: EnvLookup<'_>) -> Self {
        let mut expanded = BTreeMap::new();
        let mut values: Vec<_> = values_of(table, false).collect();
        while let Some((value, is_secret)) = values.pop() {
            match value.get_ref() {
                DeValue::Table(table) => values.extend(values_of(table, is_secret)),
                DeValue::Array(array) => values.extend(array.iter().map(|each| (each, is_secret))),
                DeValue::String(string) => {
                    let unquoted = text.get(value.span()).filter(|text| text.starts_with('$'));
                    let written = unquoted.unwrap_or(string);
                    if written.contains("${") {
                        let result = match expand(written, is_secret, environment) {
                            Ok(value) if value.has_literal && unquoted.is_some() => {
                                Err(VariableError::Malformed)
                            }
                            result => result,
                        };
                        expanded.insert(value.span().start, result);
                    }
                }
                _ => {}
            }
        }
        Self(expanded)
    }

    /// The substitution result for the value at byte `at`. `None`: the value is used as written.
    pub(super) fn at(&self, at: usize) -> Option<&Result<Expanded, VariableError>> {
        self.0.get(&at)
    }
}

impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Variables").finish_non_exhaustive()
    }
}

/// Turns `port = ${PORT}` into valid TOML. Quotes replace the `$` and `}`, so that byte offsets do
/// not change.
pub(crate) fn quote_variables(text: &str) -> String {
    let mut quoted = text.to_owned();
    for token in Source::new(text).lex() {
        let start = token.span().start();
        if token.kind() == TokenKind::Atom
            && let Some(inside) = text.get(start..).and_then(unquoted_variable)
        {
            let string = format!("'{{{inside}'");
            quoted.replace_range(start..start + string.len(), &string);
        }
    }
    quoted
}

/// The text between the braces, if `text` starts with a value that consists of one variable.
fn unquoted_variable(text: &str) -> Option<&str> {
    let rest = text.strip_prefix("${")?;
    let (inside, rest) = rest.split_at(rest.find(['}', '$', '\'', '"', '#', '\n'])?);
    let next = rest.strip_prefix('}')?.chars().next();
    next.is_none_or(|next| " \t\r\n,]}#".contains(next))
        .then_some(inside)
}

/// Each value of `table`, and whether it is a secret.
fn values_of<'a>(
    table: &'a DeTable<'a>,
    is_secret: bool,
) -> impl Iterator<Item = (&'a Spanned<DeValue<'a>>, bool)> {
    let entries = table.iter();
    entries.map(move |(key, value)| (value, is_secret || SECRET_KEYS.contains(&&**key.get_ref())))
}

fn expand(
    written: &str,
    is_secret: bool,
    environment: EnvLookup<'_>,
) -> Result<Expanded, VariableError> {
    let mut expanded = Expanded::default();
    let mut rest = written;
    while let Some((before, after)) = rest.split_once("${") {
        expanded.text.push_str(before);
        if before.ends_with('$') {
            expanded.text.push('{');
            expanded.has_escape = true;
            rest = after;
            continue;
        }
        let reference = after
            .split_once('}')
            .and_then(|(inside, tail)| Some((inside, name_and_default(inside)?, tail)));
        let Some((inside, (name, default), after)) = reference else {
            expanded.text.push_str("${");
            expanded.has_literal = true;
            rest = after;
            continue;
        };
        if inside.contains("${") {
            return Err(VariableError::Malformed);
        }
        expanded.is_whole = written.len() == inside.len() + "${}".len();
        // Text that looks like a variable inside a password may be part of the password, so
        // messages must not name it (contract L4).
        let shown = if is_secret && !expanded.is_whole {
            "within this secret".to_owned()
        } else {
            name.to_owned()
        };
        let value = environment(name).filter(|value| !value.is_empty() || default.is_none());
        let value = value.or_else(|| default.map(OsString::from));
        let Some(value) = value.or_else(|| (name == "HOSTNAME").then(host_name)?) else {
            return Err(VariableError::Unset(shown));
        };
        let Some(value) = value.to_str() else {
            return Err(VariableError::NotUtf8(shown));
        };
        expanded.text.push_str(value);
        expanded.names.push(shown);
        rest = after;
    }
    expanded.text.push_str(rest);
    Ok(expanded)
}

/// The short host name, to which the systemd unit sets `HOSTNAME`. Shells do not export that
/// variable, and an operator's commands must read the file as the service does.
fn host_name() -> Option<OsString> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    name.trim().split('.').next().map(OsString::from)
}

/// The parts of `NAME` or `NAME:-default`.
fn name_and_default(inside: &str) -> Option<(&str, Option<&str>)> {
    let parts = inside.split_once(":-");
    let (name, default) = parts.map_or((inside, None), |(name, default)| (name, Some(default)));
    let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    is_name.then_some((name, default))
}
