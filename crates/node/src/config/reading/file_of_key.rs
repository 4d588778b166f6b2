use std::fmt::Display;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};

use glob::Pattern;
use switchyard_listener::tls::CertificateChain;
use switchyard_listener::tls::rustls::pki_types::UnixTime;

use super::section::Section;
use super::tls_files::FileContents;
use super::value::{Value, text};
use crate::tls::expiry::{CertificateFile, notice};

/// A file that the value of a key names. Its contents are never quoted: they may be a secret.
pub(crate) struct FileOfKey {
    key: &'static str,
    /// Byte offset of its name.
    at: usize,
    path: PathBuf,
    pub(crate) contents: Vec<u8>,
    /// See [`CertificateFile::is_superseded`].
    pub(crate) is_superseded: bool,
}

// === impl FileOfKey ===

impl FileOfKey {
    /// Reads the file that `key` names, if the key is there. Notes an error if the file is not.
    pub(crate) fn read(
        section: &mut Section<'_>,
        key: &'static str,
        inputs: &mut impl Hasher,
    ) -> Option<Self> {
        let at = section.value(key)?.at();
        let name = section.optional(key, text)?;
        Self::open(section, key, at, &name, inputs)
    }

    /// Reads the files that the array `key` names.
    pub(crate) fn read_all(
        section: &mut Section<'_>,
        key: &'static str,
        inputs: &mut impl Hasher,
    ) -> Vec<Self> {
        let names = section.list(key, |name: Value<'_>| text(name));
        let names = names.unwrap_or_default().into_iter();
        names
            .filter_map(|(at, name)| Self::open(section, key, at, &name, inputs))
            .collect()
    }

    /// Reads the certificate chains that match the shell patterns in the array `key`, each with its key file if it has
    /// one. `None` if a file cannot be read, or a pattern matches nothing.
    pub(crate) fn read_pairs(
        section: &mut Section<'_>,
        key: &'static str,
        inputs: &mut impl Hasher,
    ) -> Option<Vec<(Self, Option<Self>)>> {
        let patterns = section.list(key, |pattern: Value<'_>| text(pattern))?;
        // Every file is read before the result is decided, so that all errors are reported.
        let mut files = Vec::new();
        for (at, pattern) in patterns {
            let base = Pattern::escape(&section.directory_for(&pattern).to_string_lossy());
            let pattern = match Path::new(&pattern).is_absolute() || base.is_empty() {
                true => pattern,
                false => format!("{base}/{pattern}"),
            };
            let found = section.problems().snapshot().matches(&pattern);
            let Ok(found) = found.map_err(|error| section.error(at, key, &error)) else {
                files.push(None);
                continue;
            };
            for (chain, mut pair) in found {
                let mut open =
                    |(path, contents)| Self::new(section, key, at, path, contents, inputs);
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

    /// The value of `outcome`, which was made of the contents, or notes its error.
    pub(crate) fn accept<T, E: Display>(
        &self,
        section: &Section<'_>,
        outcome: Result<T, E>,
    ) -> Option<T> {
        let note = |error: E| self.error(section, &error);
        outcome.map_err(note).ok()
    }

    /// Notes a warning about the contents.
    pub(crate) fn warn(&self, section: &Section<'_>, warning: &str) {
        let message = format!("{}: {warning}", self.path.display());
        section.warn_at_key(self.key, &message);
    }

    /// Records which of the file's `certificates` expires first, and warns about each that expires soon.
    pub(crate) fn note_expiry(&self, section: &Section<'_>, certificates: &CertificateChain) {
        let mut all: Vec<_> = certificates.validities().collect();
        all.sort_by_key(|(_, validity)| validity.not_after());
        for (subject, validity) in &all {
            match validity.concern(UnixTime::now(), notice(validity.lifetime())) {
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
            section.problems().expires(CertificateFile {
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
        inputs: &mut impl Hasher,
    ) -> Option<Self> {
        let path = section.directory_for(name).join(name);
        let contents = section.problems().snapshot().file(section.place(), &path);
        Self::new(section, key, at, path, contents, inputs)
    }

    fn new(
        section: &Section<'_>,
        key: &'static str,
        at: usize,
        path: PathBuf,
        contents: FileContents,
        inputs: &mut impl Hasher,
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
                (key, &contents).hash(inputs);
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
