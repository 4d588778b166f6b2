//! Reads certificate, key, CA and CRL files from disk, in groups that are replaced together.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use glob::PatternError;
use switchyard_listener::tls::rustls::pki_types::CertificateDer;

/// Size limit of one file, in bytes.
const MAX_LEN: u64 = 64 * 1024 * 1024;
/// File names that ACME clients use for the chain, its key, and partial copies of the chain.
const CHAIN: &str = "fullchain.pem";
const KEY: &str = "privkey.pem";
const PARTS: [&str; 2] = ["cert.pem", "chain.pem"];

/// Files that only make sense together, such as a certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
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
pub(super) struct Contents {
    pub(super) files: BTreeMap<PathBuf, FileContents>,
    /// Only for [`Group::SystemRoots`].
    pub(super) roots: Arc<[CertificateDer<'static>]>,
}

impl Contents {
    pub(super) fn of_files(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let files = paths.into_iter().map(|path| (path.clone(), read(&path)));
        Self {
            files: files.collect(),
            ..Self::default()
        }
    }

    pub(super) fn of_system_roots() -> Self {
        Self {
            roots: rustls_native_certs::load_native_certs().certs.into(),
            ..Self::default()
        }
    }
}

/// Reads each chain that matches `pattern`, with its key file if it has one.
pub(super) fn read_matches(pattern: &str) -> Result<Vec<(Group, Contents)>, PatternError> {
    let paths = glob::glob(pattern)?.filter_map(Result::ok);
    let chains = paths.filter(|path| !accompanies_chain(path));
    let groups = chains.map(|chain| {
        let contents = Contents::of_files(key_beside(&chain).into_iter().chain([chain.clone()]));
        let pattern = pattern.to_owned();
        (Group::Match { pattern, chain }, contents)
    });
    Ok(groups.collect())
}

/// Whether `pattern` matches any file, a chain or not.
pub(super) fn matches_any(pattern: &str) -> bool {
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

pub(super) fn read(path: &Path) -> FileContents {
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
