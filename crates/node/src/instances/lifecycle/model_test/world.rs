//! Runs a plan, from one event to the next.

use switchyard_listener::ConflictBehaviour;
use switchyard_registry::{Registration, RegistryTable};

use super::checks::{CLEANUP_LIMIT, RECOVERY_LIMIT};
use super::copy::ComponentCopy;
use super::env::{Env, FIRST_COPY, MACHINES, MS, Machine, NEVER, SECOND, State, Time};
use super::node::Node;
use super::plan::{Fault, Plan};
use super::raft::Raft;
use crate::instances::lifecycle::{Action, NodeHealth, best_standing};

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) env: Env,
    pub(super) raft: Raft,
    pub(super) nodes: Vec<Node>,
    pub(super) copies: Vec<ComponentCopy>,
    /// The faults that have begun.
    pub(super) history: Vec<Fault>,
}

impl World {
    pub(super) fn new(mut plan: Plan, is_tracing: bool) -> Self {
        let mut env = Env::new(plan.rng.fork(), plan.latency, is_tracing);
        note!(env, MACHINES, "{plan:?}");
        let disk = || (RegistryTable::default(), 0, 0);
        let node = |it| Node::new(it, disk(), (plan.listener, false), &mut env);
        let nodes = (0..plan.nodes).map(node).collect();
        let copy =
            |(machine, client): (_, &_)| ComponentCopy::new(machine, *client, plan.nodes, &mut env);
        let copies = (FIRST_COPY..).zip(&plan.copies).map(copy).collect();
        Self {
            raft: Raft::new(plan.nodes, plan.lag, &mut env),
            plan,
            env,
            nodes,
            copies,
            history: Vec::new(),
        }
    }

    /// Returns a hash of the run.
    pub(super) fn run(mut self) -> Result<u64, String> {
        let outcome = self.inject_faults().and_then(|()| self.recover());
        let outcome = outcome.and_then(|()| self.clean_up());
        outcome.map_err(|failure| format!("at {} ms, {failure}", self.env.now / MS))?;
        Ok(self.env.rng.u64(..))
    }

    fn inject_faults(&mut self) -> Result<(), String> {
        let (mut planned, mut running) = (self.plan.faults.clone(), Vec::<Fault>::new());
        while !planned.is_empty() || !running.is_empty() {
            let begins = planned.first().map_or(NEVER, |it| it.from);
            running.sort_by_key(|it| it.until);
            let ends = running.first().map_or(NEVER, |it| it.until);
            self.run_until(begins.min(ends))?;
            if ends <= begins {
                let fault = running.remove(0);
                note!(self.env, MACHINES, "=== end of {:?}", fault.kind);
                self.repair(&fault);
            } else if let fault = planned.remove(0)
                && self.inject(&fault.kind)
            {
                note!(self.env, MACHINES, "=== {:?}", fault.kind);
                self.history.push(fault.clone());
                running.push(fault);
            }
            (0..MACHINES).for_each(|it| self.env.wake(it, self.env.now));
        }
        Ok(())
    }

    /// A copy must become active, and stay so.
    fn recover(&mut self) -> Result<(), String> {
        // Otherwise the copies would replace each other for ever.
        if self.plan.listener.conflict == ConflictBehaviour::KickOld {
            let kept = self.env.rng.usize(..self.copies.len());
            let others = (0..self.copies.len()).filter(|it| *it != kept);
            others.for_each(|it| self.stop_copy(FIRST_COPY + it));
        }
        let (limit, mut since) = (self.env.now + RECOVERY_LIMIT, self.env.now);
        while self.env.now < since + self.plan.steady {
            self.run_until(self.env.now + SECOND / 2)?;
            if !self.has_active_copy() {
                since = self.env.now;
            }
            if since > limit {
                return Err("no copy is active".to_owned());
            }
        }
        Ok(())
    }

    /// After all copies have stopped, nothing of them may remain.
    fn clean_up(&mut self) -> Result<(), String> {
        (0..self.copies.len()).for_each(|it| self.stop_copy(FIRST_COPY + it));
        let limit = self.env.now + CLEANUP_LIMIT;
        while let Some(leak) = self.leak() {
            if self.env.now > limit {
                return Err(format!("{leak} remains"));
            }
            self.run_until(self.env.now + SECOND / 2)?;
        }
        Ok(())
    }

    fn stop_copy(&mut self, copy: usize) {
        note!(self.env, MACHINES, "=== Stop({copy})");
        self.copies[copy - FIRST_COPY].stop(&mut self.env);
        self.env.wake(copy, self.env.now);
    }

    fn run_until(&mut self, end: Time) -> Result<(), String> {
        let mut steps_at_once = 0;
        loop {
            let (mut at, mut next) = (self.raft.wake(), MACHINES);
            for (index, machine) in self.env.machines.iter().enumerate() {
                if machine.wake < at {
                    (at, next) = (machine.wake, index);
                }
            }
            if at >= end {
                self.env.now = end;
                return Ok(());
            }
            steps_at_once = if at > self.env.now {
                0
            } else {
                steps_at_once + 1
            };
            if steps_at_once > 1000 {
                return Err(format!("machine {next} spins"));
            }
            self.env.now = self.env.now.max(at);
            self.step(next)?;
        }
    }

    fn step(&mut self, machine: usize) -> Result<(), String> {
        let Some(Machine { wake, state, .. }) = self.env.machines.get_mut(machine) else {
            self.raft.step(&mut self.env);
            return Ok(());
        };
        *wake = NEVER;
        if let Some(node) = self.nodes.get_mut(machine).filter(|_| *state == State::Up) {
            node.step(&mut self.raft, &mut self.env)?;
            for query in std::mem::take(&mut node.driver.queries) {
                self.ask_peers(machine, query);
            }
        } else if let Some(copy) = self.copies.get_mut(machine.wrapping_sub(FIRST_COPY))
            && *state != State::Suspended
        {
            copy.step(&mut self.env);
            self.check_copy(machine)?;
        }
        Ok(())
    }

    fn ask_peers(&mut self, node: usize, query: Action) {
        let env = &mut self.env;
        match query {
            Action::Probe(connection, rows) => {
                let health = |row: &Registration| match row.node.0 as usize {
                    peer if env.machines[peer].state == State::Down
                        && env.cuts[node][peer] == 0 =>
                    {
                        NodeHealth::Dead
                    }
                    peer if env.can_call(node, peer)
                        && self.nodes[peer].driver.member.incarnation == Some(row.incarnation) =>
                    {
                        NodeHealth::Alive
                    }
                    _ => NodeHealth::Unavailable,
                };
                let found: Vec<_> = rows
                    .iter()
                    .map(|it| ((it.node, it.id), health(it)))
                    .collect();
                let is_slow = found.iter().any(|it| it.1 == NodeHealth::Unavailable);
                let at = env.arrival() + u64::from(is_slow) * 750 * MS;
                (self.nodes[node].driver.probes).push((at, connection, found));
                env.wake(node, at);
            }
            Action::FindReplacement(name, wanted, peers) => {
                for (peer, domain) in peers {
                    let (peer, now) = (peer.0 as usize, env.clock(node));
                    if env.can_call(node, peer)
                        && (self.nodes[peer].driver).update(env, |_, cx| {
                            best_standing(domain.as_str(), cx) >= Some(wanted)
                        })
                    {
                        (self.nodes[node].driver.lifecycle)
                            .found_replacement(&(name.clone(), wanted), now);
                    }
                }
            }
            other => unreachable!("{other:?}"),
        }
    }
}
