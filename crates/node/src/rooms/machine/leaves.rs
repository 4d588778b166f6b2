//! Gives a resumable stream the leaves that it has missed (contract J2). Its rooms outlast its
//! connection, and would keep those users.
//!
//! A missed leave is in the record, because the stream can resume on any node, also after a restart.

use std::collections::VecDeque;
use std::time::Duration;

use switchyard_registry::{ConnectionKey, NodeId};

use super::context::{Context, LEAVE_TIMEOUT, Time};
use crate::rooms::join::{Join, NO_STREAM};
use crate::rooms::view::DomainView;

/// An instance can resume for this long after its hold (contract C3).
const RESUMPTION_TIME: Duration = Duration::from_secs(3600);
const MAX_LEAVES: usize = 32 * 1024;

/// The leaves of one domain, oldest first.
#[derive(Default)]
pub(super) struct Leaves {
    /// Those that the record has owed, each with its expiry.
    owed: VecDeque<(Time, Join)>,
    /// Those that this node has queued lately, likewise. True for a user's own. They count as missed
    /// if their connection ends.
    queued: VecDeque<(Time, Join, bool)>,
}

impl Leaves {
    pub(super) fn is_empty(&self) -> bool {
        self.owed.is_empty() && self.queued.is_empty()
    }

    /// Takes the user of `join` out of the room at its stream, which has `connection` on this node.
    pub(super) fn send(&mut self, cx: &mut Context, mut join: Join, connection: ConnectionKey) {
        cx.send_leave(&join);
        join.place.connection = connection;
        self.note(cx, join, false);
    }

    /// A leave has been queued for the connection of `join`.
    pub(super) fn note(&mut self, cx: &mut Context, join: Join, is_from_user: bool) {
        if !join.place.is_plain() {
            (self.queued).push_back((cx.now + LEAVE_TIMEOUT, join, is_from_user));
            self.expire(cx);
        }
    }

    /// The record owes a new leave.
    pub(super) fn add_owed(&mut self, cx: &mut Context, join: Join, view: &DomainView) {
        self.pay(cx, (cx.now + RESUMPTION_TIME, join), view);
        self.expire(cx);
    }

    /// The members have changed.
    pub(super) fn observe(&mut self, cx: &mut Context, view: &DomainView) {
        self.expire(cx);
        for (expiry, join, is_from_user) in std::mem::take(&mut self.queued) {
            let member = view.member(join.place.stream);
            // A planned move loses no stanza, and the user must get the room's response.
            let has_arrived = is_from_user && view.is_stopping;
            if member.is_some_and(|it| it.is_connected && it.connection == join.place.connection) {
                self.queued.push_back((expiry, join, is_from_user));
            } else if !has_arrived && !is_wanted(cx, &join) {
                let id = cx.record.new_id(NodeId(cx.own), cx.clock);
                cx.owe_leave(id, join);
            }
        }
        for owed in std::mem::take(&mut self.owed) {
            self.pay(cx, owed, view);
        }
    }

    pub(super) fn expire(&mut self, cx: &mut Context) {
        let is_over = |expiry: Time, len: usize| expiry <= cx.now || len > MAX_LEAVES;
        while (self.queued.front()).is_some_and(|it| is_over(it.0, self.queued.len())) {
            self.queued.pop_front();
        }
        while let len = self.owed.len()
            && let Some((_, join)) = self.owed.pop_front_if(|it| is_over(it.0, len))
        {
            cx.record.end(join.id, NO_STREAM);
        }
    }

    /// Sends an owed leave if its stream is connected to this node, or else keeps it.
    fn pay(&mut self, cx: &mut Context, (expiry, join): (Time, Join), view: &DomainView) {
        let member = view.member(join.place.stream);
        match member.filter(|it| it.is_local && it.is_connected) {
            _ if !cx.record.is_owed(join.id) => {}
            Some(member) => {
                cx.record.end(join.id, NO_STREAM);
                if !is_wanted(cx, &join) {
                    self.send(cx, join, member.connection);
                }
            }
            None => self.owed.push_back((expiry, join)),
        }
    }
}

/// Whether the user of a `former` join is in that room at the same stream again, or has asked to be.
fn is_wanted(cx: &Context, former: &Join) -> bool {
    let current = [
        cx.record.find(&former.occupant),
        cx.requests.get(&former.occupant),
    ];
    let mut current = current.into_iter().flatten();
    current.any(|it| it.place.stream == former.place.stream)
}
