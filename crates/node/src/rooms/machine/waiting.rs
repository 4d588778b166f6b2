//! The stanzas that wait at an instance until their users are in their rooms again (contract J4).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::Delivery;
use switchyard_listener::flow::GATE_BYTES;

use super::context::{Context, Recipient, TICK, Time};
use crate::rooms::xml::Occupant;
use crate::undeliverable::Undeliverable;

const ROOM_WAIT: Duration = Duration::from_secs(5);
const PRIVATE_WAIT: Duration = Duration::from_secs(3).saturating_sub(TICK);
/// One user gets at most this much of [`GATE_BYTES`].
const USER_BYTES: usize = GATE_BYTES / 4;
const OVERHEAD: usize = 256;

/// What a stanza waits for, and what happens to it if that takes too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// A message or request waits for its join, or bounces.
    Room,
    /// A presence waits for its join, or is dropped. Its bounce would tell the client that it has left.
    Status,
    /// A private message waits for a response to one of its user's replays, or is delivered.
    Login,
    /// A join from a former holder of the uplink bounces, because its user may have left since.
    Never,
}

/// A stanza, with its addresses and the time since which it waits.
type Held = (Delivery, Occupant, Wait, Time);

#[derive(Default)]
pub(super) struct Waiting {
    /// By bare JID, with their size.
    pub(super) users: BTreeMap<Box<str>, (usize, Vec<Held>)>,
    /// When the instance was last seen starting. Its connector would keep the stanzas until then too.
    pub(super) starting_at: Time,
}

impl Waiting {
    pub(super) fn hold(&mut self, cx: &mut Context, mut held: Delivery, it: Occupant, wait: Wait) {
        let (bytes, stanzas) = self.users.entry(it.bare_user().into()).or_default();
        let size = OVERHEAD + held.bytes.len();
        if cx.waiting_bytes + size > GATE_BYTES || *bytes + size > USER_BYTES {
            return refuse(cx, held, wait, Undeliverable::Overloaded);
        }
        (*bytes, cx.waiting_bytes) = (*bytes + size, cx.waiting_bytes + size);
        // A slice would keep its whole read buffer.
        held.bytes = Bytes::copy_from_slice(&held.bytes);
        stanzas.push((held, it, wait, cx.now));
    }

    /// Releases the stanzas of the bare JID `user` that need not wait any longer, and refuses those that
    /// may not. Without a `recipient`, the instance has ended.
    pub(super) fn check(
        &mut self,
        cx: &mut Context,
        (recipient, user): (Option<&Recipient>, &str),
        must_wait: impl Fn(&Context, &Occupant, Wait) -> bool,
    ) {
        let Some((user, (mut bytes, all))) = self.users.remove_entry(user) else {
            return;
        };
        let mut kept = Vec::new();
        for (delivery, occupant, wait, since) in all {
            let (is_login, waits) = (wait == Wait::Login, must_wait(cx, &occupant, wait));
            let limit = if is_login { PRIVATE_WAIT } else { ROOM_WAIT };
            if waits && cx.now < since.max(self.starting_at) + limit {
                kept.push((delivery, occupant, wait, since));
                continue;
            }
            bytes -= OVERHEAD + delivery.bytes.len();
            cx.waiting_bytes -= OVERHEAD + delivery.bytes.len();
            match recipient.filter(|_| is_login || !waits && cx.knows(&occupant)) {
                Some(recipient) => cx.out.released.push((recipient.clone(), delivery)),
                None => refuse(cx, delivery, wait, Undeliverable::Away),
            }
        }
        self.users
            .extend((bytes > 0).then_some((user, (bytes, kept))));
    }
}

fn refuse(cx: &mut Context, delivery: Delivery, wait: Wait, why: Undeliverable) {
    let why = (wait != Wait::Status).then_some(why);
    cx.out.refused.push((delivery, why));
}
