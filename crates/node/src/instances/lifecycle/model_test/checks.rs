//! What must hold in every run.

use switchyard_listener::{Balance, ConflictBehaviour};

use super::copy::ComponentCopy;
use super::env::{FIRST_COPY, MS, SECOND, State, Time};
use super::faults::SUSPEND_CHECK;
use super::node::{DOMAIN, name};
use super::plan::{Client, Fault, FaultKind};
use super::process::KILL_DELAY;
use super::world::World;

/// A copy is active within this time after the last fault: a node's lease of 10 s, the longest
/// `hold` of 20 s, and a connector's longest pause of 30 s.
pub(super) const RECOVERY_LIMIT: Time = 60 * SECOND;
/// Nothing remains this long after SIGTERM: a drain of 12 s, 5 s to exit, and the longest `hold`.
pub(super) const CLEANUP_LIMIT: Time = 40 * SECOND;
/// A fault can end an instance until this long after its own end, when a lease has run out.
const AFTERMATH: Time = 20 * SECOND;
/// A freeze, a hang or a partition that is shorter ends no instance.
const BRIEF: Time = 500 * MS;

impl World {
    /// Call it after each step of a copy.
    pub(super) fn check_copy(&mut self, machine: usize) -> Result<(), String> {
        let copy = &mut self.copies[machine - FIRST_COPY];
        if let Some((reason, is_resumable)) = copy.ending.take().filter(|_| !copy.is_stopping)
            && !self.may_end(machine, &reason, is_resumable)
        {
            return Err(format!("healthy copy {machine} was ended: {reason}"));
        }
        (0..self.copies.len()).for_each(|it| self.note_escape(it));
        let mut running = self.copies.iter().filter(|it| self.runs_under_standby(it));
        match (running.next(), running.next()) {
            (Some(one), Some(other)) => Err(format!(
                "copies {} and {} both run their command",
                one.machine, other.machine
            )),
            _ => Ok(()),
        }
    }

    /// Leaves out the commands that no software can stop in time.
    fn runs_under_standby(&self, copy: &ComponentCopy) -> bool {
        let Some(command) = copy.command.as_ref().filter(|_| copy.is_standby) else {
            return false;
        };
        let is_waking = self.env.machines[copy.machine].state == State::Suspended
            || copy.resumed_at > 0 && self.env.now <= copy.resumed_at + SUSPEND_CHECK + KILL_DELAY;
        !is_waking && !command.has_escaped
    }

    /// For a command that cannot be killed, only a connector that reaches a quorum keeps the role.
    fn note_escape(&mut self, copy: usize) {
        let interrupts = |it: &Fault| match it.kind {
            FaultKind::Kill(at) | FaultKind::Stop(at) | FaultKind::Freeze(at) => at < FIRST_COPY,
            FaultKind::Cut(_) | FaultKind::Suspend(_) => true,
            _ => false,
        };
        let is_doomed = (self.copies[copy].command.as_ref()).is_some_and(|it| it.is_doomed);
        if is_doomed
            && self.recent_faults().any(interrupts)
            && let Some(command) = &mut self.copies[copy].command
        {
            command.has_escaped = true;
        }
    }

    fn recent_faults(&self) -> impl Iterator<Item = &Fault> {
        self.history.iter().filter(|it| {
            // Until all have left, instances with the old policy conflict with the new one.
            self.env.now < it.until + AFTERMATH || matches!(it.kind, FaultKind::SetBalance(_))
        })
    }

