//! The stanzas that wait at an instance until their users are in their rooms again (contract J4).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::Delivery;
use switchyard_listener::internal::flow::GATE_BYTES;
use tokio::time::Instant;

use super::context::{Context, Recipient, TICK};
use crate::rooms::xml::Occupant;
use crate::undeliverable::Undeliverable;

const ROOM_WAIT: Duration = Duration::from_secs(5);
const PRIVATE_WAIT: Duration = Duration::from_secs(3);
/// One user gets at most this much of [`GATE_BYTES`].
const USER_BYTES: usize = GATE_BYTES / 4;
const OVERHEAD: usize = 256;

/// What a stanza waits for, and what happens to it if that takes too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::rooms) enum Wait {
    /// A message or request waits for its join, or bounces.
    Room,
    /// A presence waits for its join, or is dropped.
    Status,
    /// A private message waits for a response to one of its user's replays, or is delivered.
    Login,
}

struct Held {
    occupant: Occupant,
    wait: Wait,
    since: Instant,
    delivery: Delivery,
}

#[derive(Default)]
pub(super) struct Waiting {
    /// By bare JID, with their size.
    users: BTreeMap<Box<str>, (usize, Vec<Held>)>,
    /// When the instance was last seen starting. Its connector would keep the stanzas until then too.
    pub(super) starting_at: Option<Instant>,
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub(super) fn users(&self) -> Vec<Box<str>> {
        self.users.keys().cloned().collect()
    }

    pub(super) fn hold(
        &mut self,
        cx: &mut Context,
        occupant: Occupant,
        wait: Wait,
        mut delivery: Delivery,
    ) {
        let (user, size) = (occupant.bare_user(), size(&delivery));
        let own = self.users.get(user).map_or(0, |(bytes, _)| *bytes);
        if cx.waiting_bytes + size > GATE_BYTES || own + size > USER_BYTES {
            return refuse(cx, wait, delivery, Undeliverable::Overloaded);
        }
        // A slice would keep its whole read buffer.
        delivery.bytes = Bytes::copy_from_slice(&delivery.bytes);
        let (bytes, held) = self.users.entry(user.into()).or_default();
        (*bytes, cx.waiting_bytes) = (*bytes + size, cx.waiting_bytes + size);
        held.push(Held {
            occupant,
            wait,
            since: cx.now,
            delivery,
        });
    }

    /// Releases or refuses the stanzas of the bare JID `user` that need not or may not wait any longer.
    pub(super) fn check(
        &mut self,
        cx: &mut Context,
        (recipient, user): (&Recipient, &str),
        must_wait: impl Fn(&Context, &Occupant, Wait) -> bool,
    ) {
        let Some((bytes, stanzas)) = self.users.get_mut(user) else {
            return;
        };
        for held in std::mem::take(stanzas) {
            let is_login = held.wait == Wait::Login;
            let limit = if is_login {
                PRIVATE_WAIT - TICK
            } else {
                ROOM_WAIT
            };
            let since = self.starting_at.unwrap_or(held.since).max(held.since);
            let waits = must_wait(cx, &held.occupant, held.wait);
            if waits && cx.now < since + limit {
                stanzas.push(held);
                continue;
            }
            *bytes -= size(&held.delivery);
            cx.waiting_bytes -= size(&held.delivery);
            match is_login || !waits && cx.knows(&held.occupant) {
                true => cx.out.released.push((recipient.clone(), held.delivery)),
                false => refuse(cx, held.wait, held.delivery, Undeliverable::Away),
            }
        }
        if stanzas.is_empty() {
            self.users.remove(user);
        }
    }

    /// The instance's connection has ended.
    pub(super) fn abandon(self, cx: &mut Context) {
        for held in self.users.into_values().flat_map(|(_, held)| held) {
            cx.waiting_bytes -= size(&held.delivery);
            refuse(cx, held.wait, held.delivery, Undeliverable::Away);
        }
    }
}

fn size(delivery: &Delivery) -> usize {
    OVERHEAD + delivery.bytes.len()
}

/// The bounce of a presence would tell its client that it is out of the room.
fn refuse(cx: &mut Context, wait: Wait, delivery: Delivery, why: Undeliverable) {
    let why = (wait != Wait::Status).then_some(why);
    cx.out.refused.push((delivery, why));
}
