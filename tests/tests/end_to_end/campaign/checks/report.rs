//! What the checks have verified, excused and found.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

pub(super) use switchyard_tests::ledger::Exemption;
use switchyard_tests::ledger::Verdict;

use crate::campaign::plan::SECOND;
use crate::campaign::record::{Entry, Event, Session};

/// How many violations of each kind are listed.
const LISTED: usize = 3;

/// Something that should not happen, unless the contract allows it.
pub(super) struct Anomaly {
    kind: &'static str,
    at: Duration,
    session: Option<Session>,
    details: String,
}

impl Anomaly {
    pub(super) fn new(kind: &'static str, at: Duration, details: impl fmt::Debug) -> Self {
        Self {
            kind,
            at,
            session: None,
            details: format!("{details:?}"),
        }
    }

    pub(super) fn of(self, session: Session) -> Self {
        Self {
            session: Some(session),
            ..self
        }
    }
}

#[derive(Default)]
pub(crate) struct Report {
    verified: Vec<(&'static str, usize)>,
    verdict: Verdict<Anomaly>,
}

impl Report {
    /// Counts `anomaly` under the first exemption that applies, or else as a violation.
    pub(super) fn judge(&mut self, anomaly: Anomaly, exemptions: &[Exemption]) {
        self.verdict.judge(anomaly.kind, anomaly, exemptions);
    }

    /// Records how many cases passed without an exemption. Fewer than `minimum` fail the run.
    pub(super) fn verified(&mut self, what: &'static str, count: usize, minimum: usize) {
        self.verified.push((what, count));
        if count < minimum {
            self.judge(
                Anomaly::new("checked too little", Duration::ZERO, (what, count)),
                &[],
            );
        }
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.verdict.violations().is_empty()
    }

    /// The violations, and the history. It has only the traffic around the first violation.
    pub(crate) fn explain(&self, entries: &[Entry]) -> String {
        let mut lines = Vec::new();
        for (kind, all) in self.verdict.violations() {
            for Anomaly { at, details, .. } in all.iter().take(LISTED) {
                lines.push(format!(
                    "violation: {kind} (1 of {}) at {at:.3?}: {details}",
                    all.len()
                ));
            }
        }
        let of_users = self
            .verdict
            .violations()
            .values()
            .flatten()
            .filter(|anomaly| anomaly.session.is_some());
        let first = of_users.min_by_key(|anomaly| anomaly.at);
        let mut states = BTreeMap::new();
        for (at, event) in entries {
            let is_shown = match event {
                Event::Status { node, state, .. } => states.insert(node, state) != Some(state),
                _ if event.session().is_none() => true,
                Event::Sent(..)
                | Event::Arrived(..)
                | Event::Bounced(..)
                | Event::Discarded(..) => first.is_some_and(|first| {
                    first.session == event.session() && at.abs_diff(first.at) < 2 * SECOND
                }),
                _ => first.is_some_and(|first| first.session == event.session()),
            };
            if is_shown {
                lines.push(format!("| {:7.3} {event:?}", at.as_secs_f64()));
            }
        }
        lines.join("\n")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self
            .verified
            .iter()
            .map(|(what, count)| format!("{count} {what}"));
        write!(out, "verified {}", counts.collect::<Vec<_>>().join(", "))?;
        write!(out, "{}", self.verdict)
    }
}
