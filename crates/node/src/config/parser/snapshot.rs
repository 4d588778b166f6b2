//! The cached contents of a configuration and its files. Certificate, key, CA and CRL files are
//! read in groups that are renewed together.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use glob::PatternError;
use switchyard_listener::Secret;
use switchyard_listener::tls::rustls::pki_types::CertificateDer;

/// The text of a configuration and the contents of the files that it names.
///
/// The parser reads files through a snapshot, which goes to disk only for what it does not hold
/// yet. Parsing a filled snapshot with some [`FileChange`]s applied therefore changes those
/// certificates and nothing else.
#[derive(Clone, Default)]
pub(crate) struct ConfigSnapshot {
    text: Arc<str>,
    groups: BTreeMap<FileGroup, GroupContents>,
    /// The patterns of `s2s.certfiles`, and whether each has to match a chain.
    patterns: BTreeMap<String, bool>,
    /// Secrets from files, by the byte offset of the file's name.
    secrets: BTreeMap<usize, Secret>,
    /// Values for variables that the environment does not set.
    defaults: BTreeMap<String, String>,
}

/// A group of TLS files that differs on disk from a [`ConfigSnapshot`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct FileChange {
    group: FileGroup,
    /// `None`: the pattern no longer matches the chain.
    contents: Option<GroupContents>,
}

// === reading ===

