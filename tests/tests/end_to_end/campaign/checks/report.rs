//! What the checks have found.

use std::collections::BTreeMap;
use std::fmt;

use super::journeys::Journey;
use crate::campaign::plan::Plan;
use crate::campaign::record::{Event, History};

pub(crate) struct Report {
    pub(crate) summary: String,
    /// The cases of each kind.
    violations: BTreeMap<String, Vec<String>>,
}

impl Report {
    pub(super) fn new(plan: &Plan, stanzas: &[Journey]) -> Self {
        let bounced = stanzas.iter().filter(|it| !it.bounces.is_empty()).count();
        let lost = stanzas.iter().filter(|it| it.is_lost()).count();
        let faults = Vec::from_iter(plan.steps.iter().map(|it| (it.action, it.target)));
        let sent = stanzas.len();
        Self {
            summary: format!("{faults:?}: {sent} stanzas, {bounced} bounced, {lost} lost"),
            violations: BTreeMap::new(),
        }
    }

    pub(super) fn fail(&mut self, kind: impl Into<String>, case: impl fmt::Debug) {
        let cases = self.violations.entry(kind.into()).or_default();
        cases.push(format!("{case:?}"));
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// The first and the last case of each violation, and the events of the deployment.
    pub(crate) fn explain(&self, history: &History) -> String {
        let mut lines = Vec::new();
        for (kind, cases) in &self.violations {
            lines.push(format!("violation: {kind} ({} cases)", cases.len()));
            let shown = cases.first().into_iter().chain(cases[1..].last());
            lines.extend(shown.map(|case| format!("    {case}")));
        }
        for (at, event) in &history.events {
            use Event::{Admitted, Believes, Dismissed, FinalStatus, LeaveArrived, Status};
            if !matches!(
                event,
                Believes(..)
                    | Admitted(..)
                    | Dismissed(..)
                    | LeaveArrived(_)
                    | Status(_)
                    | FinalStatus(_)
            ) {
                lines.push(format!("| {:7.3} {event:?}", at.as_secs_f64()));
            }
        }
        lines.join("\n")
    }
}
