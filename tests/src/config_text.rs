use std::fmt::{self, Display};
use std::ops::{Add, Deref};

/// The text of a configuration file. Unlike those of a `String`, its replacements must match.
#[derive(Debug)]
pub struct ConfigText(String);

impl ConfigText {
    /// # Panics
    ///
    /// When the text does not contain `from`.
    #[must_use]
    #[track_caller]
    pub fn replace(self, from: &str, to: &str) -> Self {
        self.replacen(from, to, usize::MAX)
    }

    /// # Panics
    ///
    /// When the text does not contain `from`.
    #[must_use]
    #[track_caller]
    pub fn replacen(self, from: &str, to: &str, count: usize) -> Self {
        assert!(self.0.contains(from), "no {from:?} in:\n{self}");
        Self(self.0.replacen(from, to, count))
    }
}

impl From<String> for ConfigText {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl Add<&str> for ConfigText {
    type Output = Self;

    fn add(self, more: &str) -> Self {
        Self(self.0 + more)
    }
}

impl Deref for ConfigText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Display for ConfigText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