    /// An instance must outlast all faults of other copies, and one brief fault of its own. If it is
    /// resumable, it must also outlast any fault of one node, if the others can take it.
    fn may_end(&self, copy: usize, reason: &str, is_resumable: bool) -> bool {
        let listener = self.nodes[0].port.listener;
        if listener.conflict == ConflictBehaviour::KickOld && reason.contains("conflict") {
            return true;
        }
        let has_hold = self.plan.copies[copy - FIRST_COPY] == Client::Command
            || listener.balance != Balance::Standby
            || listener.hold.as_secs() >= 5;
        let can_move = is_resumable && has_hold && listener.share && self.nodes.len() == 3;
        // `None` if it concerns only other copies.
        let is_fatal = |fault: &Fault| {
            let is_long = fault.until - fault.from >= BRIEF;
            Some(match &fault.kind {
                FaultKind::Cut(pairs) => {
                    let has = |it: usize| pairs.iter().any(|(a, b)| *a == it || *b == it);
                    let between_nodes = pairs.iter().filter(|(a, b)| a.max(b) < &FIRST_COPY);
                    let is_of_one_node = |it| pairs.iter().all(|(a, b)| *a == it || *b == it);
                    // A leader that can call the others stays, although they cannot renew.
                    let is_unheard = |&&(a, b): &&(usize, usize)| {
                        a < FIRST_COPY && b == self.raft.leader && !pairs.contains(&(b, a))
                    };
                    let is_harmless = can_move
                        && pairs.iter().filter(is_unheard).count() < 2
                        && (0..FIRST_COPY).any(is_of_one_node)
                        && !(has(copy) && listener.ping_timeout.is_some());
                    (has(copy) || between_nodes.count() > 0).then_some(is_long && !is_harmless)?
                }
                FaultKind::Drain(_, it) => (*it == copy).then_some(true)?,
                FaultKind::Reset(_)
                | FaultKind::Revoke(_)
                | FaultKind::Disconnect(_)
                | FaultKind::UplinkDown => true,
                kind => match (kind.machine(), kind) {
                    (None, _) => false,
                    (Some(it), _) if it >= FIRST_COPY && it != copy => return None,
                    (_, FaultKind::Unkillable(_)) => false,
                    (
                        Some(it),
                        FaultKind::Freeze(_) | FaultKind::Suspend(_) | FaultKind::Hang(_),
                    ) => is_long && (it == copy || !can_move),
                    (Some(it), _) => it == copy || !can_move,
                },
            })
        };
        let faults: Vec<_> = self.recent_faults().filter_map(is_fatal).collect();
        (faults.len() > 1 || faults.contains(&true)) && !self.is_brief_restart(copy)
    }

    /// Whether `copy` runs a command under `standby`, and only nodes have stopped, for no longer
    /// than the shortest `hold`.
    fn is_brief_restart(&self, copy: usize) -> bool {
        let (listener, first) = (self.plan.listener, self.history.first());
        let is_brief_stop = |it: &Fault| {
            matches!(it.kind, FaultKind::Stop(node) if node < FIRST_COPY)
                && first.is_some_and(|first| it.until <= first.from + 15 * SECOND)
        };
        self.plan.copies[copy - FIRST_COPY] == Client::Command
            && listener.balance == Balance::Standby
            && listener.share
            && self.history.iter().all(is_brief_stop)
    }

    /// Whether the table gives a connected copy the active role, and its component runs.
    pub(super) fn has_active_copy(&self) -> bool {
        self.copies.iter().filter(|it| !it.is_stopping).any(|copy| {
            let Some((socket, _)) = copy.link else {
                return false;
            };
            let node = &self.nodes[self.env.ends(socket)[1]];
            let Some(stream) = node.streams.iter().find(|it| it.socket == socket) else {
                return false;
            };
            let mut locals = node.driver.locals.all_at(DOMAIN).into_iter();
            let instance = locals.find(|it| it.connection == stream.id());
            let view = node.driver.member.view();
            let runs = (copy.command.as_ref()).is_some_and(|it| it.connects_at <= self.env.now);
            instance.is_some_and(|it| view.may_run(&name(), it.registration))
                && (copy.client != Client::Command || runs && stream.is_permitted)
        })
    }

    /// Something that the copies have left behind.
    pub(super) fn leak(&self) -> Option<String> {
        for copy in &self.copies {
            if copy.connector.is_some() || copy.command.is_some() {
                return Some(format!("a process of copy {}", copy.machine));
            }
        }
        for (index, node) in self.nodes.iter().enumerate() {
            let (driver, lifecycle) = (&node.driver, &node.driver.lifecycle);
            let all = [
                ("a connection", node.streams.is_empty()),
                ("an entry", lifecycle.entries.is_empty()),
                ("a watched entry", lifecycle.watched.is_empty()),
                ("an instance", driver.locals.len() == 0),
                ("a row", driver.member.replica.is_empty()),
            ];
            if let Some((what, _)) = all.iter().find(|it| !it.1) {
                return Some(format!("{what} on n{index}"));
            }
        }
        None
    }
}
