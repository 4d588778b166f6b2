//! Files that the configuration refers to: certificates, keys and secrets.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use glob::Pattern;
use switchyard_listener::Secret;
use switchyard_listener::tls::CertificateChain;
use switchyard_listener::tls::rustls::pki_types::UnixTime;

use super::section::Section;
use super::snapshot::FileContents;
use super::syntax::invisible;
use super::users::user_name;
use super::value::{ConfigValue, Parsed, string, text};
use crate::tls::expiry::{CertificateFile, warning_period};

/// A value built from a section and the files that it names. Two are equal if their options and
/// file contents are equal.
#[derive(Clone)]
pub(crate) struct FromFiles<T> {
    pub(crate) value: T,
    /// A hash of those options and contents.
    digest: u64,
}

impl<T> FromFiles<T> {
    /// A `value` that depends only on what `hash` takes from it.
    pub(crate) fn new(value: T, hash: impl FnOnce(&T, &mut DefaultHasher)) -> Self {
        let mut digest = DefaultHasher::new();
        hash(&value, &mut digest);
        let digest = digest.finish();
        Self { value, digest }
    }

    /// Reads all of `section` with `read`, which must hash every input that its result depends on.
    /// `None` if an error was reported.
    pub(crate) fn read<'a>(
        mut section: Section<'a>,
        read: impl FnOnce(&mut Section<'a>, &mut DefaultHasher) -> Option<T>,
    ) -> Option<Self> {
        let mut digest = DefaultHasher::new();
        let value = read(&mut section, &mut digest);
        section.finish();
        Some(Self {
            value: value?,
            digest: digest.finish(),
        })
    }
}

impl<T> PartialEq for FromFiles<T> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl<T> Eq for FromFiles<T> {}

/// Omits the value, which may hold secrets.
impl<T> fmt::Debug for FromFiles<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FromFiles").finish_non_exhaustive()
    }
}

/// A file named by a key. Messages never quote its contents, which may be secret.
pub(crate) struct ReferencedFile {
    key: &'static str,
    /// Byte offset of its name.
    at: usize,
    path: PathBuf,
    pub(crate) contents: Vec<u8>,
    /// See [`CertificateFile::is_superseded`].
    pub(crate) is_superseded: bool,
}

impl ReferencedFile {
    /// Reads the file that `key` names, if the key is set. Reports an error if it cannot be read.
    pub(crate) fn read(
        section: &mut Section<'_>,
        key: &'static str,
        digest: &mut impl Hasher,
    ) -> Option<Self> {
        let at = section.value(key)?.at();
        let name = section.optional(key, text)?;
        Self::open(section, key, at, &name, digest)
    }

