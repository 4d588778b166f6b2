//! The `password`, `password_file`, `password_env` and `passwords` keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use switchyard_listener::{Domain, Secret, SecretSet, Secrets};
use toml::de::DeValue;

use crate::config::parser::{
    ConfigValue, Parsed, Section, check_secret, secret_env, secret_file, text,
};

/// The secrets of one listener, and where they come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListenerSecrets {
    /// The secret for names that are not in `by_name`. `None`: those names cannot connect.
    shared: Option<(SecretOrigin, SecretSet)>,
    /// `[listen.component.passwords]`
    by_name: BTreeMap<Domain, SecretSet>,
}

/// Where a secret comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SecretOrigin {
    Environment,
    File,
    Literal,
}

/// A listener may set at most one of these keys.
const SOURCES: [SecretOrigin; 3] = [
    SecretOrigin::Literal,
    SecretOrigin::File,
    SecretOrigin::Environment,
];

/// The table of per-name secrets.
const TABLE: &str = "passwords";

/// Reads a single secret from `password`, `password_file` or `password_env`. `None` if an error was
/// reported.
pub(crate) fn read_secret(section: &mut Section<'_>) -> Option<Secret> {
    let (source, value) = required_source(section)?;
    section.accept(source.key(), source.read_one(source.key(), section, value))
}

/// As [`read_secret`], and accepts two secrets during a rotation.
pub(crate) fn read_secret_set(section: &mut Section<'_>) -> Option<(SecretOrigin, SecretSet)> {
    let (source, value) = required_source(section)?;
    Some((
        source,
        section.accept(source.key(), source.read(section, value))?,
    ))
}

fn required_source<'a>(section: &mut Section<'a>) -> Option<(SecretOrigin, ConfigValue<'a>)> {
    let found = source(section);
    if found.is_none() {
        let message = "missing: set password, password_file or password_env";
        section.error_at_key("password", message);
    }
    found
}

/// The key of [`SOURCES`] that `section` sets. A second one is an error.
fn source<'a>(section: &mut Section<'a>) -> Option<(SecretOrigin, ConfigValue<'a>)> {
    let given = SOURCES.map(|source| section.value(source.key()).map(|value| (source, value)));
    let mut given = given.into_iter().flatten();
    let (source, value) = given.next()?;
    if let Some((another, _)) = given.next() {
        let message = format!("{} is also set: keep only one of them", source.key());
        section.error_at_key(another.key(), &message);
    }
    Some((source, value))
}

/// Reads a secret that is written in the configuration file itself.
pub(crate) fn read_inline_secret(section: &mut Section<'_>, key: &'static str) -> Option<Secret> {
    let value = section.value(key)?;
    section.accept(key, SecretOrigin::Literal.read_one(key, section, value))
}

impl ListenerSecrets {
    /// Reads the secret keys of `section`. `None` if an error was reported.
    pub(crate) fn read(section: &mut Section<'_>) -> Option<Self> {
        let shared = source(section).map(|(source, value)| {
            let secrets = section.accept(source.key(), source.read(section, value))?;
            Some((source, secrets))
        });
        let by_name = match section.value(TABLE) {
            Some(_) => read_table(section)?,
            None => BTreeMap::new(),
        };
        let shared = match shared {
            Some(shared) => Some(shared?),
            None => None,
        };
        Some(Self { shared, by_name })
    }

    /// Whether it admits only declared components.
    pub(crate) fn is_empty(&self) -> bool {
        self.shared.is_none() && self.by_name.is_empty()
    }

    /// Converts to the listener crate's type.
    pub(crate) fn secrets(&self) -> Secrets {
        let shared = self.shared.as_ref().map(|(_, set)| set.clone());
        Secrets::new(shared, self.by_name.clone())
    }

    /// The names that have their own secret.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Domain> {
        self.by_name.keys()
    }

    /// The keys whose values, or what they refer to, differ from `old`.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<&'static str> {
        let mut changes = Vec::new();
        if self.shared != old.shared {
            let sources = [&old.shared, &self.shared].map(|shared| shared.as_ref());
            changes.extend(
                sources
                    .into_iter()
                    .flatten()
                    .map(|(source, _)| source.key()),
            );
            changes.dedup();
        }
        if self.by_name != old.by_name {
            changes.push(TABLE);
        }
        changes
    }
}

