//! Queues for stanzas whose receiver is slow, restarting or moving (contract D2, D4, P2). No I/O.

mod lane;
mod queue;
mod queues;

#[cfg(test)]
mod tests;

pub(crate) use queues::{
    Ceiling, PendingQueues, QueueKey, QueueKind, QueueState, SlowInstance, Waiting, WaitingTotal,
};
