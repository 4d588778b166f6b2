//! A single TOML value, and the parsers for the value types that sections use.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use strum::VariantNames;
use switchyard_listener::Domain;
use toml::Spanned;
use toml::de::DeValue;

use super::diagnostics::suggestion;
use super::syntax::invisible;
use super::variables::{Expanded, Variables};
use crate::config::HostPort;

/// A value of the configuration file, with its position.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConfigValue<'a> {
    raw: &'a Spanned<DeValue<'a>>,
    variables: &'a Variables,
}

/// Why a value is invalid. Never quotes the value, which could be a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ValueError {
    /// Byte offset of the value.
    pub(crate) at: usize,
    /// What was expected.
    pub(crate) message: String,
}

/// The result of parsing one value.
pub(crate) type Parsed<T> = Result<T, ValueError>;

impl<'a> ConfigValue<'a> {
    pub(super) const fn new(raw: &'a Spanned<DeValue<'a>>, variables: &'a Variables) -> Self {
        Self { raw, variables }
    }

    /// Wraps an array element or a table entry of this value.
    pub(crate) const fn part(self, raw: &'a Spanned<DeValue<'a>>) -> Self {
        Self::new(raw, self.variables)
    }

    /// Whether the value is subject to variable substitution.
    pub(crate) fn has_variables(self) -> bool {
        self.variables.at(self.at()).is_some()
    }

    /// The result of variable substitution, if it contains `${`.
    pub(super) fn substitution(self) -> Option<&'a Expanded> {
        self.variables.at(self.at())?.as_ref().ok()
    }

    /// Byte offset of its first character.
    pub(crate) fn at(self) -> usize {
        self.raw.span().start
    }

    /// The raw TOML value. Use [`string`] for the text of a string, because it substitutes
    /// variables.
    pub(crate) fn get(self) -> &'a DeValue<'a> {
        self.raw.get_ref()
    }

    /// Returns an error at the position of this value.
    pub(crate) fn reject<T>(self, message: impl fmt::Display) -> Parsed<T> {
        Err(self.error(&message))
    }

    fn error(self, message: &dyn fmt::Display) -> ValueError {
        let mut message = match self.variables.at(self.at()) {
            Some(Ok(Expanded { names, .. })) if !names.is_empty() => format!(
                "{message} (with the environment variable {})",
                names.join(" and ")
            ),
            _ => message.to_string(),
        };
        if let DeValue::String(text) = self.get()
            && let Some(name) = text.chars().find_map(invisible)
        {
            message = format!("{message}; the value contains {name}");
        }
        ValueError {
            at: self.at(),
            message,
        }
    }

    /// Returns a type mismatch error.
    pub(crate) fn expected<T>(self, what: impl fmt::Display) -> Parsed<T> {
        let found = match self.get() {
            DeValue::String(_) => "a string",
            DeValue::Integer(_) => "an integer",
            DeValue::Float(_) => "a number with a fraction",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "an array",
            DeValue::Table(_) => "a table",
        };
        self.reject(format_args!("expected {what}, found {found}"))
    }

    /// The text after substitution, or `None` if the value has no variables.
    fn expanded(self) -> Parsed<Option<&'a str>> {
        match self.variables.at(self.at()) {
            Some(Ok(expanded)) => Ok(Some(&expanded.text)),
            Some(Err(error)) => self.reject(error),
            None => Ok(None),
        }
    }

    /// The value as an integer, whether literal or from variables. `None` if it is not one.
    fn number(self) -> Parsed<Option<i128>> {
        Ok(match self.get() {
            DeValue::Integer(integer) => {
                Some(i128::from_str_radix(integer.as_str(), integer.radix()).unwrap_or(i128::MAX))
            }
            _ => self.expanded()?.and_then(|text| text.parse().ok()),
        })
    }
}

// === parsers ===

/// `true` or `false`.
pub(crate) fn boolean(value: ConfigValue<'_>) -> Parsed<bool> {
    match (value.get(), value.expanded()?) {
        (DeValue::Boolean(boolean), _) => Ok(*boolean),
        (_, Some(text)) => text
            .parse()
            .or_else(|_| value.reject("expected true or false")),
        _ => value.expected("a boolean"),
    }
}

/// A string.
pub(crate) fn string(value: ConfigValue<'_>) -> Parsed<&str> {
    match value.get() {
        DeValue::String(string) => Ok(value.expanded()?.unwrap_or(string)),
        _ => value.expected("a string"),
    }
}

/// A non-empty string.
pub(crate) fn text(value: ConfigValue<'_>) -> Parsed<String> {
    match string(value)? {
        "" => value.reject("must not be empty"),
        text => Ok(text.to_owned()),
    }
}

