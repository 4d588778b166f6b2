//! Typed access to one TOML table, with errors attributed to keys and lines.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::diagnostics::{Diagnostics, suggestion};
use super::value::{ConfigValue, Parsed};
use super::variables::Variables;

/// A table of the configuration file that is being read.
///
/// Accessors report invalid values themselves, and return `None` for them. [`Self::finish`] reports
/// every key that was neither read nor skipped as unknown.
#[derive(Debug)]
pub(crate) struct Section<'a> {
    /// Its key path, such as `listen.component`; empty for the file.
    path: String,
    /// Byte offset of its header; `None` for the file.
    at: Option<usize>,
    table: &'a DeTable<'a>,
    /// The keys that have been read or skipped.
    known: Vec<&'a str>,
    variables: &'a Variables,
    diagnostics: &'a Diagnostics,
}

impl<'a> Section<'a> {
    /// The top-level table.
    pub(crate) const fn root(
        table: &'a DeTable<'a>,
        variables: &'a Variables,
        diagnostics: &'a Diagnostics,
    ) -> Self {
        Self {
            path: String::new(),
            at: None,
            table,
            known: Vec::new(),
            variables,
            diagnostics,
        }
    }

    /// All keys, for a table whose keys are names that the operator chooses.
    pub(crate) fn keys(&self) -> Vec<&'a str> {
        let keys = self.table.iter().map(|(key, _)| key.get_ref());
        keys.map(|key| -> &'a str { key }).collect()
    }

