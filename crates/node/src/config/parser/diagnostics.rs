//! Collects errors and warnings with their line numbers, and suggests corrections for misspelt
//! names.

use std::cell::{OnceCell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::snapshot::ConfigSnapshot;
use crate::tls::NodeCertificate;
use crate::tls::expiry::CertificateFile;

/// An error, warning or note about one line of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Diagnostic {
    /// One-based. `None`: the file as a whole.
    pub(crate) line: Option<usize>,
    /// The problem and its fix. Never quotes a value, which could be a secret.
    pub(crate) message: String,
}

/// The warnings that need no action, as `FILE:LINE: message`, each with the MongooseIM key that it
/// skips.
pub(crate) type UnusedKeys = BTreeMap<String, String>;

/// Collects the errors and warnings of a file, so that they can be reported together. Also holds
/// the state that all sections of one parse share.
#[derive(Debug)]
pub(crate) struct Diagnostics {
    file: PathBuf,
    /// Byte offsets of the file's line ends.
    line_ends: Vec<usize>,
    errors: RefCell<Vec<Diagnostic>>,
    warnings: RefCell<Vec<Diagnostic>>,
    unused: RefCell<UnusedKeys>,
    /// Information that only `check-config` prints.
    notes: RefCell<BTreeSet<Diagnostic>>,
    /// Keys that were dropped because of a syntax error.
    dropped_keys: RefCell<Vec<String>>,
    /// The certificate files read so far, for expiry checks.
    certificates: RefCell<BTreeSet<CertificateFile>>,
    snapshot: RefCell<ConfigSnapshot>,
    /// Set if `[cluster]` names a secret. Holds `None` if that secret is invalid.
    cluster_certificate: OnceCell<Option<Arc<NodeCertificate>>>,
}

/// All errors of an invalid configuration file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) struct ConfigError {
    /// The path as the operator gave it.
    pub(crate) file: PathBuf,
    /// The errors, in line order. Never empty.
    pub(crate) problems: Vec<Diagnostic>,
    /// The warnings about the same file, as `FILE:LINE: message`.
    pub(crate) warnings: Vec<String>,
    /// The subset of `warnings` that needs no action.
    pub(crate) unused: UnusedKeys,
}

impl Diagnostics {
    /// An empty collector for `file`, whose text is in `snapshot`.
    pub(crate) fn new(file: &Path, snapshot: ConfigSnapshot) -> Self {
        Self {
            file: file.to_owned(),
            line_ends: line_ends(&snapshot.text()),
            snapshot: RefCell::new(snapshot),
            errors: RefCell::default(),
            warnings: RefCell::default(),
            unused: RefCell::default(),
            notes: RefCell::default(),
            dropped_keys: RefCell::default(),
            certificates: RefCell::default(),
            cluster_certificate: OnceCell::new(),
        }
    }

