//! The registry of one node. Its table and desired rows are real. This file stands in for the tasks
//! that join, renew the lease and reconcile.

use switchyard_listener::ConnectionId;
use switchyard_registry::{
    Incarnation, LogEntry, Loss, Name, NodeId, NodeView, RegistrationError, RegistrationId,
    RegistryTable, SteppedReplica, Timings,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::env::{Env, MS, NEVER, SECOND, Time};
use super::raft::Raft;

pub(super) const PROPOSE_TIMEOUT: Time = 4 * SECOND;
const RETRY_DELAY: Time = 250 * MS;

pub(super) struct Member {
    pub(super) node: usize,
    pub(super) replica: SteppedReplica,
    /// The length of the log that it has applied.
    pub(super) applied: usize,
    pub(super) boot: u64,
    pub(super) incarnation: Option<Incarnation>,
    pub(super) has_quorum: bool,
    pub(super) requests: Vec<Request>,
    /// It counts the leader's silence from no earlier than this.
    pub(super) awake_since: Time,
    accepts_locally: bool,
    /// The silence after which it notices that the quorum is lost.
    patience: Time,
    lease_end: Option<Instant>,
    leader_contact: Option<Instant>,
    calls: Vec<Call>,
    sequence: u64,
    /// A proposal has failed, and may still be committed.
    is_in_doubt: bool,
    renew_at: Time,
    /// When it may submit the next proposal or join again.
    retry_at: Time,
}

/// A registration that waits for the table.
pub(super) struct Request {
    pub(super) connection: ConnectionId,
    pub(super) row: (Name, RegistrationId),
    pub(super) outcome: oneshot::Receiver<Result<(), RegistrationError>>,
    pub(super) deadline: Time,
}

/// A request to the leader. It succeeds when this node has applied its record.
struct Call {
    number: u64,
    purpose: Purpose,
    entry: Option<LogEntry>,
    deadline: Time,
    /// The term in which a leader has got it.
    term: Option<u64>,
    is_applied: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Join,
    Propose,
    Leave,
    Confirm(ConnectionId),
    Operator,
}

pub(super) enum MemberEvent {
    Lost(Loss),
    Registered(ConnectionId, RegistrationId, Result<(), RegistrationError>),
    Confirmed(ConnectionId, bool),
    Left,
}

impl Member {
    /// A process that finds `table`, `applied` and `boot` on its disk.
    pub(super) fn new(
        node: usize,
        (table, applied, boot): (RegistryTable, usize, u64),
        accepts_locally: bool,
        env: &mut Env,
    ) -> Self {
        Self {
            node,
            replica: SteppedReplica::new(NodeId(node as u64), table),
            applied,
            boot: boot + 1,
            incarnation: None,
            has_quorum: true,
            requests: Vec::new(),
            awake_since: env.now,
            accepts_locally,
            patience: env.rng.u64(1250 * MS..3500 * MS),
            lease_end: None,
            leader_contact: None,
            calls: Vec::new(),
            sequence: 0,
            is_in_doubt: false,
            renew_at: 0,
            retry_at: 0,
        }
    }

    pub(super) fn view(&self) -> NodeView<'_> {
        NodeView {
            table: &self.replica.table,
            node: NodeId(self.node as u64),
            lease_end: self.lease_end,
            leader_contact: self.leader_contact,
            timings: Timings::default(),
            has_quorum: self.has_quorum,
        }
    }

    pub(super) fn call(&mut self, purpose: Purpose, entry: Option<LogEntry>, env: &mut Env) {
        let limit = if entry.is_some() { 1 } else { 2 };
        self.calls.push(Call {
            number: 0,
            purpose,
            entry,
            deadline: env.now + PROPOSE_TIMEOUT / limit,
            term: None,
            is_applied: false,
        });
        env.wake(self.node, env.now);
    }

    /// Ends the incarnation for good. [`MemberEvent::Left`] follows.
    pub(super) fn leave(&mut self, env: &mut Env) {
        let left = |it| LogEntry::left(NodeId(self.node as u64), it);
        let entry = self.incarnation.take().map(left);
        (self.retry_at, self.lease_end) = (NEVER, None);
        self.calls.clear();
        self.call(Purpose::Leave, entry, env);
    }

    pub(super) fn step(&mut self, raft: &mut Raft, env: &mut Env) -> Vec<MemberEvent> {
        let (mut events, follower) = (Vec::new(), &raft.followers[self.node]);
        self.leader_contact = follower.contact.1;
        let heard = follower.contact.0.max(self.awake_since);
        let has_quorum = !env.is_due(self.node, heard + self.patience);
        if std::mem::replace(&mut self.has_quorum, has_quorum) != has_quorum {
            note!(env, self.node, "has a quorum: {has_quorum}");
        }
        if !has_quorum {
            env.wake(self.node, env.now + RETRY_DELAY);
        }
        if self.applied < follower.received && env.is_due(self.node, follower.apply_at) {
            for (number, entry) in &raft.log[self.applied..follower.received] {
                self.applied += 1;
                if let Some(entry) = entry {
                    let losses = self.replica.apply(self.applied as u64, entry);
                    events.extend(losses.into_iter().map(MemberEvent::Lost));
                }
                for call in self.calls.iter_mut().filter(|it| it.term.is_some()) {
                    call.is_applied |= call.number == *number;
                }
            }
        }
        self.renew(raft, env);
        for mut call in std::mem::take(&mut self.calls) {
            match self.poll(&mut call, raft, env) {
                Some(is_applied) => self.finish(call.purpose, is_applied, &mut events, env),
                None => self.calls.push(call),
            }
        }
        self.reconcile(&mut events, env);
        for mut request in std::mem::take(&mut self.requests) {
            match self.outcome(&mut request, env) {
                Some(it) => {
                    let (connection, id) = (request.connection, request.row.1);
                    events.push(MemberEvent::Registered(connection, id, it));
                }
                None => self.requests.push(request),
            }
        }
        events
    }

    fn renew(&mut self, raft: &mut Raft, env: &mut Env) {
        let Some(incarnation) = self.incarnation else {
            return;
        };
        let mut is_current = self.replica.incarnation(self.boot).is_some();
        if is_current && env.is_due(self.node, self.renew_at) {
            let renewal = raft.renew(self.node, incarnation, env);
            is_current = renewal != Some(false);
            // A request without a response may take its whole timeout.
            self.renew_at = env.now + SECOND / 2 + env.rng.u64(..2) * 10 * SECOND / 6;
            if renewal == Some(true) {
                self.lease_end = Some(env.clock(self.node) + Timings::default().lease);
                self.renew_at = env.now + 10 * SECOND / 3;
            }
            env.wake(self.node, self.renew_at);
        }
        if !is_current {
            note!(env, self.node, "was declared dead");
            (self.incarnation, self.lease_end, self.boot) = (None, None, self.boot + 1);
            self.calls.retain(|it| it.purpose != Purpose::Propose);
        }
    }

    /// Whether `call` has succeeded. `None` while it waits.
    fn poll(&self, call: &mut Call, raft: &mut Raft, env: &mut Env) -> Option<bool> {
        let reaches_leader = raft.reaches_leader(self.node, env);
        if call.is_applied
            || env.is_due(self.node, call.deadline)
            || !self.has_quorum && !reaches_leader
        {
            return Some(call.is_applied);
        }
        if !reaches_leader {
            env.wake(self.node, env.now + RETRY_DELAY);
        } else if call.term.replace(raft.term) != Some(raft.term) {
            if call.number == 0 {
                raft.calls += 1;
                call.number = raft.calls;
            }
            raft.submit((call.number, call.entry.clone()), env);
        }
        None
    }

    fn finish(&mut self, purpose: Purpose, is_ok: bool, events: &mut Vec<MemberEvent>, env: &Env) {
        match purpose {
            Purpose::Join | Purpose::Propose if !is_ok => {
                (self.is_in_doubt, self.retry_at) = (true, env.now + RETRY_DELAY);
            }
            Purpose::Join => {
                self.incarnation = self.replica.incarnation(self.boot);
                self.boot += u64::from(self.incarnation.is_none());
                (self.sequence, self.is_in_doubt, self.renew_at) = (0, false, env.now);
                self.replica.begin();
            }
            Purpose::Propose => {
                self.is_in_doubt = false;
                events.extend(self.replica.settle().into_iter().map(MemberEvent::Lost));
            }
            Purpose::Leave => events.push(MemberEvent::Left),
            Purpose::Confirm(connection) => events.push(MemberEvent::Confirmed(connection, is_ok)),
            Purpose::Operator => {}
        }
    }

    fn reconcile(&mut self, events: &mut Vec<MemberEvent>, env: &mut Env) {
        let is_busy = |it: &Call| matches!(it.purpose, Purpose::Join | Purpose::Propose);
        if self.calls.iter().any(is_busy) || !env.is_due(self.node, self.retry_at) {
            return;
        }
        let Some(incarnation) = self.incarnation else {
            let entry = LogEntry::joined(NodeId(self.node as u64), self.boot);
            return self.call(Purpose::Join, Some(entry), env);
        };
        env.wake(self.node, self.renew_at);
        if let Some((entry, has_changes)) = self.replica.propose(incarnation, self.sequence + 1) {
            if has_changes || self.is_in_doubt {
                self.sequence += 1;
                return self.call(Purpose::Propose, Some(entry), env);
            }
            self.finish(Purpose::Propose, true, events, env);
        }
    }

    fn outcome(
        &mut self,
        request: &mut Request,
        env: &mut Env,
    ) -> Option<Result<(), RegistrationError>> {
        match request.outcome.try_recv() {
            Ok(outcome) => return Some(outcome),
            Err(oneshot::error::TryRecvError::Closed) => {
                return Some(Err(RegistrationError::Stopped));
            }
            Err(_) if self.has_quorum && !env.is_due(self.node, request.deadline) => return None,
            Err(_) => {}
        }
        let (name, id) = &request.row;
        if self.accepts_locally && self.replica.accept_locally(name, *id) {
            return Some(Ok(()));
        }
        self.replica.release(name, *id, None);
        Some(Err(RegistrationError::NoQuorum))
    }
}