    /// Reads the files that the array `key` names.
    pub(crate) fn read_all(
        section: &mut Section<'_>,
        key: &'static str,
        digest: &mut impl Hasher,
    ) -> Vec<Self> {
        let names = section.list(key, |name: ConfigValue<'_>| text(name));
        let names = names.unwrap_or_default().into_iter();
        names
            .filter_map(|(at, name)| Self::open(section, key, at, &name, digest))
            .collect()
    }

    /// Reads the certificate chains that match the shell patterns in the array `key`, each with its
    /// key file if it has one. `None` if a file cannot be read, or a pattern matches nothing.
    pub(crate) fn read_pairs(
        section: &mut Section<'_>,
        key: &'static str,
        digest: &mut impl Hasher,
    ) -> Option<Vec<(Self, Option<Self>)>> {
        let patterns = section.list(key, |pattern: ConfigValue<'_>| text(pattern))?;
        // Every file is read before the result is decided, so that all errors are reported.
        let mut files = Vec::new();
        for (at, pattern) in patterns {
            let base = Pattern::escape(&section.directory_for(&pattern).to_string_lossy());
            let pattern = match Path::new(&pattern).is_absolute() || base.is_empty() {
                true => pattern,
                false => format!("{base}/{pattern}"),
            };
            let found = section.diagnostics().snapshot().matches(&pattern);
            let Ok(found) = found.map_err(|error| section.error(at, key, &error)) else {
                files.push(None);
                continue;
            };
            for (chain, mut pair) in found {
                let mut open =
                    |(path, contents)| Self::new(section, key, at, path, contents, digest);
                let chain = open(pair.files.remove_entry(&chain)?);
                let private_key = match pair.files.pop_first() {
                    Some(file) => open(file).map(Some),
                    None => Some(None),
                };
                files.push(chain.zip(private_key));
            }
        }
        files.into_iter().collect()
    }

    /// Returns the value of `outcome`, or reports its error against this file.
    pub(crate) fn accept<T, E: Display>(
        &self,
        section: &Section<'_>,
        outcome: Result<T, E>,
    ) -> Option<T> {
        let note = |error: E| self.error(section, &error);
        outcome.map_err(note).ok()
    }

    /// Reports a warning about the contents.
    pub(crate) fn warn(&self, section: &Section<'_>, warning: &str) {
        let message = format!("{}: {warning}", self.path.display());
        section.warn_at_key(self.key, &message);
    }

    /// Records which of the file's `certificates` expires first, and warns about each that expires
    /// soon.
    pub(crate) fn record_expiry(&self, section: &Section<'_>, certificates: &CertificateChain) {
        let mut all: Vec<_> = certificates.validities().collect();
        all.sort_by_key(|(_, validity)| validity.not_after());
        for (subject, validity) in &all {
            match validity.warning(UnixTime::now(), warning_period(validity.lifetime())) {
                Some(_) if self.is_superseded => {
                    let message =
                        "a newer certificate covers the same names: this file can be removed";
                    self.warn(section, message);
                    break;
                }
                Some(concern) if all.len() > 1 => {
                    self.warn(section, &format!("{subject}: {concern}"))
                }
                Some(concern) => self.warn(section, &concern),
                None => {}
            }
        }
        if let Some((subject, validity)) = all.into_iter().next() {
            section.diagnostics().record_certificate(CertificateFile {
                key: section.path_of(self.key),
                file: std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone()),
                subject,
                not_after: validity.not_after(),
                lifetime: validity.lifetime(),
                is_superseded: self.is_superseded,
            });
        }
    }

    fn open(
        section: &Section<'_>,
        key: &'static str,
        at: usize,
        name: &str,
        digest: &mut impl Hasher,
    ) -> Option<Self> {
        let path = section.directory_for(name).join(name);
        let contents = section
            .diagnostics()
            .snapshot()
            .file(section.offset(), &path);
        Self::new(section, key, at, path, contents, digest)
    }

    fn new(
        section: &Section<'_>,
        key: &'static str,
        at: usize,
        path: PathBuf,
        contents: FileContents,
        digest: &mut impl Hasher,
    ) -> Option<Self> {
        let mut file = Self {
            key,
            at,
            path,
            contents: Vec::new(),
            is_superseded: false,
        };
        match contents {
            Ok(contents) => {
                (key, &contents).hash(digest);
                file.contents = contents.to_vec();
                Some(file)
            }
            Err(error) => {
                file.error(section, &format_args!("the file cannot be read: {error}"));
                None
            }
        }
    }

    fn error(&self, section: &Section<'_>, error: &dyn Display) {
        let message = format!("{}: {error}", self.path.display());
        section.error(self.at, self.key, &message);
    }
}

/// The maximum size of a secret file, in bytes.
const MAX_SECRET_LEN: usize = 4096;

/// Why a secret file is unusable. Never quotes the contents, or a path that does not exist, which
/// could be a secret entered by mistake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretFileError {
    #[error("{0}")]
    Contents(String),
    #[error("it is not a file")]
    NotAFile,
    #[error("the file is longer than {MAX_SECRET_LEN} bytes: it must contain only the secret")]
    TooLong,
    #[error("the file cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error(
        "the file cannot be read: Permission denied for user {user} on {path}: give that user's group access with chgrp and chmod g+rX"
    )]
    Denied { user: String, path: PathBuf },
}

