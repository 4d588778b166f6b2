//! Begins and ends faults.

use std::time::Duration;

use switchyard_listener::CloseReason;

use super::env::{FIRST_COPY, MS, NEVER, SECOND, State};
use super::plan::{Fault, FaultKind};
use super::stream::digest;
use super::world::World;

/// A connector and its watchdog notice a suspend within this time.
pub(super) const SUSPEND_CHECK: u64 = 100 * MS;

impl FaultKind {
    /// The machine that it happens on.
    pub(super) const fn machine(&self) -> Option<usize> {
        match *self {
            Self::Kill(it)
            | Self::KillAll(it)
            | Self::Stop(it)
            | Self::Freeze(it)
            | Self::Suspend(it)
            | Self::Reset(it)
            | Self::Revoke(it)
            | Self::Drain(it, _)
            | Self::Disconnect(it)
            | Self::Crash(it)
            | Self::Hang(it)
            | Self::Unkillable(it) => Some(it),
            _ => None,
        }
    }
}

impl World {
    /// False if the fault does not apply at the moment.
    pub(super) fn inject(&mut self, fault: &FaultKind) -> bool {
        let (env, nodes) = (&mut self.env, &mut self.nodes);
        if fault.machine().is_some_and(|it| !env.is_up(it)) {
            return false;
        }
        let index = fault.machine().and_then(|it| it.checked_sub(FIRST_COPY));
        match (fault, index.map(|it| &mut self.copies[it])) {
            (FaultKind::Kill(_) | FaultKind::KillAll(_), Some(copy)) => {
                copy.exit(matches!(fault, FaultKind::Kill(_)), env);
                copy.starts_at = NEVER;
            }
            (FaultKind::Stop(_), Some(copy)) => copy.stop(env),
            (FaultKind::Hang(_), Some(copy)) => copy.is_hung = true,
            (FaultKind::Crash(_) | FaultKind::Unkillable(_), Some(copy)) => {
                match (&mut copy.command, fault) {
                    (Some(command), FaultKind::Crash(_)) => command.exits_at = env.now,
                    (Some(command), _) => command.is_unkillable = true,
                    (None, _) => return false,
                }
            }
            (&FaultKind::Kill(node), _) => nodes[node].exit(&mut self.raft, env),
            (&FaultKind::Stop(node), _) => nodes[node].stop(env),
            (&FaultKind::Freeze(it), _) => env.machines[it].state = State::Frozen,
            (&FaultKind::Suspend(it), _) => env.machines[it].state = State::Suspended,
            (FaultKind::Cut(all), _) => all.iter().for_each(|(a, b)| env.cuts[*a][*b] += 1),
            (FaultKind::TransferLeadership, _) => self.raft.transfer(None, env),
            (&FaultKind::Reset(node), _) => nodes[node].reload(false, env),
            (&FaultKind::Revoke(node), _) => nodes[node].reload(true, env),
            (&FaultKind::SetBalance(new), _) => {
                (nodes.iter_mut()).for_each(|it| it.port.listener.balance = new);
            }
            (&FaultKind::SetHold(new), _) => {
                (nodes.iter_mut()).for_each(|it| it.port.listener.hold = new);
            }
            (FaultKind::UplinkDown, _) => nodes.iter_mut().for_each(|it| {
                it.port.is_uplink_down = true;
                it.close_all(CloseReason::Reset);
            }),
            (&FaultKind::Drain(node, copy), _) => {
                let connector = self.copies[copy - FIRST_COPY].connector.as_ref();
                if let Some(token) = connector.and_then(|it| it.token()) {
                    nodes[node].dismiss(Some(digest(token)), env);
                }
                for (peer, it) in nodes.iter_mut().enumerate() {
                    if env.can_call(node, peer) {
                        it.drain(copy, env);
                    }
                }
            }
            (&FaultKind::Disconnect(node), _) => nodes[node].dismiss(None, env),
            (_, _) => unreachable!("{fault:?} is for a copy"),
        }
        true
    }

    pub(super) fn repair(&mut self, fault: &Fault) {
        let (env, nodes, length) = (&mut self.env, &mut self.nodes, fault.until - fault.from);
        let index = (fault.kind.machine()).and_then(|it| it.checked_sub(FIRST_COPY));
        match (&fault.kind, index.map(|it| &mut self.copies[it])) {
            (FaultKind::Kill(_) | FaultKind::KillAll(_) | FaultKind::Stop(_), Some(copy)) => {
                copy.starts_at = env.now;
            }
            (FaultKind::Hang(_), Some(copy)) => copy.is_hung = false,
            (FaultKind::Unkillable(_), Some(copy)) => {
                if let Some(command) = &mut copy.command {
                    command.is_unkillable = false;
                    if command.is_doomed {
                        command.exits_at = env.now;
                    }
                }
            }
            (&FaultKind::Suspend(it), Some(copy)) => {
                (env.machines[it].state, copy.resumed_at) = (State::Up, env.now);
                env.machines[it].suspended += length;
                if let Some(connector) = &mut copy.connector {
                    connector.suspended(Duration::from_micros(length));
                }
                (0..nodes.len()).for_each(|node| env.retransmit(node, it, length.min(3 * SECOND)));
            }
            (&FaultKind::Freeze(it), _) => {
                env.machines[it].state = State::Up;
                if let Some(node) = nodes.get_mut(it) {
                    node.thaw(length, env);
                }
            }
            (&FaultKind::Kill(node) | &FaultKind::Stop(node), _) => {
                match env.machines[node].state {
                    State::Down => nodes[node].restart(env),
                    _ => nodes[node].restarts = true,
                }
            }
            (FaultKind::Cut(all), _) => {
                for &(from, to) in all {
                    env.cuts[from][to] -= 1;
                    env.retransmit(from, to, length.min(3 * SECOND));
                }
            }
            (FaultKind::UplinkDown, _) => {
                (nodes.iter_mut()).for_each(|it| it.port.is_uplink_down = false);
            }
            // The steps that follow the first dismissal.
            (&FaultKind::Disconnect(node), _) if env.is_up(node) => {
                let reached = (0..nodes.len()).filter(|it| env.can_call(node, *it));
                reached.for_each(|it| nodes[it].close_all(CloseReason::Disconnected));
                nodes[node].dismiss(None, env);
            }
            _ => {}
        }
    }
}
