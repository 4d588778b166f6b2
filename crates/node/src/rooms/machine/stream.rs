//! What is under way at one instance of this node.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchyard_registry::{ConnectionKey, Policy};

use super::context::{Context, Recipient, Time};
use super::takeover::Takeover;
use super::waiting::{Wait, Waiting};
use crate::rooms::join::{Join, JoinId};
use crate::rooms::view::{DomainView, RoomInstance};
use crate::rooms::xml::Occupant;

/// A private message looks at so many of its user's joins.
const MAX_LOGIN_JOINS: usize = 64;

pub(super) struct LocalStream {
    pub(super) recipient: Recipient,
    pub(super) connection: ConnectionKey,
    pub(super) takeover: Takeover,
    pub(super) waiting: Waiting,
    /// The shutdown notices that it has sent, each with the time at which its user gets it.
    pub(super) shutdowns: BTreeMap<JoinId, (Time, Bytes)>,
}

impl LocalStream {
    pub(super) fn is_steady(&self) -> bool {
        self.takeover.is_finished() && self.waiting.users.is_empty()
    }

    /// Whether `join` is at another stream, or on its way into the room at this one.
    pub(super) fn lacks(&self, join: &Join) -> bool {
        join.place.stream != self.recipient.1 || self.takeover.has(join.id)
    }

    /// A stanza also waits if its join is still elsewhere, because its sender's node can have a newer
    /// table than this one.
    pub(super) fn must_wait(
        &self,
        cx: &Context,
        policy: Policy,
        it: &Occupant,
        wait: Wait,
    ) -> bool {
        if wait != Wait::Login {
            return cx.record.find(it).is_some_and(|join| self.lacks(join));
        }
        let follows_user = matches!(policy, Policy::Standby | Policy::Sender);
        let ids = cx.record.usage.of_user(it).take(MAX_LOGIN_JOINS);
        let joins = ids.filter_map(|id| cx.record.get(id));
        let joins = joins.filter(|join| follows_user || join.place.stream == self.recipient.1);
        let mut joins = joins.peekable();
        joins.peek().is_some() && joins.all(|join| self.lacks(join))
    }

    /// Checks the waiting stanzas of the bare JID `user`.
    pub(super) fn check_waiting(&mut self, cx: &mut Context, policy: Policy, user: &str) {
        let mut waiting = std::mem::take(&mut self.waiting);
        let waits = |cx: &Context, it: &Occupant, wait| self.must_wait(cx, policy, it, wait);
        waiting.check(cx, (Some(&self.recipient), user), waits);
        self.waiting = waiting;
    }

    pub(super) fn tick(&mut self, cx: &mut Context, view: &DomainView, member: RoomInstance) {
        let now = cx.now;
        self.takeover.is_starting &= member.is_starting;
        if self.takeover.is_starting {
            self.waiting.starting_at = now;
        }
        for user in Vec::from_iter(self.waiting.users.keys().cloned()) {
            self.check_waiting(cx, view.policy, &user);
        }
        if !member.is_connected {
            return;
        }
        self.takeover.tick(cx, view.is_healthy);
        for (id, (_, notice)) in self.shutdowns.extract_if(.., |_, (due, _)| *due <= now) {
            if let Some(occupant) = cx.record.get(id).map(|join| join.occupant.clone()) {
                cx.record.end(id, member.stream);
                cx.notify(&occupant, notice, false);
            }
        }
    }

    /// Its connection has ended.
    pub(super) fn close(mut self, cx: &mut Context, view: &DomainView) {
        if !view.is_stopping {
            self.takeover.blame(cx);
        }
        for user in Vec::from_iter(self.waiting.users.keys().cloned()) {
            self.waiting.check(cx, (None, &user), |_, _, _| false);
        }
    }
}
