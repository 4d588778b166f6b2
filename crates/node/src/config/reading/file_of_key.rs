use std::fmt::Display;
use std::fs::File;
use std::hash::{Hash, Hasher};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use glob::Pattern;

use super::section::Section;
use super::value::{Value, text};

/// More is none of the files that a configuration names, in bytes.
const MAX_LEN: u64 = 64 * 1024 * 1024;

/// A file that the value of a key names. Its contents are never quoted: they may be a secret.
pub(crate) struct FileOfKey {
    key: &'static str,
    /// Byte offset of its name.
    at: usize,
    path: PathBuf,
    pub(crate) contents: Vec<u8>,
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

    /// Reads the files that the shell patterns in the array `key` are about and `is_wanted` accepts. `None` if one of
    /// them cannot be read, or a pattern is about none.
    pub(crate) fn read_like(
        section: &mut Section<'_>,
        key: &'static str,
        inputs: &mut impl Hasher,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Option<Vec<Self>> {
        let patterns = section.list(key, |pattern: Value<'_>| text(pattern))?;
        let mut files = Vec::new();
        for (at, pattern) in patterns {
            let base = Pattern::escape(&section.directory().to_string_lossy());
            let pattern = match Path::new(&pattern).is_absolute() || base.is_empty() {
                true => pattern,
                false => format!("{base}/{pattern}"),
            };
            let found = match glob::glob(&pattern) {
                Ok(found) => found.filter_map(Result::ok).collect::<Vec<_>>(),
                Err(error) => {
                    section.error(
                        at,
                        key,
                        &format!("{pattern} is no pattern of files: {error}"),
                    );
                    return None;
                }
            };
            if found.is_empty() {
                section.error(at, key, &format!("there is no file like {pattern}"));
                return None;
            }
            for path in found.into_iter().filter(|path| is_wanted(path)) {
                files.push(Self::open_path(section, key, at, path, inputs)?);
            }
        }
        Some(files)
    }

    /// Another file, to which this one belongs.
    pub(crate) fn beside(
        &self,
        section: &Section<'_>,
        path: PathBuf,
        inputs: &mut impl Hasher,
    ) -> Option<Self> {
        Self::open_path(section, self.key, self.at, path, inputs)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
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

    /// Notes when the certificate of `subject`, which is in it, expires.
    pub(crate) fn expires(&self, section: &Section<'_>, subject: String, not_after: u64) {
        section.expires(self.key, &self.path, subject, not_after);
    }

    fn open(
        section: &Section<'_>,
        key: &'static str,
        at: usize,
        name: &str,
        inputs: &mut impl Hasher,
    ) -> Option<Self> {
        let path = section.directory().join(name);
        Self::open_path(section, key, at, path, inputs)
    }

    fn open_path(
        section: &Section<'_>,
        key: &'static str,
        at: usize,
        path: PathBuf,
        inputs: &mut impl Hasher,
    ) -> Option<Self> {
        let mut file = Self {
            key,
            at,
            path,
            contents: Vec::new(),
        };
        match read(&file.path) {
            Ok(contents) => {
                (key, &contents).hash(inputs);
                file.contents = contents;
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

fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Before it is opened: to open a pipe would wait for its other end.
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
