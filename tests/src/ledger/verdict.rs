//! Counts what each exemption excuses, and keeps what none does.

use std::collections::BTreeMap;
use std::fmt;

/// Whether an exemption applies, and the contract's rule for it.
pub type Exemption = (bool, &'static str);

/// The judged anomalies, each described by a `V`. It displays a new line for each exemption that was used.
#[derive(Debug)]
pub struct Verdict<V> {
    /// By kind and rule.
    excused: BTreeMap<(&'static str, &'static str), usize>,
    violations: BTreeMap<&'static str, Vec<V>>,
}

impl<V> Default for Verdict<V> {
    fn default() -> Self {
        Self {
            excused: BTreeMap::new(),
            violations: BTreeMap::new(),
        }
    }
}

impl<V> Verdict<V> {
    /// Counts `anomaly` under the first exemption that applies, or else as a violation.
    pub fn judge(&mut self, kind: &'static str, anomaly: V, exemptions: &[Exemption]) {
        match exemptions.iter().find(|(applies, _)| *applies) {
            Some((_, rule)) => *self.excused.entry((kind, rule)).or_default() += 1,
            None => self.violations.entry(kind).or_default().push(anomaly),
        }
    }

    /// The anomalies that no exemption excuses, by kind.
    #[must_use]
    pub const fn violations(&self) -> &BTreeMap<&'static str, Vec<V>> {
        &self.violations
    }
}

impl<V> fmt::Display for Verdict<V> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((kind, rule), count) in &self.excused {
            write!(out, "\n  excused {count} of \"{kind}\" by {rule}")?;
        }
        Ok(())
    }
}
