use std::fmt;
use std::hash::{DefaultHasher, Hasher};

use super::section::Section;

/// What was made of a section and of the files that it names. Two are equal if the options are, and the contents of
/// the files.
#[derive(Clone)]
pub(crate) struct FromFiles<T> {
    pub(crate) value: T,
    /// A digest of all that it was made of.
    inputs: u64,
}

impl<T> FromFiles<T> {
    /// Has `read` read the whole of `section`, and add to the digest whatever its result depends on. `None` if
    /// anything is wrong.
    pub(crate) fn read<'a>(
        mut section: Section<'a>,
        read: impl FnOnce(&mut Section<'a>, &mut DefaultHasher) -> Option<T>,
    ) -> Option<Self> {
        let mut inputs = DefaultHasher::new();
        let value = read(&mut section, &mut inputs);
        section.finish();
        Some(Self {
            value: value?,
            inputs: inputs.finish(),
        })
    }
}

impl<T> PartialEq for FromFiles<T> {
    fn eq(&self, other: &Self) -> bool {
        self.inputs == other.inputs
    }
}

impl<T> Eq for FromFiles<T> {}

/// Without what was made: files hold secrets.
impl<T> fmt::Debug for FromFiles<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FromFiles").finish_non_exhaustive()
    }
}