    /// The directory of the file, against which relative paths are resolved.
    pub(crate) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or_else(|| Path::new(""))
    }

    /// Reports an error at byte `offset`.
    pub(crate) fn error(&self, offset: Option<usize>, message: impl Into<String>) {
        let problem = self.problem(offset, message);
        if !self.follows_from_syntax_error(&problem.message) {
            self.errors.borrow_mut().push(problem);
        }
    }

    /// Records that the line of `key` was dropped, so that the key is not also reported as missing.
    pub(super) fn record_dropped_key(&self, key: &str) {
        let name = key.rsplit('.').next().unwrap_or(key);
        self.dropped_keys.borrow_mut().push(name.to_owned());
    }

    fn follows_from_syntax_error(&self, message: &str) -> bool {
        let has_word = |word: &str| {
            let mut words = message.split(|c: char| !c.is_alphanumeric() && c != '_');
            words.any(|each| each == word)
        };
        has_word("missing") && self.dropped_keys.borrow().iter().any(|key| has_word(key))
    }

    /// Adds information for `check-config` at byte `offset`.
    pub(super) fn note(&self, offset: usize, message: String) {
        self.notes
            .borrow_mut()
            .insert(self.problem(Some(offset), message));
    }

    /// The notes for `check-config`, as `FILE:LINE: message`.
    pub(crate) fn notes(&self) -> Vec<String> {
        self.notes
            .borrow()
            .iter()
            .map(|note| located(&self.file, note))
            .collect()
    }

    /// Reports a warning at byte `offset`.
    pub(crate) fn warning(&self, offset: Option<usize>, message: impl Into<String>) {
        let problem = self.problem(offset, message);
        self.warnings.borrow_mut().push(problem);
    }

    /// Reports that `key`, at byte `offset`, is skipped. The warning needs no action.
    pub(super) fn unused_key(&self, offset: Option<usize>, key: String, message: String) {
        let problem = self.problem(offset, message);
        let warning = located(&self.file, &problem);
        self.unused.borrow_mut().insert(warning, key);
        self.warnings.borrow_mut().push(problem);
    }

    /// The warnings that need no action.
    pub(crate) fn unused_keys(&self) -> UnusedKeys {
        self.unused.borrow().clone()
    }

    /// Every file that the configuration names is read through this.
    pub(crate) fn snapshot(&self) -> RefMut<'_, ConfigSnapshot> {
        self.snapshot.borrow_mut()
    }

    /// The certificate from the cluster secret, for the TLS sections that are read after
    /// `[cluster]`.
    pub(crate) const fn cluster_certificate(&self) -> &OnceCell<Option<Arc<NodeCertificate>>> {
        &self.cluster_certificate
    }

    /// Records a certificate file for expiry checks.
    pub(crate) fn record_certificate(&self, certificate: CertificateFile) {
        self.certificates.borrow_mut().insert(certificate);
    }

    /// The recorded certificate files, without duplicates.
    pub(crate) fn certificates(&self) -> Vec<CertificateFile> {
        self.certificates.borrow().iter().cloned().collect()
    }

    /// The one-based line number of byte `at`.
    pub(crate) fn line(&self, at: usize) -> usize {
        self.line_ends.partition_point(|&end| end < at) + 1
    }

    /// The warnings, or the errors if there are any.
    pub(crate) fn finish(self) -> Result<Vec<String>, ConfigError> {
        let mut problems = self.errors.into_inner();
        let mut warnings = self.warnings.into_inner();
        warnings.sort();
        warnings.dedup();
        let warnings = warnings
            .iter()
            .map(|warning| located(&self.file, warning))
            .collect();
        if problems.is_empty() {
            return Ok(warnings);
        }
        problems.sort();
        problems.dedup();
        Err(ConfigError {
            file: self.file,
            problems,
            warnings,
            unused: self.unused.into_inner(),
        })
    }

    fn problem(&self, offset: Option<usize>, message: impl Into<String>) -> Diagnostic {
        let line = offset.map(|at| self.line(at));
        Diagnostic {
            line,
            message: message.into(),
        }
    }
}

fn line_ends(text: &str) -> Vec<usize> {
    text.match_indices('\n').map(|(at, _)| at).collect()
}

/// `FILE:LINE: message`.
fn located(file: &Path, problem: &Diagnostic) -> String {
    let file = file.display();
    match problem.line {
        Some(line) => format!("{file}:{line}: {}", problem.message),
        None => format!("{file}: {}", problem.message),
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            f.write_str(&located(&self.file, problem))?;
        }
        Ok(())
    }
}

/// Below this Jaro-Winkler similarity, the nearest name is no likelier than any other.
const MIN_SIMILARITY: f64 = 0.75;

/// The name most similar to `given`, if it is similar enough.
pub(crate) fn nearest<'a>(given: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let given = given.to_lowercase();
    let rated = names.map(|name| (strsim::jaro_winkler(&given, name), name));
    let best = rated.max_by(|(a, _), (b, _)| a.total_cmp(b));
    best.filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .map(|(_, name)| name)
}

/// The name that is at most `edits` typing mistakes away from `given`. Stricter than [`nearest`],
/// which also matches unrelated names with a common prefix or suffix.
pub(crate) fn misspelling_of<'a>(
    given: &str,
    edits: usize,
    names: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let given = given.to_lowercase();
    let rated = names
        .into_iter()
        .map(|name| (strsim::osa_distance(&given, &name.to_lowercase()), name));
    rated
        .min()
        .filter(|(distance, _)| *distance <= edits)
        .map(|(_, name)| name)
}

/// A hint for an unknown name: `did you mean "password"?`, or a list of all names if none is
/// similar.
pub(crate) fn suggestion<'a>(given: &str, names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    match nearest(given, names.iter().copied()) {
        Some(name) => format!("did you mean \"{name}\"?"),
        None => format!("expected one of: {}", names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::suggestion;

    #[test]
    fn the_nearest_name_is_found() {
        let names = ["password", "port", "check_from", "hidden_components"];
        for (given, nearest) in [
            ("pasword", "password"),
            ("Port", "port"),
            ("checkfrom", "check_from"),
            ("hidden_component", "hidden_components"),
        ] {
            let message = suggestion(given, names.into_iter());
            assert_eq!(message, format!("did you mean \"{nearest}\"?"));
        }
    }

    #[test]
    fn all_names_are_listed_if_none_is_similar() {
        let message = suggestion("zzz", ["port", "proto"].into_iter());
        assert_eq!(message, "expected one of: port, proto");
    }
}
