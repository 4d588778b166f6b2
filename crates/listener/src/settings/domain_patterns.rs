use std::collections::BTreeSet;

use regex::Regex;

use crate::xmpp::{Domain, DomainError};

/// The domains that may register at a listener (contract F2). `*` matches any characters, including
/// dots.
#[derive(Debug, Clone, Default)]
pub struct DomainPatterns {
    /// The entries without a `*`.
    names: Vec<Domain>,
    patterns: Vec<Regex>,
    /// All entries, prepared.
    texts: BTreeSet<String>,
}

impl DomainPatterns {
    /// Adds `pattern`.
    ///
    /// # Errors
    ///
    /// When no valid domain could match it.
    pub fn add(&mut self, pattern: &str) -> Result<(), DomainError> {
        // Replace `*` with text that is valid in a label, so that the pattern prepares like a
        // domain.
        const ANY: &str = "x0any0x";
        let prepared = Domain::prepare(&pattern.replace('*', ANY))?;
        self.texts.insert(prepared.as_str().replace(ANY, "*"));
        if !pattern.contains('*') {
            self.names.push(prepared);
            return Ok(());
        }
        let literals = prepared.as_str().split(ANY).map(regex::escape);
        let expression = literals.collect::<Vec<_>>().join(".*");
        let expression =
            Regex::new(&format!("^{expression}$")).map_err(|_| DomainError::TooLong)?;
        self.patterns.push(expression);
        Ok(())
    }

    /// All entries, prepared.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.texts.iter().map(String::as_str)
    }

    /// The entries without a wildcard.
    pub fn names(&self) -> impl Iterator<Item = &Domain> {
        self.names.iter()
    }

    /// Whether `domain` matches any entry.
    #[must_use]
    pub fn admit(&self, domain: &Domain) -> bool {
        let mut patterns = self.patterns.iter();
        self.names.contains(domain) || patterns.any(|pattern| pattern.is_match(domain.as_str()))
    }
}

impl PartialEq for DomainPatterns {
    fn eq(&self, other: &Self) -> bool {
        self.texts == other.texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_f2_patterns_are_about_prepared_names() {
        let mut patterns = DomainPatterns::default();
        for pattern in ["*.Example.org", "gw-*.test", "B\u{fc}cher.test", "*x"] {
            patterns.add(pattern).unwrap();
        }
        for (name, is_admitted) in [
            ("a.example.org", true),
            ("a.b.EXAMPLE.org", true),
            ("example.org", false),
            ("aexample.org", false),
            ("a.example.org.evil.test", false),
            ("gw-1.test", true),
            ("gw1.test", false),
            ("xn--bcher-kva.test", true),
            ("box", true),
        ] {
            let domain = Domain::prepare(name).unwrap();
            assert_eq!(patterns.admit(&domain), is_admitted, "{name}");
        }
        assert!(patterns.add("a b.*").is_err());
        let names: Vec<_> = patterns.names().map(Domain::as_str).collect();
        assert_eq!(names, ["b\u{fc}cher.test"]);
    }
}
