//! The simulated processes beside a connector: its command, and the clients with which it or its
//! watchdog releases or keeps the role.

use switchyard_listener::StreamCondition;

use super::dialer::{Dialer, cancel};
use super::env::{Env, MS, NEVER, Packet, SECOND, SocketId, Time};
use super::stream::digest;
use crate::instances::lifecycle::Intent;

/// How long a process may take to exit after SIGKILL.
pub(super) const KILL_DELAY: Time = 20 * MS;

pub(super) struct Command {
    pub(super) connects_at: Time,
    pub(super) exits_at: Time,
    pub(super) is_unkillable: bool,
    /// It was sent a signal while it was unkillable.
    pub(super) is_doomed: bool,
    /// Its connector could neither kill it nor keep its role.
    pub(super) has_escaped: bool,
}

impl Command {
    pub(super) fn start(env: &mut Env) -> Self {
        Self {
            connects_at: env.now + env.rng.u64(..500 * MS),
            exits_at: NEVER,
            is_unkillable: false,
            is_doomed: false,
            has_escaped: false,
        }
    }

    /// Sends a signal on which it exits within `limit`.
    pub(super) fn signal(&mut self, limit: Time, copy: usize, env: &mut Env) {
        self.is_doomed |= self.is_unkillable;
        if !self.is_unkillable {
            self.exits_at = self.exits_at.min(env.now + env.rng.u64(..=limit));
            env.wake(copy, self.exits_at);
        }
    }
}

/// Stands in for `supervisor/role.rs`.
#[derive(Default)]
pub(super) struct RoleClient {
    dialer: Option<Dialer>,
    intent: Option<Intent>,
    /// The connection on which it keeps the lease, and when that times out.
    link: Option<(SocketId, Time)>,
}

impl RoleClient {
    pub(super) fn release(&mut self, token: &str, nodes: Vec<usize>, copy: usize, env: &mut Env) {
        self.stop(copy, env);
        self.intent = Some(Intent::Release(digest(token)));
        self.dialer = Some(Dialer::new(nodes, env.now));
        env.wake(copy, env.now);
    }

    pub(super) fn keep(&mut self, token: &str, nodes: Vec<usize>, copy: usize, env: &mut Env) {
        self.release(token, nodes, copy, env);
        self.intent = Some(Intent::Resume(digest(token)));
    }

    pub(super) const fn is_keeping(&self) -> bool {
        matches!(self.intent, Some(Intent::Resume(_)))
    }

    pub(super) fn stop(&mut self, copy: usize, env: &mut Env) {
        self.intent = None;
        cancel(&mut self.dialer, copy, env);
        if let Some((socket, _)) = self.link.take() {
            env.close(copy, socket);
        }
    }

    /// True when a node has released the instance.
    pub(super) fn step(&mut self, copy: usize, env: &mut Env) -> bool {
        let (Some(dialer), Some(intent)) = (&mut self.dialer, self.intent) else {
            return false;
        };
        if let Some((socket, deadline)) = &mut self.link {
            while let Some(packet) = env.receive(copy, *socket) {
                match packet {
                    Packet::Xml(xml) if xml.contains("<run") => *deadline = env.now + 3 * SECOND,
                    Packet::Xml(xml) if xml.contains("<stream:error") => *deadline = 0,
                    Packet::Closed => *deadline = 0,
                    _ => {}
                }
            }
            if !env.is_due(copy, *deadline) {
                return false;
            }
            env.close(copy, *socket);
            self.link = None;
        }
        match dialer.step(copy, env, |_| (intent, true)) {
            Some((_, Packet::Released)) => {
                self.stop(copy, env);
                return true;
            }
            Some((socket, Packet::Accepted(..))) => {
                self.link = Some((socket, env.now + 3 * SECOND))
            }
            Some((
                _,
                Packet::Refused(StreamCondition::Conflict | StreamCondition::PolicyViolation),
            )) => dialer.at += SECOND,
            _ => {}
        }
        false
    }
}
