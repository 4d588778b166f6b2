//! Finds the sessions that have ended unseen (contract J6).
//!
//! A server does not repeat a leave that it has bounced or lost in a gap of the uplink. Every node
//! follows the gaps, and the next holder sends the checks.

use std::time::Duration;

use switchyard_listener::Domain;

use super::context::{Context, Time};
use crate::rooms::join::JoinId;
use crate::rooms::view::{DomainView, OpenUplink};

/// How long an uplink must stay open before the checks start.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const STEP_SIZE: usize = 200;
const STEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct SessionChecks {
    /// Each uplink as it was when this node last saw it open.
    seen: Vec<Option<OpenUplink>>,
    /// There has been a gap, or this node has started and may have missed one.
    pub(super) has_gap: bool,
    /// This node has read the joins from its file.
    pub(super) is_restored: bool,
    /// The time of the next step and its first join, and the newest join to check.
    pub(super) pass: Option<(Time, JoinId, JoinId)>,
}

impl SessionChecks {
    pub(super) fn tick(&mut self, cx: &mut Context, domain: &Domain, view: &DomainView) {
        if !view.is_healthy {
            return;
        }
        if self.seen.len() != view.uplinks.len() {
            self.seen.clone_from(&view.uplinks);
        }
        for (seen, uplink) in self.seen.iter_mut().zip(&view.uplinks) {
            if let Some(open) = *uplink {
                self.has_gap |= seen.replace(open).is_none_or(|last| !open.continues(last));
            }
        }
        if view.is_cut_off() {
            return;
        }
        let is_due = match view.holder() {
            Some(holder) => self.has_gap && holder.0 == cx.own,
            None => self.is_restored,
        };
        (self.has_gap, self.is_restored) = (false, false);
        if is_due {
            let last = cx.record.of_domain(domain, JoinId::MIN).last();
            self.pass = last.map(|last| (cx.now + SETTLE_TIME, JoinId::MIN, last.id));
        }
        if let Some((_, first, last)) = self.pass.take_if(|(at, ..)| *at <= cx.now) {
            let joins = cx.record.of_domain(domain, first);
            let mut joins = joins.take_while(|join| join.id <= last);
            let step = joins.by_ref().take(STEP_SIZE);
            (cx.out.to_users).extend(step.map(|join| join.occupant.session_check()));
            self.pass = joins
                .next()
                .map(|next| (cx.now + STEP_INTERVAL, next.id, last));
        }
    }
}
