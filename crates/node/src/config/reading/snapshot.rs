use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use switchyard_listener::Secret;
use switchyard_listener::tls::rustls::pki_types::CertificateDer;

use super::tls_files::{self, Contents, FileContents, Group};

/// The text of a configuration and the contents of the files that it names.
///
/// The parser reads files through a snapshot, which goes to disk only for what it does not hold yet. Parsing a filled
/// snapshot with some [`FileChange`]s applied therefore changes those certificates and nothing else.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    text: Arc<str>,
    groups: BTreeMap<Group, Contents>,
    /// The patterns of `s2s.certfiles`, and whether each has to match a chain.
    patterns: BTreeMap<String, bool>,
    /// Secrets from files, by the byte offset of the file's name.
    secrets: BTreeMap<usize, Secret>,
}

/// A group of TLS files that differs on disk from a [`Snapshot`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct FileChange {
    group: Group,
    /// `None`: the pattern no longer matches the chain.
    contents: Option<Contents>,
}

// === reading ===

impl Snapshot {
    /// A snapshot of `text` that holds no file yet.
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }

    pub(crate) fn text(&self) -> Arc<str> {
        Arc::clone(&self.text)
    }

    /// A file of the TLS section at byte offset `section`.
    pub(super) fn file(&mut self, section: Option<usize>, path: &Path) -> FileContents {
        let group = self.groups.entry(Group::Section(section)).or_default();
        let file = group.files.entry(path.to_owned());
        file.or_insert_with(|| tls_files::read(path)).clone()
    }

    /// The chains that match `pattern`, in alphabetical order.
    pub(super) fn matches(&mut self, pattern: &str) -> Result<Vec<(PathBuf, Contents)>, String> {
        if !self.patterns.contains_key(pattern) {
            let found = tls_files::read_matches(pattern)
                .map_err(|error| format!("{pattern} is not a valid file pattern: {error}"))?;
            // As with ejabberd, the key of a chain may be listed as an entry of its own.
            let is_companion = found.is_empty() && tls_files::matches_any(pattern);
            self.patterns.insert(pattern.to_owned(), !is_companion);
            self.groups.extend(found);
        }
        let found = self
            .groups
            .iter()
            .filter_map(|(group, contents)| match group {
                Group::Match {
                    pattern: own,
                    chain,
                } if own == pattern => Some((chain.clone(), contents.clone())),
                _ => None,
            });
        let found: Vec<_> = found.collect();
        if found.is_empty() && self.patterns.get(pattern) == Some(&true) {
            return Err(format!("there is no file like {pattern}"));
        }
        Ok(found)
    }

    /// The certificates in the system trust store.
    pub(crate) fn system_roots(&mut self) -> Vec<CertificateDer<'static>> {
        let group = self.groups.entry(Group::SystemRoots);
        group
            .or_insert_with(Contents::of_system_roots)
            .roots
            .to_vec()
    }

    /// The secret whose file is named at byte offset `at`, if it has been read.
    pub(super) fn secret(&self, at: usize) -> Option<Secret> {
        self.secrets.get(&at).cloned()
    }

    pub(super) fn keep_secret(&mut self, at: usize, secret: &Secret) {
        self.secrets.insert(at, secret.clone());
    }
}

// === renewal ===

impl Snapshot {
    /// Reads the TLS files again and returns what differs. Comparing contents works for any way of replacing a file,
    /// including swapped symbolic links and preserved modification times.
    pub(crate) fn changes(&self, with_system_roots: bool) -> Vec<FileChange> {
        let mut on_disk = BTreeMap::new();
        for (group, old) in &self.groups {
            let contents = match group {
                Group::Section(_) => Some(Contents::of_files(old.files.keys().cloned())),
                // Filled in below if the pattern still matches.
                Group::Match { .. } => None,
                Group::SystemRoots => match with_system_roots.then(Contents::of_system_roots) {
                    Some(store) if !store.roots.is_empty() => Some(store),
                    // An empty store is being rewritten.
                    _ => continue,
                },
            };
            on_disk.insert(group.clone(), contents);
        }
        for pattern in self.patterns.keys() {
            let found = tls_files::read_matches(pattern).unwrap_or_default();
            on_disk.extend(
                found
                    .into_iter()
                    .map(|(group, contents)| (group, Some(contents))),
            );
        }
        on_disk
            .into_iter()
            .filter(|(group, contents)| self.groups.get(group) != contents.as_ref())
            .map(|(group, contents)| FileChange { group, contents })
            .collect()
    }

    /// A copy with `changes` applied.
    pub(crate) fn with(&self, changes: &[FileChange]) -> Self {
        let mut snapshot = self.clone();
        for FileChange { group, contents } in changes.iter().cloned() {
            match contents {
                Some(contents) => snapshot.groups.insert(group, contents),
                None => snapshot.groups.remove(&group),
            };
        }
        snapshot
    }
}

/// Omits the contents, which include secrets.
impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}

/// The names of the files, for the log.
impl fmt::Display for FileChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.group, &self.contents) {
            (Group::SystemRoots, _) => f.write_str("system trust store"),
            (Group::Match { chain, .. }, None) => write!(f, "{} (removed)", chain.display()),
            (_, contents) => {
                let paths = contents.iter().flat_map(|contents| contents.files.keys());
                let names: Vec<_> = paths.map(|path| path.to_string_lossy()).collect();
                f.write_str(&names.join(", "))
            }
        }
    }
}
