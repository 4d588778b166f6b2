//! The checks, as pure functions of a plan and its history.
//!
//! `safety` and `health` apply to every run. `strict` adds the row of the failure `table`.

mod health;
mod journeys;
mod report;
mod safety;
mod strict;
pub(super) mod table;

use anyhow::Result;

use self::report::Report;
use super::plan::Plan;
use super::record::History;

pub(super) fn check(plan: &Plan, history: &History) -> Result<Report> {
    let stanzas = journeys::follow(plan, history)?;
    let mut report = Report::new(plan, &stanzas);
    safety::check(plan, history, &stanzas, &mut report);
    health::check(plan, history, &stanzas, &mut report);
    if let Some(row) = plan.row {
        strict::check(row, plan, history, &stanzas, &mut report)?;
    }
    Ok(report)
}
