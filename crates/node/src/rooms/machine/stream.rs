//! What is under way at one instance of this node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_registry::{ConnectionKey, Policy};
use tokio::time::Instant;

use super::context::{Context, Recipient};
use super::takeover::Takeover;
use super::waiting::{Wait, Waiting};
use crate::rooms::join::{Join, JoinId};
use crate::rooms::view::{DomainView, RoomInstance};
use crate::rooms::xml::{MAX_STANZA, Occupant};

/// A shutdown notice reaches the user only if the stream that sent it is still open after this time.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

pub(super) struct LocalStream {
    recipient: Recipient,
    pub(super) connection: ConnectionKey,
    pub(super) takeover: Takeover,
    pub(super) waiting: Waiting,
    /// The shutdown notices that it has sent, each with the time at which its user gets it.
    pub(super) shutdowns: BTreeMap<JoinId, (Instant, Bytes)>,
}

impl LocalStream {
    pub(super) fn new(domain: &Domain, member: RoomInstance, now: Instant) -> Self {
        Self {
            recipient: (domain.clone(), member.stream),
            connection: member.connection,
            takeover: Takeover::new(member.stream, member.is_starting, now),
            waiting: Waiting::default(),
            shutdowns: BTreeMap::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.takeover.is_idle() && self.waiting.is_empty() && self.shutdowns.is_empty()
    }

    pub(super) fn withhold_shutdown(&mut self, join: &Join, stanza: &[u8], now: Instant) {
        let notice = match stanza.len() {
            ..=MAX_STANZA => Bytes::copy_from_slice(stanza),
            _ => join.occupant.notice(join.presence.nick()),
        };
        let due = now + SHUTDOWN_GRACE;
        self.shutdowns.entry(join.id).or_insert((due, notice));
    }

    pub(super) fn must_wait(
        &self,
        cx: &Context,
        policy: Policy,
        occupant: &Occupant,
        wait: Wait,
    ) -> bool {
        must_wait(&self.takeover, cx, policy, occupant, wait)
    }

    /// Checks the waiting stanzas of the bare JID `user`.
    pub(super) fn check_waiting(&mut self, cx: &mut Context, policy: Policy, user: &str) {
        let takeover = &self.takeover;
        let waits = |cx: &Context, it: &Occupant, wait| must_wait(takeover, cx, policy, it, wait);
        self.waiting.check(cx, (&self.recipient, user), waits);
    }

    pub(super) fn tick(&mut self, cx: &mut Context, view: &DomainView, member: RoomInstance) {
        let now = cx.now;
        self.takeover.is_starting &= member.is_starting;
        if self.takeover.is_starting {
            self.waiting.starting_at = Some(now);
        }
        for user in self.waiting.users() {
            self.check_waiting(cx, view.policy, &user);
        }
        if !member.is_connected {
            return;
        }
        self.takeover.tick(cx, view.is_healthy);
        for (id, (_, notice)) in self.shutdowns.extract_if(.., |_, (due, _)| *due <= now) {
            if let Some(occupant) = cx.record.get(id).map(|join| join.occupant.clone()) {
                cx.record.end(id, member.stream);
                cx.notices.add(&occupant, notice, false, now);
            }
        }
    }

    /// Its connection has ended.
    pub(super) fn close(self, cx: &mut Context) {
        self.takeover.blame(cx);
        self.waiting.abandon(cx);
    }
}

/// A stanza also waits if its join is still elsewhere, because its sender's node can have a newer table
/// than this one.
fn must_wait(
    takeover: &Takeover,
    cx: &Context,
    policy: Policy,
    occupant: &Occupant,
    wait: Wait,
) -> bool {
    if wait != Wait::Login {
        return cx
            .record
            .find(occupant)
            .is_some_and(|join| takeover.lacks(join));
    }
    let is_elsewhere = || {
        let first = cx.record.usage.of_user(occupant).next();
        let first = first.and_then(|id| cx.record.get(id));
        first.is_some_and(|join| join.place.stream != takeover.stream())
    };
    takeover.is_connecting(occupant.bare_user())
        || matches!(policy, Policy::Standby | Policy::Sender) && is_elsewhere()
}