/// Shows the origin of the secrets, never their values.
impl fmt::Display for ListenerSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.by_name.len();
        let plural = if names == 1 { "" } else { "s" };
        match &self.shared {
            None if names == 0 => write!(f, "those of each [[component]] only"),
            None => write!(f, "secrets for {names} name{plural} only"),
            Some((source, _)) => {
                write!(f, "secret from {}", source.key())?;
                match names {
                    0 => Ok(()),
                    _ => write!(f, ", {names} name{plural} with their own"),
                }
            }
        }
    }
}

impl SecretOrigin {
    /// Stands for an invalid secret while the other keys of its section are checked.
    pub(crate) fn placeholder() -> (Self, SecretSet) {
        (Self::Literal, SecretSet::new(Secret::new("")))
    }

    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Environment => "password_env",
            Self::File => "password_file",
            Self::Literal => "password",
        }
    }

    fn read(self, section: &Section<'_>, value: ConfigValue<'_>) -> Parsed<SecretSet> {
        one_or_two(value, |value| self.read_one(self.key(), section, value))
    }

    /// Reads one secret. Warnings are attributed to `key`.
    fn read_one(
        self,
        key: &'static str,
        section: &Section<'_>,
        value: ConfigValue<'_>,
    ) -> Parsed<Secret> {
        let secret = match self {
            Self::Environment => secret_env(section, value),
            Self::File => secret_file(key, section, value),
            Self::Literal => text(value).map(|secret| Secret::new(&secret)),
        }?;
        check_secret(key, section, value, secret.expose());
        if self == Self::Literal && section.directory().join(secret.expose()).is_file() {
            let fix = match key {
                "password" => "use password_file",
                TABLE => "write { file = \"PATH\" }",
                _ => return Ok(secret),
            };
            let message = format!(
                "the value names a file, but is itself used as the secret: to read the file, {fix}"
            );
            section.warn(value.at(), key, &message);
        }
        Ok(secret)
    }
}

/// Reads `[listen.component.passwords]`. `None` if an error was reported.
fn read_table(section: &mut Section<'_>) -> Option<BTreeMap<Domain, SecretSet>> {
    let table = section.section(TABLE)?;
    let mut secrets = BTreeMap::new();
    let mut is_valid = true;
    for (key, at, value) in table.entries() {
        // Messages must not quote the key: if the operator swapped name and value, it is the
        // secret.
        let name = Domain::prepare(key).or_else(|error| value.reject(error));
        let secret = one_or_two(value, |value| read_entry(section, value));
        let Some((name, secret)) = section
            .accept(TABLE, name)
            .zip(section.accept(TABLE, secret))
        else {
            is_valid = false;
            continue;
        };
        match secrets.entry(name) {
            Entry::Vacant(vacant) => drop(vacant.insert(secret)),
            Entry::Occupied(_) => {
                section.error(at, TABLE, "this name is in the table twice");
                is_valid = false;
            }
        }
    }
    is_valid.then_some(secrets)
}

/// Parses a literal secret, `{ file = "PATH" }` or `{ env = "NAME" }`.
fn read_entry(section: &Section<'_>, value: ConfigValue<'_>) -> Parsed<Secret> {
    const EXPECTED: &str = "a secret, { file = \"PATH\" } or { env = \"NAME\" }";
    let DeValue::Table(table) = value.get() else {
        return match value.get() {
            DeValue::String(_) => SecretOrigin::Literal.read_one(TABLE, section, value),
            _ => value.expected(EXPECTED),
        };
    };
    let source = match (table.get("file"), table.get("env"), table.len()) {
        (Some(path), None, 1) => (SecretOrigin::File, path),
        (None, Some(name), 1) => (SecretOrigin::Environment, name),
        (None, None, _) if !table.is_empty() => {
            return value.reject(format_args!(
                "expected {EXPECTED}, found a table: put a name with dots in quotes, as in \
                 \"bot.example.org\" = \"secret\""
            ));
        }
        _ => return value.expected(EXPECTED),
    };
    source.0.read_one(TABLE, section, value.part(source.1))
}

/// Parses one secret, or an array of the new and the previous one during a rotation.
fn one_or_two<'a>(
    value: ConfigValue<'a>,
    read: impl Fn(ConfigValue<'a>) -> Parsed<Secret>,
) -> Parsed<SecretSet> {
    let DeValue::Array(elements) = value.get() else {
        return read(value).map(SecretSet::new);
    };
    let mut elements = elements.iter().map(|element| value.part(element));
    match (elements.next(), elements.next(), elements.next()) {
        (Some(only), None, _) => read(only).map(SecretSet::new),
        (Some(newest), Some(previous), None) => {
            Ok(SecretSet::rotating(read(newest)?, read(previous)?))
        }
        _ => value.reject("expected one secret, or two during a rotation"),
    }
}
