//! The checks, as pure functions of a plan and its record.

mod carriers;
mod components;
mod delivery;
mod idle;
mod journeys;
mod losses;
mod report;
mod rooms;
mod service;
mod status;
mod tests;
mod timeline;

use self::report::Report;
use self::timeline::Timeline;
use super::plan::Plan;
use super::record::Entry;

pub(super) fn check(plan: &Plan, entries: &[Entry]) -> Report {
    let (timeline, mut report) = (Timeline::new(plan, entries), Report::default());
    for check in [
        delivery::check,
        rooms::check,
        components::check,
        service::check,
        status::check,
        idle::check,
    ] {
        check(&timeline, &mut report);
    }
    report
}
