//! A stand-in for a client's search for a node: one handshake at a time, on each node in turn.

use super::env::{Env, MS, Packet, SECOND, SocketId, State, Time};
use crate::instances::lifecycle::Intent;

const HANDSHAKE_TIMEOUT: Time = 5 * SECOND;
/// The delay before the next node is tried if one does not respond, and the pause after a round.
const ATTEMPT_DELAY: Time = 150 * MS;
const PAUSE: Time = 250 * MS;

pub(super) struct Dialer {
    nodes: Vec<usize>,
    attempts: usize,
    /// The handshake that is under way.
    pub(super) socket: Option<SocketId>,
    /// When that times out, or when the next attempt begins.
    pub(super) at: Time,
}

impl Dialer {
    pub(super) const fn new(nodes: Vec<usize>, at: Time) -> Self {
        Self {
            nodes,
            attempts: 0,
            socket: None,
            at,
        }
    }

    /// Returns a node's response. The caller owns the socket if that is [`Packet::Accepted`].
    pub(super) fn step(
        &mut self,
        copy: usize,
        env: &mut Env,
        handshake: impl FnOnce(SocketId) -> (Intent, bool),
    ) -> Option<(SocketId, Packet)> {
        if let Some(socket) = self.socket {
            let response = env.receive(copy, socket);
            if response.is_none() && !env.is_due(copy, self.at) {
                return None;
            }
            match response {
                Some(Packet::Accepted(..)) => {}
                Some(_) => env.close(copy, socket),
                None => env.reset(copy, socket),
            }
            self.pause(MS, copy, env);
            return Some((socket, response?));
        }
        if !env.is_due(copy, self.at) {
            return None;
        }
        let node = self.nodes[self.attempts % self.nodes.len()];
        if !env.is_reachable(node, copy) || env.machines[node].state == State::Frozen {
            self.pause(ATTEMPT_DELAY, copy, env);
        } else if !env.machines[node].is_listening {
            self.pause(MS, copy, env);
        } else {
            let socket = env.connect(copy, node);
            let (intent, runs_command) = handshake(socket);
            env.send(copy, socket, Packet::Handshake(intent, runs_command));
            (self.socket, self.at) = (Some(socket), env.now + HANDSHAKE_TIMEOUT);
            env.wake(copy, self.at);
        }
        None
    }

    fn pause(&mut self, delay: Time, copy: usize, env: &mut Env) {
        self.attempts += 1;
        let rounds = (self.attempts / self.nodes.len()).min(8);
        let pause = match self.attempts.is_multiple_of(self.nodes.len()) {
            true => PAUSE.min((25 * MS / 2) << rounds),
            false => 0,
        };
        (self.socket, self.at) = (None, env.now + delay + pause);
        env.wake(copy, self.at);
    }
}

/// Ends the search in `dialer`, if there is one.
pub(super) fn cancel(dialer: &mut Option<Dialer>, copy: usize, env: &mut Env) {
    if let Some(socket) = dialer.take().and_then(|it| it.socket) {
        env.close(copy, socket);
    }
}
