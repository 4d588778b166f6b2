//! The parts of a component's connection that need no socket, for the lifecycle model in the node
//! crate.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

use super::heartbeats::run_element;
use super::pings::{PingKey, PingPolicy};
use super::resumable::{ISOLATED, MOVE};
use crate::component::registrar::Permit;
use crate::component::resumption::ResumeToken;
use crate::outbox::{CloseReason, Outbox};
use crate::ping::Position;
use crate::wire::ack_element;

/// What a node writes on an open stream.
pub struct SteppedStream {
    opened: Instant,
    pings: Option<(PingPolicy, PingKey)>,
}

impl SteppedStream {
    /// Asks a resumable client to pause.
    pub const MOVE: &str = MOVE;

    /// A stream whose pings, if there is a `ping_timeout`, are signed with `token`.
    pub fn new(token: &str, ping_timeout: Option<Duration>, now: Instant) -> Self {
        let key = ResumeToken::from_hex(token).map(|it| PingKey::of(&it));
        Self {
            opened: now,
            pings: ping_timeout.map(|it| PingPolicy::new(it, now)).zip(key),
        }
    }

    /// Acknowledges `received` stanzas, and reports the node's status.
    pub fn heartbeat(
        &self,
        received: u32,
        permit: Option<Permit>,
        is_isolated: bool,
        now: Instant,
    ) -> String {
        let run = run_element(permit.unwrap_or(Permit::Denied), now - self.opened);
        ack_element(received) + &run + if is_isolated { ISOLATED } else { "" }
    }

    /// The node has listened for `time`. Returns a ping, if one is due.
    pub fn listened(&mut self, time: Duration, now: Instant) -> Option<String> {
        let ((policy, key), position) = (self.pings.as_mut()?, Position::default());
        policy.note_pause(now);
        policy.add_silence(time, position, now);
        policy.due_at(position, now).filter(|at| *at <= now)?;
        let id = key.id(policy.send(position, now));
        Some(format!(
            "<iq type='get' id='{id}'><ping xmlns='urn:xmpp:ping'/></iq>"
        ))
    }

    /// A reply to the ping `number`, or to one of an earlier connection.
    pub fn replied(&mut self, number: Option<u64>, now: Instant) {
        if let Some((policy, _)) = &mut self.pings {
            policy.receive(number, now);
        }
    }

    /// Whether the instance must be disconnected.
    pub fn is_hung(&self) -> bool {
        (self.pings.as_ref()).is_some_and(|(policy, _)| policy.has_replied() && policy.is_stuck())
    }

    /// The last bytes of a stream whose outbox is closed for `reason`.
    pub fn close_frame(reason: CloseReason) -> String {
        let mut out = BytesMut::new();
        if let Some(error) = reason.stream_error() {
            error.write(&mut out);
        }
        format!("{}</stream:stream>", String::from_utf8_lossy(&out))
    }

    /// See [`Outbox::is_silent`].
    pub fn set_silent(outbox: &Outbox, is_silent: bool) {
        outbox.set_silent(is_silent);
    }
}
