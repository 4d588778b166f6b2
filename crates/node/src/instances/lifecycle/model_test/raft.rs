//! A stand-in for Raft: one log, which a leader extends while it reaches a majority. The leader's
//! clocks for leases and holds are real.

use std::time::Duration;

use switchyard_registry::{
    Incarnation, LogEntry, NodeId, RegistryTable, SteppedLeader, SteppedReplica, Timings,
};
use tokio::time::Instant;

use super::env::{Env, FIRST_COPY, MACHINES, MS, NEVER, SECOND, Time};

const HEARTBEAT: Time = 250 * MS;
/// The leader checks holds at this interval.
const HOLD_TICK: Time = 50 * MS;

/// An entry, and the number of the call that has submitted it. A quorum read has no entry.
pub(super) type Record = (u64, Option<LogEntry>);

pub(super) struct Raft {
    pub(super) log: Vec<Record>,
    /// The table at the end of the log.
    pub(super) committed: SteppedReplica,
    pub(super) term: u64,
    pub(super) followers: [Follower; FIRST_COPY],
    pub(super) calls: u64,
    pub(super) leader: usize,
    /// `None` while the leader's process is new.
    clocks: Option<SteppedLeader>,
    uncommitted: Vec<Record>,
    nodes: usize,
    lag: Time,
    commit_at: Time,
    heartbeat_at: Time,
    tick_at: Time,
}

#[derive(Default)]
pub(super) struct Follower {
    /// The length of its log, and when it applies that.
    pub(super) received: usize,
    pub(super) apply_at: Time,
    /// When it last heard from a leader, by true time and by its own clock.
    pub(super) contact: (Time, Option<Instant>),
    /// When each node last responded to it.
    responses: [Option<Instant>; FIRST_COPY],
}

impl Raft {
    pub(super) fn new(nodes: usize, lag: Time, env: &mut Env) -> Self {
        Self {
            log: Vec::new(),
            committed: SteppedReplica::new(NodeId(u64::MAX), RegistryTable::default()),
            term: 0,
            followers: Default::default(),
            calls: 0,
            leader: env.rng.usize(..nodes),
            clocks: None,
            uncommitted: Vec::new(),
            nodes,
            lag,
            commit_at: NEVER,
            heartbeat_at: 0,
            tick_at: 0,
        }
    }

    pub(super) fn wake(&self) -> Time {
        self.commit_at.min(self.heartbeat_at).min(self.tick_at)
    }

    pub(super) fn reaches_leader(&self, node: usize, env: &Env) -> bool {
        env.can_call(node, self.leader)
    }

    fn has_majority(&self, env: &Env) -> bool {
        let reached = (0..self.nodes).filter(|it| env.can_call(self.leader, *it));
        reached.count() * 2 > self.nodes
    }

    pub(super) fn submit(&mut self, record: Record, env: &mut Env) {
        self.uncommitted.push(record);
        self.commit_at = self.commit_at.min(env.arrival());
    }

    /// Whether the leader has renewed the lease. `None` without a response.
    pub(super) fn renew(&mut self, node: usize, of: Incarnation, env: &Env) -> Option<bool> {
        if !self.reaches_leader(node, env) || !self.has_majority(env) {
            return None;
        }
        let (table, now) = (&self.committed.table, env.clock(self.leader));
        (self.clocks.as_mut()?).renew(table, (NodeId(node as u64), of), now)
    }

    /// The process of `node` has ended.
    pub(super) fn forget(&mut self, node: usize) {
        self.followers[node].responses = Default::default();
        self.clocks.take_if(|_| node == self.leader);
    }

    /// Passes the leadership on, if `node` has it or is `None`.
    pub(super) fn transfer(&mut self, node: Option<usize>, env: &mut Env) {
        let next = (self.leader + env.rng.usize(1..3)) % self.nodes;
        if node.is_none_or(|it| it == self.leader)
            && next != self.leader
            && env.can_call(self.leader, next)
            && self.wins(next, 0, env)
        {
            self.elect(next, env);
        }
    }

    pub(super) fn step(&mut self, env: &mut Env) {
        let has_majority = self.has_majority(env);
        if env.now >= self.commit_at {
            self.commit_at = NEVER;
            if has_majority {
                self.commit(env);
                self.heartbeat_at = env.now;
            }
        }
        if env.now >= self.heartbeat_at {
            (self.heartbeat_at, self.tick_at) = (env.now + HEARTBEAT, env.now);
            self.replicate(has_majority, env);
            if has_majority && !self.uncommitted.is_empty() {
                self.commit_at = env.arrival();
            }
            if !has_majority {
                let candidate = env.rng.usize(..self.nodes);
                let silence = env.now - self.followers[candidate].contact.0;
                if silence >= 1500 * MS && self.wins(candidate, SECOND, env) {
                    return self.elect(candidate, env);
                }
            }
        }
        if env.now >= self.tick_at {
            self.tick_at = match self.committed.has_awaited() {
                true => env.now + HOLD_TICK,
                false => NEVER,
            };
            self.tick(has_majority && self.uncommitted.is_empty(), env);
        }
    }

    /// Whether a majority votes for `candidate`. A voter must have heard no leader for `silence`.
    fn wins(&self, candidate: usize, silence: Time, env: &Env) -> bool {
        let voters = (0..self.nodes).filter(|it| {
            env.can_call(candidate, *it) && env.now - self.followers[*it].contact.0 >= silence
        });
        voters.count() * 2 > self.nodes && self.followers[candidate].received == self.log.len()
    }

    fn elect(&mut self, leader: usize, env: &mut Env) {
        note!(env, leader, "leads");
        (self.leader, self.term, self.clocks) = (leader, self.term + 1, None);
        // Some of the old leader's entries have reached the new one.
        let kept = env.rng.usize(..=self.uncommitted.len());
        self.uncommitted.truncate(kept);
        self.heartbeat_at = env.now;
        (0..self.nodes).for_each(|it| env.wake(it, env.now));
    }

    fn commit(&mut self, env: &Env) {
        for record in std::mem::take(&mut self.uncommitted) {
            if let Some(entry) = &record.1 {
                note!(env, MACHINES, "log: {entry}");
                self.committed.apply(self.log.len() as u64 + 1, entry);
            }
            self.log.push(record);
        }
    }

    fn replicate(&mut self, has_majority: bool, env: &mut Env) {
        for node in 0..self.nodes {
            if !env.can_call(self.leader, node) || !has_majority {
                continue;
            }
            self.followers[self.leader].responses[node] = Some(env.clock(self.leader));
            let follower = &mut self.followers[node];
            follower.contact = (env.now, Some(env.clock(node)));
            if std::mem::replace(&mut follower.received, self.log.len()) < self.log.len() {
                if follower.apply_at <= env.now {
                    follower.apply_at = env.now + env.rng.u64(..self.lag);
                }
                env.wake(node, follower.apply_at);
            }
        }
    }

    fn tick(&mut self, can_commit: bool, env: &mut Env) {
        if !env.is_up(self.leader) {
            return;
        }
        let (leader, now) = (self.leader, env.clock(self.leader));
        let new = || SteppedLeader::new(Timings::default(), now);
        let responses = &self.followers[leader].responses;
        let heard = |node: NodeId| match node.0 as usize {
            node if node == leader => Some(now),
            node => responses[node],
        };
        let (clocks, table) = (self.clocks.get_or_insert_with(new), &self.committed.table);
        let period = Duration::from_micros(HEARTBEAT);
        for entry in clocks.tick(table, heard, can_commit, (period, now)) {
            self.submit((0, Some(entry)), env);
        }
    }
}
