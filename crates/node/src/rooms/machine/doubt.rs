//! Finds the sessions that have ended unseen (contract J6).
//!
//! A server does not repeat a leave that it has bounced or lost in a gap of the uplink. Every node
//! follows the gaps and the checks, and each check is sent by the node that holds the uplink then.

use std::mem::take;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::NodeId;

use super::context::{Context, Time};
use crate::rooms::join::{Join, JoinId};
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
    /// The time of the next step, and its first join.
    pub(super) pass: Option<(Time, JoinId)>,
    /// The joins from before this time in their ids may have lost their sessions.
    doubted: u64,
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
        if take(&mut self.has_gap) {
            self.pass = Some((cx.now + SETTLE_TIME, JoinId::MIN));
            self.doubted = cx.record.new_id(NodeId(cx.own), cx.clock).0;
        }
        if let Some((_, first)) = self.pass.take_if(|(at, _)| *at <= cx.now) {
            let joins = cx.record.of_domain(domain, first);
            let mut joins = joins.take_while(|join| join.id.0 < self.doubted);
            let is_sender = self.is_sender(cx, view);
            let step = joins.by_ref().take(STEP_SIZE).filter(|_| is_sender);
            (cx.out.to_users).extend(step.map(|join| join.occupant.session_check()));
            self.pass = joins.next().map(|next| (cx.now + STEP_INTERVAL, next.id));
        }
    }

    /// Checks a new `join` from before the last gap, which a node that was cut off can report.
    pub(super) fn add(&self, cx: &mut Context, join: &Join, view: &DomainView) {
        let is_passed = self.pass.is_none_or(|(_, next)| join.id < next);
        if join.id.0 < self.doubted && is_passed && self.is_sender(cx, view) {
            cx.out.to_users.push(join.occupant.session_check());
        }
    }

    fn is_sender(&self, cx: &Context, view: &DomainView) -> bool {
        (view.holder()).map_or(self.is_restored, |holder| holder.0 == cx.own)
    }
}