impl ConfigSnapshot {
    /// A snapshot of `text` that holds no file yet.
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }

    pub(crate) fn with_defaults(self, defaults: BTreeMap<String, String>) -> Self {
        Self { defaults, ..self }
    }

    /// The environment variable `name`, or else its default.
    pub(crate) fn variable(&self, name: &str) -> Option<OsString> {
        std::env::var_os(name).or_else(|| self.defaults.get(name).map(OsString::from))
    }

    pub(crate) fn text(&self) -> Arc<str> {
        Arc::clone(&self.text)
    }

    /// A file of the TLS section at byte offset `section`.
    pub(super) fn file(&mut self, section: Option<usize>, path: &Path) -> FileContents {
        let group = self.groups.entry(FileGroup::Section(section)).or_default();
        let file = group.files.entry(path.to_owned());
        file.or_insert_with(|| read_file(path)).clone()
    }

    /// The chains that match `pattern`, in alphabetical order.
    pub(super) fn matches(
        &mut self,
        pattern: &str,
    ) -> Result<Vec<(PathBuf, GroupContents)>, String> {
        if !self.patterns.contains_key(pattern) {
            let found = read_matches(pattern)
                .map_err(|error| format!("{pattern} is not a valid file pattern: {error}"))?;
            // As with ejabberd, the key of a chain may be listed as an entry of its own.
            let is_companion = found.is_empty() && matches_any(pattern);
            self.patterns.insert(pattern.to_owned(), !is_companion);
            self.groups.extend(found);
        }
        let found = self
            .groups
            .iter()
            .filter_map(|(group, contents)| match group {
                FileGroup::Match {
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
        let group = self.groups.entry(FileGroup::SystemRoots);
        group
            .or_insert_with(GroupContents::of_system_roots)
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

impl ConfigSnapshot {
    /// Reads the TLS files again and returns what differs. Comparing contents works for any way of
    /// replacing a file, including swapped symbolic links and preserved modification times.
    pub(crate) fn changes(&self, with_system_roots: bool) -> Vec<FileChange> {
        let mut on_disk = BTreeMap::new();
        for (group, old) in &self.groups {
            let contents = match group {
                FileGroup::Section(_) => Some(GroupContents::of_files(old.files.keys().cloned())),
                // Filled in below if the pattern still matches.
                FileGroup::Match { .. } => None,
                FileGroup::SystemRoots => {
                    match with_system_roots.then(GroupContents::of_system_roots) {
                        Some(store) if !store.roots.is_empty() => Some(store),
                        // An empty store is probably being rewritten, so keep the old one.
                        _ => continue,
                    }
                }
            };
            on_disk.insert(group.clone(), contents);
        }
        for pattern in self.patterns.keys() {
            let found = read_matches(pattern).unwrap_or_default();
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
impl fmt::Debug for ConfigSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}

/// The names of the files, for the log.
impl fmt::Display for FileChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.group, &self.contents) {
            (FileGroup::SystemRoots, _) => f.write_str("system trust store"),
            (FileGroup::Match { chain, .. }, None) => write!(f, "{} (removed)", chain.display()),
            (_, contents) => {
                let paths = contents.iter().flat_map(|contents| contents.files.keys());
                let names: Vec<_> = paths.map(|path| path.to_string_lossy()).collect();
                f.write_str(&names.join(", "))
            }
        }
    }
}

/// Size limit of one file, in bytes.
const MAX_LEN: u64 = 64 * 1024 * 1024;
/// File names that ACME clients use for the chain, its key, and partial copies of the chain.
const CHAIN: &str = "fullchain.pem";
const KEY: &str = "privkey.pem";
const PARTS: [&str; 2] = ["cert.pem", "chain.pem"];

/// Files that only make sense together, such as a certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum FileGroup {
    /// The files of the TLS section at this byte offset of the configuration.
    Section(Option<usize>),
    /// A chain that matches a pattern in `s2s.certfiles`, and its key.
    Match { pattern: String, chain: PathBuf },
    /// The system trust store.
    SystemRoots,
}

/// The bytes of a file, or why it cannot be read.
pub(super) type FileContents = Result<Arc<[u8]>, String>;

/// What a group held when it was read. Not `Debug`: it includes private keys.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct GroupContents {
    pub(super) files: BTreeMap<PathBuf, FileContents>,
    /// Only for [`FileGroup::SystemRoots`].
    pub(super) roots: Arc<[CertificateDer<'static>]>,
}

impl GroupContents {
    fn of_files(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let files = paths
            .into_iter()
            .map(|path| (path.clone(), read_file(&path)));
        Self {
            files: files.collect(),
            ..Self::default()
        }
    }

    fn of_system_roots() -> Self {
        Self {
            roots: rustls_native_certs::load_native_certs().certs.into(),
            ..Self::default()
        }
    }
}

/// Reads each chain that matches `pattern`, with its key file if it has one.
fn read_matches(pattern: &str) -> Result<Vec<(FileGroup, GroupContents)>, PatternError> {
    let paths = glob::glob(pattern)?.filter_map(Result::ok);
    let chains = paths.filter(|path| !accompanies_chain(path));
    let groups = chains.map(|chain| {
        let contents =
            GroupContents::of_files(key_beside(&chain).into_iter().chain([chain.clone()]));
        let pattern = pattern.to_owned();
        (FileGroup::Match { pattern, chain }, contents)
    });
    Ok(groups.collect())
}

/// Whether `pattern` matches any file, a chain or not.
fn matches_any(pattern: &str) -> bool {
    glob::glob(pattern).is_ok_and(|mut paths| paths.any(|path| path.is_ok()))
}

fn accompanies_chain(path: &Path) -> bool {
    (path.ends_with(KEY) || PARTS.iter().any(|part| path.ends_with(part)))
        && path.with_file_name(CHAIN).is_file()
}

fn key_beside(chain: &Path) -> Option<PathBuf> {
    let key = if chain.ends_with(CHAIN) {
        chain.with_file_name(KEY)
    } else {
        chain.with_extension("key")
    };
    key.is_file().then_some(key)
}

fn read_file(path: &Path) -> FileContents {
    let contents = read_bounded(path).map_err(|error| error.to_string())?;
    Ok(contents.into())
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    // Checked first: opening a pipe would block.
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    if metadata.len() > MAX_LEN {
        return Err(io::Error::other("it is too large"));
    }
    let mut contents = Vec::new();
    File::open(path)?.take(MAX_LEN).read_to_end(&mut contents)?;
    Ok(contents)
}