impl SecretFileError {
    /// For a denied access, names the file, or the directory that hides it.
    fn opening(file: &Path, error: io::Error) -> Self {
        let visible = file.ancestors().find(|it| it.symlink_metadata().is_ok());
        let (io::ErrorKind::PermissionDenied, Some(path)) = (error.kind(), visible) else {
            return error.into();
        };
        let uid = rustix::process::geteuid().as_raw();
        Self::Denied {
            user: user_name(uid).unwrap_or_else(|| uid.to_string()),
            path: path.to_owned(),
        }
    }
}

/// Reads the secret from the file that `value`, the value of `key`, names. Warns if the file is
/// world-readable or world-writable.
pub(crate) fn secret_file(
    key: &str,
    section: &Section<'_>,
    value: ConfigValue<'_>,
) -> Parsed<Secret> {
    if let Some(secret) = section.diagnostics().snapshot().secret(value.at()) {
        return Ok(secret);
    }
    let name = string(value)?;
    let path = section.directory_for(name).join(name);
    let (secret, mode) = read_secret_file(&path).or_else(|error| value.reject(error))?;
    if mode & 0o006 != 0 {
        let message = "the file is world-readable or world-writable: run chmod o-rw";
        section.warn(value.at(), key, message);
    }
    section
        .diagnostics()
        .snapshot()
        .keep_secret(value.at(), &secret);
    Ok(secret)
}

/// The secret in the environment variable that `value` names.
pub(crate) fn secret_env(section: &Section<'_>, value: ConfigValue<'_>) -> Parsed<Secret> {
    let name = string(value)?;
    let variable = section.diagnostics().snapshot().variable(name);
    let fault = match variable.map(OsString::into_string) {
        Some(Ok(secret)) if !secret.is_empty() => return Ok(Secret::new(&secret)),
        Some(Ok(_)) => "empty",
        None => "not set",
        Some(Err(_)) => "not UTF-8",
    };
    value.reject(format_args!(
        "the environment variable that it names is {fault}"
    ))
}

/// Returns the secret in the file at `path`, without its line ending, and the file's mode.
pub(crate) fn read_secret_file(path: &Path) -> Result<(Secret, u32), SecretFileError> {
    let opening = |error| SecretFileError::opening(path, error);
    // Checked first: opening a pipe would block.
    let metadata = std::fs::metadata(path).map_err(opening)?;
    if !metadata.is_file() {
        return Err(SecretFileError::NotAFile);
    }
    let mut text = Vec::new();
    let at_most = u64::try_from(MAX_SECRET_LEN + 1).unwrap_or(u64::MAX);
    File::open(path)
        .map_err(opening)?
        .take(at_most)
        .read_to_end(&mut text)?;
    if text.len() > MAX_SECRET_LEN {
        return Err(SecretFileError::TooLong);
    }
    let secret = Secret::from_file_contents(&text).map_err(SecretFileError::Contents)?;
    Ok((secret, metadata.permissions().mode()))
}

/// Reports why `secret` may not be what the operator intended, without printing it. `value` is the
/// secret as written, or the name of its file or variable.
pub(crate) fn check_secret(key: &str, section: &Section<'_>, value: ConfigValue<'_>, secret: &str) {
    let warn = |message: &str| section.warn(value.at(), key, message);
    if secret.trim() != secret {
        warn(
            "the secret starts or ends with whitespace, which is kept: remove it unless it is intended",
        );
    }
    if let Some(name) = secret.chars().find_map(invisible) {
        warn(&format!(
            "the secret contains {name}, which is kept: remove it unless it is intended"
        ));
    }
    let Some(substitution) = value.substitution().filter(|it| it.text == secret) else {
        return;
    };
    if substitution.is_whole {
        section.note(
            value.at(),
            key,
            "environment variable substitution changed this secret",
        );
    } else if !substitution.names.is_empty() {
        warn(
            "environment variable substitution changed part of this secret; for a literal ${, write $${",
        );
    } else if substitution.has_escape {
        warn("substitution changed this secret: $${ is read as ${");
    }
    if substitution.has_literal {
        section.note(
            value.at(),
            key,
            "the secret has a ${ that starts no variable reference; it is used literally",
        );
    }
}
