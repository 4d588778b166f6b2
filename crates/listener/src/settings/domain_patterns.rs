use std::collections::BTreeSet;

use regex::Regex;

use crate::xmpp::{Domain, DomainError};

/// The names that may register at a listener: `*` is any run of characters, dots too (contract F2).
#[derive(Debug, Clone, Default)]
pub struct DomainPatterns {
    /// Those without a `*`.
    names: Vec<Domain>,
    patterns: Vec<Regex>,
    /// All of them, prepared.
    texts: BTreeSet<String>,
}

impl DomainPatterns {
    /// Adds `pattern`.
    ///
    /// # Errors
    ///
    /// When no domain could be like that.
    pub fn add(&mut self, pattern: &str) -> Result<(), DomainError> {
        // What stands for the unknown part is a label, or a piece of one, like any other.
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

    /// Each of them, prepared.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.texts.iter().map(String::as_str)
    }

    /// The names among them.
    pub fn names(&self) -> impl Iterator<Item = &Domain> {
        self.names.iter()
    }

    /// Whether `domain` is like one of them.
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