    /// Returns the value of `key`, and marks the key as known.
    pub(crate) fn value(&mut self, key: &'a str) -> Option<ConfigValue<'a>> {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
        Some(ConfigValue::new(self.table.get(key)?, self.variables))
    }

    /// Parses `key`. `None` if it is absent or invalid.
    pub(crate) fn optional<T>(
        &mut self,
        key: &'a str,
        parse: impl FnOnce(ConfigValue<'a>) -> Parsed<T>,
    ) -> Option<T> {
        let value = self.value(key)?;
        self.accept(key, parse(value))
    }

    /// Stores the value of `key` in `target`, if it is present and valid.
    pub(crate) fn assign<T>(
        &mut self,
        key: &'a str,
        target: &mut T,
        parse: impl FnOnce(ConfigValue<'a>) -> Parsed<T>,
    ) {
        if let Some(value) = self.optional(key, parse) {
            *target = value;
        }
    }

    /// As [`Self::optional`], but a missing key is an error.
    pub(crate) fn required<T>(
        &mut self,
        key: &'a str,
        parse: impl FnOnce(ConfigValue<'a>) -> Parsed<T>,
    ) -> Option<T> {
        self.require(key);
        self.optional(key, parse)
    }

    /// Whether `key` is set. Does not mark it as known.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Reports an error about the section as a whole.
    pub(crate) fn error_here(&self, message: &str) {
        self.diagnostics.error(self.at, message);
    }

    /// Reports an error if `key` is missing.
    pub(crate) fn require(&self, key: &str) {
        if !self.table.contains_key(key) {
            let message = format!("missing key \"{}\"", self.path_of(key));
            self.diagnostics.error(self.at, message);
        }
    }

    /// The valid elements of the array `key`, with their byte offsets. `None` if the key is absent
    /// or not an array.
    pub(crate) fn list<T>(
        &mut self,
        key: &'a str,
        parse: impl Fn(ConfigValue<'a>) -> Parsed<T>,
    ) -> Option<Vec<(usize, T)>> {
        let value = self.value(key)?;
        let DeValue::Array(elements) = value.get() else {
            return self.accept(key, value.expected("an array"));
        };
        let mut list = Vec::with_capacity(elements.len());
        for element in elements.iter() {
            let element = value.part(element);
            let parsed = self.accept(key, parse(element));
            list.extend(parsed.map(|parsed| (element.at(), parsed)));
        }
        Some(list)
    }

    /// As [`Self::list`], without offsets. Duplicates are errors.
    pub(crate) fn set<T: PartialEq>(
        &mut self,
        key: &'a str,
        parse: impl Fn(ConfigValue<'a>) -> Parsed<T>,
    ) -> Option<Vec<T>> {
        let mut set = Vec::new();
        for (at, element) in self.list(key, parse)? {
            if set.contains(&element) {
                self.error(at, key, "is in the list twice");
            } else {
                set.push(element);
            }
        }
        Some(set)
    }

    /// The table `key`.
    pub(crate) fn section(&mut self, key: &'a str) -> Option<Self> {
        let value = self.value(key)?;
        match value.get() {
            DeValue::Table(table) => Some(self.child(key, value, table)),
            _ => self.accept(key, value.expected("a table")),
        }
    }

    /// The table `key`, or an empty one in which every key has its default.
    pub(crate) fn section_or_empty(&mut self, key: &'a str) -> Self {
        static EMPTY: LazyLock<DeTable<'static>> = LazyLock::new(DeTable::new);
        let empty: &'static DeTable<'static> = &EMPTY;
        self.section(key).unwrap_or_else(|| Self {
            path: self.path_of(key),
            table: empty,
            known: Vec::new(),
            ..*self
        })
    }

    /// Whether the legacy key `old` is set. If so, warns that `current` replaces it.
    pub(crate) fn has_legacy_key(&mut self, old: &'a str, current: &str) -> bool {
        let is_set = self.value(old).is_some();
        if is_set {
            self.warn_at_key(
                old,
                &format!("former MongooseIM name, still accepted: the current name is {current}"),
            );
        }
        is_set
    }

    /// The name under which a renamed key is set. Setting both names is an error.
    pub(crate) fn renamed(&mut self, old: &'a str, current: &'a str) -> &'a str {
        let has_current = self.value(current).is_some();
        if !self.has_legacy_key(old, current) {
            return current;
        }
        if has_current {
            self.error_at_key(
                old,
                &format!("{current} is also set: keep only one of them"),
            );
        }
        old
    }

    /// Adds information for `check-config` about a part, at byte `at`, of the value of `key`.
    pub(super) fn note(&self, at: usize, key: &str, message: &str) {
        self.diagnostics.note(at, self.keyed_message(key, &message));
    }

    /// The tables of the array `key`.
    pub(crate) fn sections(&mut self, key: &'a str) -> Vec<Self> {
        let Some(value) = self.value(key) else {
            return Vec::new();
        };
        let DeValue::Array(elements) = value.get() else {
            let path = self.path_of(key);
            let what = format!("an array of tables: write [[{path}]] with double brackets");
            self.accept::<()>(key, value.expected(what));
            return Vec::new();
        };
        let element = |element: &'a Spanned<DeValue<'a>>| match element.get_ref() {
            DeValue::Table(table) => Some(self.child(key, value.part(element), table)),
            _ => self.accept(key, value.part(element).expected("a table")),
        };
        elements.iter().filter_map(element).collect()
    }

    /// Returns each key with its byte offset and value, in file order. Replaces [`Self::finish`]
    /// for a table whose keys are names that the operator chooses.
    pub(crate) fn entries(self) -> Vec<(&'a str, usize, ConfigValue<'a>)> {
        let entries = self.table.iter();
        let mut entries: Vec<(&str, _, _)> = entries
            .map(|(key, value)| {
                (
                    &**key.get_ref(),
                    key.span().start,
                    ConfigValue::new(value, self.variables),
                )
            })
            .collect();
        entries.sort_by_key(|(_, at, _)| *at);
        entries
    }

    /// The directory of the configuration file.
    pub(crate) fn directory(&self) -> &'a Path {
        self.diagnostics.directory()
    }

    /// The directory in which the relative path or pattern `name` starts: that of the configuration
    /// file or, if it exists only there, the root of a MongooseIM installation (`etc/` beside
    /// `priv/`).
    pub(crate) fn directory_for(&self, name: &str) -> PathBuf {
        let exists_in = |directory: &Path| {
            let pattern =
                Path::new(&glob::Pattern::escape(&directory.to_string_lossy())).join(name);
            directory.join(name).exists()
                || glob::glob(&pattern.to_string_lossy())
                    .is_ok_and(|mut found| found.next().is_some())
        };
        let beside = self.directory();
        let root = beside.join("..");
        let is_etc = std::path::absolute(beside.join(".")).is_ok_and(|path| path.ends_with("etc"));
        if (is_etc || root.join("priv").is_dir()) && !exists_in(beside) && exists_in(&root) {
            return root;
        }
        beside.to_owned()
    }

    /// Skips each of `keys` that is set, with a warning that gives `why`.
    pub(crate) fn skip(&mut self, keys: &[&'a str], why: &str) {
        for key in keys {
            if self.value(key).is_some() {
                let message = format!("\"{}\" is skipped: {why}", self.path_of(key));
                self.diagnostics.warning(self.offset_of(key), message);
            }
        }
    }

    /// As [`Self::skip`], for MongooseIM settings whose absence needs no action. `check-config`
    /// only lists their names.
    pub(crate) fn skip_unused(&mut self, keys: &[&'a str], why: &str) {
        for key in keys {
            if self.value(key).is_some() {
                let path = self.path_of(key);
                let message = format!("\"{path}\" is skipped: {why}");
                self.diagnostics
                    .unused_key(self.offset_of(key), path, message);
            }
        }
    }

    /// Reports `why` as an error if `key` is set.
    pub(crate) fn reject_key(&mut self, key: &'static str, why: &str) {
        if self.value(key).is_some() {
            self.error_at_key(key, why);
        }
    }

    /// As [`Self::reject_key`], for a key that belongs elsewhere. It is not suggested for unknown
    /// keys.
    pub(crate) fn reject_misplaced(&mut self, key: &'static str, why: &str) {
        if self.has(key) {
            self.reject_key(key, why);
        }
    }

    /// Reports an error about the value of `key`.
    pub(crate) fn error_at_key(&self, key: &str, message: &str) {
        let message = format!("\"{}\": {message}", self.path_of(key));
        self.diagnostics.error(self.offset_of(key), message);
    }

    /// Returns the value of `outcome`, or reports its error against `key`.
    pub(crate) fn accept_at_key<T, E: fmt::Display>(
        &self,
        key: &str,
        outcome: Result<T, E>,
    ) -> Option<T> {
        let note = |error: E| self.error_at_key(key, &error.to_string());
        outcome.map_err(note).ok()
    }

    /// Reports an error at byte `at`, within the value of `key`.
    pub(crate) fn error(&self, at: usize, key: &str, message: &str) {
        let message = format!("\"{}\": {message}", self.path_of(key));
        self.diagnostics.error(Some(at), message);
    }

    /// Reports a warning at byte `at`, within the value of `key`.
    pub(crate) fn warn(&self, at: usize, key: &str, message: &str) {
        let message = format!("\"{}\": {message}", self.path_of(key));
        self.diagnostics.warning(Some(at), message);
    }

    /// Reports a warning about the value of `key`.
    pub(crate) fn warn_at_key(&self, key: &str, message: &str) {
        let message = format!("\"{}\": {message}", self.path_of(key));
        self.diagnostics.warning(self.offset_of(key), message);
    }

    pub(crate) const fn diagnostics(&self) -> &'a Diagnostics {
        self.diagnostics
    }

    /// Byte offset of its header.
    pub(super) const fn offset(&self) -> Option<usize> {
        self.at
    }

    /// Prefixes `message` with the full path of `key`.
    pub(crate) fn keyed_message(&self, key: &str, message: &impl fmt::Display) -> String {
        format!("\"{}\": {message}", self.path_of(key))
    }

    /// Reports every key that was neither read nor skipped.
    pub(crate) fn finish(self) {
        for (key, _) in self.table.iter() {
            let name: &str = key.get_ref();
            if !self.known.contains(&name) {
                let nearest = suggestion(name, self.known.iter().copied());
                let message = format!("unknown key \"{}\": {nearest}", self.path_of(name));
                self.diagnostics.error(Some(key.span().start), message);
            }
        }
    }

    /// The keys that nothing has read or skipped.
    pub(crate) fn unknown_keys(&self) -> Vec<&'a str> {
        let names = self.table.iter().map(|(key, _)| &**key.get_ref());
        names.filter(|name| !self.known.contains(name)).collect()
    }

    /// The byte offset of `key`, or of the section if the key is absent.
    pub(crate) fn offset_of(&self, key: &str) -> Option<usize> {
        let entry = self.table.get_key_value(key);
        entry.map(|(key, _)| key.span().start).or(self.at)
    }

    fn child(&self, key: &str, value: ConfigValue<'a>, table: &'a DeTable<'a>) -> Self {
        Self {
            path: self.path_of(key),
            at: Some(value.at()),
            table,
            known: Vec::new(),
            variables: self.variables,
            diagnostics: self.diagnostics,
        }
    }

    /// Returns the value of `parsed`, or reports its error against `key`.
    pub(crate) fn accept<T>(&self, key: &str, parsed: Parsed<T>) -> Option<T> {
        match parsed {
            Ok(value) => Some(value),
            Err(error) => {
                self.error(error.at, key, &error.message);
                None
            }
        }
    }

    pub(super) fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            return key.to_owned();
        }
        format!("{}.{key}", self.path)
    }
}

/// Reports that a non-loopback port of section `name` has neither TLS nor `insecure = true`
/// (contract A2).
pub(crate) fn reject_plaintext(section: &Section<'_>, key: &'static str, name: &str) {
    let secret = match name {
        "cluster" => "cluster.secret_file or ",
        _ => "",
    };
    let message = format!(
        "the port is open to other machines without TLS. Configure {secret}[{name}.tls], or set insecure \
         = true in [{name}] on a trusted network"
    );
    section.error_at_key(key, &message);
}