/// An integer within `range`.
pub(crate) fn integer(range: RangeInclusive<u64>) -> impl Fn(ConfigValue<'_>) -> Parsed<u64> {
    move |value| match value.number()? {
        Some(number) => in_range(value, number, &range),
        None if value
            .get()
            .as_str()
            .is_some_and(|it| it.parse::<u64>().is_ok()) =>
        {
            value.reject("expected an integer, found a string: remove the quotes")
        }
        None => value.expected("an integer"),
    }
}

/// A number of bytes within `range`.
pub(crate) fn bytes(range: RangeInclusive<u64>) -> impl Fn(ConfigValue<'_>) -> Parsed<usize> {
    let parse = integer(range);
    move |value| Ok(usize::try_from(parse(value)?).unwrap_or(usize::MAX))
}

/// Adapts `parse` to a field that is `None` unless its key is written.
pub(crate) fn some<T>(
    parse: impl Fn(ConfigValue<'_>) -> Parsed<T>,
) -> impl Fn(ConfigValue<'_>) -> Parsed<Option<T>> {
    move |value| parse(value).map(Some)
}

/// A positive integer, or the string `"infinity"`, which is `None`.
pub(crate) fn positive_or_infinity(value: ConfigValue<'_>) -> Parsed<Option<u64>> {
    or_infinity(value, 1, "a positive integer")
}

/// A non-negative integer, or the string `"infinity"`, which is `None`.
pub(crate) fn unsigned_or_infinity(value: ConfigValue<'_>) -> Parsed<Option<u64>> {
    or_infinity(value, 0, "an integer from 0")
}

/// A TCP port. 0 is rejected, because the kernel would choose a port that clients cannot know.
pub(crate) fn port(value: ConfigValue<'_>) -> Parsed<u16> {
    let port = integer(1..=u64::from(u16::MAX))(value)?;
    u16::try_from(port).or_else(|_| value.reject("expected a port"))
}

/// An IP address and a port.
pub(crate) fn socket_address(value: ConfigValue<'_>) -> Parsed<SocketAddr> {
    match string(value)?.parse::<SocketAddr>() {
        Ok(address) if address.port() != 0 => Ok(address),
        Ok(_) => value.reject("the port must be a number from 1 to 65535"),
        Err(_) => value.reject("expected an IP address and a port, such as \"127.0.0.1:7371\""),
    }
}

/// An IP address or a DNS name, and a port.
pub(crate) fn host_port(value: ConfigValue<'_>) -> Parsed<HostPort> {
    let text = string(value)?;
    text.parse().or_else(|error| value.reject(error))
}

/// A domain, normalised with [`Domain::prepare`].
pub(crate) fn domain(value: ConfigValue<'_>) -> Parsed<Domain> {
    let text = string(value)?;
    Domain::prepare(text).or_else(|error| value.reject(error))
}

/// One of the variants of `T`, by its name.
pub(crate) fn one_of<T: FromStr + VariantNames>(value: ConfigValue<'_>) -> Parsed<T> {
    let given = string(value)?;
    given.parse().or_else(|_| {
        let names = T::VARIANTS.iter().copied();
        let hint = match T::VARIANTS.iter().find(|it| it.eq_ignore_ascii_case(given)) {
            Some(name) => format!("use lower case, \"{name}\""),
            None if given.is_ascii() => suggestion(given, names),
            None => format!("it has non-ASCII characters; {}", suggestion(given, names)),
        };
        value.reject(format_args!("no such value: {hint}"))
    })
}

fn or_infinity(value: ConfigValue<'_>, min: u64, what: &str) -> Parsed<Option<u64>> {
    match (value.number()?, string(value)) {
        (Some(number), _) => in_range(value, number, &(min..=u64::MAX)).map(Some),
        (None, Ok("infinity")) => Ok(None),
        (None, Ok(text)) if text.parse::<u64>().is_ok() => value.reject(format_args!(
            "expected {what} without quotes, or \"infinity\""
        )),
        (None, Ok(_)) => value.reject(format_args!("expected {what} or \"infinity\"")),
        (None, Err(_)) => value.expected(format_args!("{what} or \"infinity\"")),
    }
}

fn in_range(value: ConfigValue<'_>, number: i128, range: &RangeInclusive<u64>) -> Parsed<u64> {
    match u64::try_from(number) {
        Ok(number) if range.contains(&number) => Ok(number),
        _ if *range.end() == u64::MAX => {
            value.reject(format_args!("must be at least {}", range.start()))
        }
        _ => value.reject(format_args!(
            "must be from {} to {}",
            range.start(),
            range.end()
        )),
    }
}
