//! Opens streams to the nodes in order, in rounds. A node that is slow to respond does not delay
//! the next for long, and one that refuses does not end the search.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::attempt::{AttemptError, OpenedStream, open};
use super::node::ConfiguredNode;
use super::refusals::Refusals;
use crate::connector::failure::StreamFailure;
use crate::connector::header::{ComponentHeader, NOT_SWITCHYARD};
use crate::timers::{
    FIRST_ATTEMPT_DELAY, MAX_SEARCH_PAUSE, MIN_SEARCH_PAUSE, RESUME_ATTEMPT_DELAY,
};

/// How long an address is skipped after [`NodeSearch::reject`].
const REJECTION: Duration = Duration::from_secs(10);

/// How to treat the address that the session has used last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::connector) enum Avoid {
    Nothing,
    TryLast(SocketAddr),
    /// Skip it, unless it is the only address, which may be a load balancer's.
    Skip(SocketAddr),
}

/// A node's index, and one of its addresses. Without an address, the name is to be resolved.
type SearchStep = (usize, Option<SocketAddr>);

enum SearchProgress {
    Resolved(Vec<SocketAddr>),
    Opened(Box<OpenedStream>),
}

pub(in crate::connector) struct NodeSearch {
    nodes: Arc<[Arc<ConfiguredNode>]>,
    header: Arc<ComponentHeader>,
    avoid: Avoid,
    /// Addresses of other servers, and until when they are skipped.
    rejected: Vec<(SocketAddr, Instant)>,
    pub(super) refusals: Refusals,
    /// The rest of this round.
    queue: VecDeque<SearchStep>,
    /// The steps in `tasks`, oldest first.
    running: Vec<SearchStep>,
    tasks: JoinSet<(SearchStep, Result<SearchProgress, AttemptError>)>,
    next_step_at: Instant,
    pause: Duration,
}

impl NodeSearch {
    pub(in crate::connector) fn new(
        nodes: Arc<[Arc<ConfiguredNode>]>,
        header: Arc<ComponentHeader>,
        avoid: Avoid,
        start_at: Instant,
    ) -> Self {
        let previous = match avoid {
            Avoid::Nothing => None,
            Avoid::TryLast(address) | Avoid::Skip(address) => Some(address),
        };
        Self {
            refusals: Refusals::new(nodes.len(), previous),
            nodes,
            header,
            avoid,
            rejected: Vec::new(),
            queue: VecDeque::new(),
            running: Vec::new(),
            tasks: JoinSet::new(),
            next_step_at: start_at,
            pause: MIN_SEARCH_PAUSE,
        }
    }

    /// Tries `address` of `node` before the first round.
    pub(in crate::connector) fn begin_with(
        &mut self,
        node: &Arc<ConfiguredNode>,
        address: SocketAddr,
    ) {
        let index = self.nodes.iter().position(|it| Arc::ptr_eq(it, node));
        self.queue.extend(index.map(|it| (it, Some(address))));
    }

    /// The next stream that is open, or the next failure, which has been logged. A refusal that
    /// this returns is final.
    pub(in crate::connector) async fn next(&mut self) -> Result<OpenedStream, AttemptError> {
        loop {
            let may_end = self.queue.is_empty() && !self.refusals.is_empty();
            // A timer would round a step that is due up to the next millisecond.
            if self.next_step_at <= Instant::now() && !may_end {
                self.start_step();
            }
            let (step, outcome) = tokio::select! {
                biased;
                Some(Ok(finished)) = self.tasks.join_next() => finished,
                () = sleep_until(self.next_step_at) => {
                    if may_end && let Some(failure) = self.refusals.take_final(Instant::now()) {
                        return Err(AttemptError::Refused(failure));
                    }
                    self.start_step();
                    continue;
                }
            };
            let is_latest = self.running.last() == Some(&step);
            self.running.retain(|it| *it != step);
            if let Ok(SearchProgress::Resolved(addresses)) = &outcome {
                self.enqueue(step.0, addresses);
            }
            if is_latest || matches!(outcome, Ok(SearchProgress::Resolved(_))) {
                self.schedule();
            }
            match outcome {
                Ok(SearchProgress::Resolved(_)) => {}
                Ok(SearchProgress::Opened(opened)) => return Ok(*opened),
                Err(AttemptError::Refused(failure)) if let Some(address) = step.1 => {
                    let node = Arc::clone(&self.nodes[step.0]);
                    return Err(self.refused(&node, address, failure));
                }
                Err(error) => return Err(error.reported(&self.nodes[step.0], step.1)),
            }
        }
    }

    /// Records and logs how a request on an opened stream has failed. Never returns a refusal.
    pub(in crate::connector) fn failed(
        &mut self,
        node: &ConfiguredNode,
        address: SocketAddr,
        error: AttemptError,
    ) -> AttemptError {
        match error {
            AttemptError::Refused(failure) => return self.refused(node, address, failure),
            AttemptError::Failed(_) => self.refusals.deferred(address, Instant::now()),
            AttemptError::Misconfigured(_) | AttemptError::TimedOut => {}
        }
        error.reported(node, Some(address))
    }

    pub(super) fn refused(
        &mut self,
        node: &ConfiguredNode,
        address: SocketAddr,
        failure: StreamFailure,
    ) -> AttemptError {
        let cause = node.report(Some(address), &failure.to_string());
        self.refusals.refused(address, failure, Instant::now());
        AttemptError::Failed(cause)
    }

    /// Drops a stream to a server that is not a node, and skips its address for a while. Returns
    /// the failure, which has been logged.
    pub(in crate::connector) fn reject(&mut self, opened: OpenedStream) -> AttemptError {
        let (address, now) = (opened.address, Instant::now());
        self.rejected.push((address, now + REJECTION));
        let error = AttemptError::Misconfigured(NOT_SWITCHYARD.to_owned());
        error.reported(&opened.node, Some(address))
    }

    fn start_step(&mut self) {
        if self.queue.is_empty() {
            self.queue = (0..self.nodes.len()).map(|index| (index, None)).collect();
        }
        while let Some(step) = self.queue.pop_front() {
            if self.running.contains(&step) {
                continue;
            }
            self.running.push(step);
            let (node, header) = (Arc::clone(&self.nodes[step.0]), Arc::clone(&self.header));
            self.tasks.spawn(async move {
                let outcome = match step.1 {
                    Some(address) => {
                        let opened = open(node, address, header).await;
                        opened.map(|it| SearchProgress::Opened(Box::new(it)))
                    }
                    None => {
                        let resolved = node.resolve().await;
                        resolved
                            .map(SearchProgress::Resolved)
                            .map_err(AttemptError::Failed)
                    }
                };
                (step, outcome)
            });
            break;
        }
        let delay = match self.avoid {
            Avoid::Nothing => FIRST_ATTEMPT_DELAY,
            Avoid::TryLast(_) | Avoid::Skip(_) => RESUME_ATTEMPT_DELAY,
        };
        self.next_step_at = Instant::now() + delay;
    }

    /// Starts the next step now, or the next round after a pause.
    fn schedule(&mut self) {
        self.next_step_at = Instant::now();
        if self.queue.is_empty() {
            self.next_step_at += self.pause;
            self.pause = (self.pause * 2).min(MAX_SEARCH_PAUSE);
        }
    }

    fn enqueue(&mut self, index: usize, addresses: &[SocketAddr]) {
        let is_only = self.nodes.len() == 1 && addresses.len() == 1;
        self.refusals.resolved(index, addresses);
        self.rejected.retain(|it| Instant::now() < it.1);
        for &address in addresses.iter().rev() {
            let step = (index, Some(address));
            match self.avoid {
                _ if self.queue.contains(&step) => {}
                _ if self.rejected.iter().any(|it| it.0 == address) => {}
                _ if self.refusals.should_skip(address, Instant::now()) => {}
                Avoid::Skip(avoided) if avoided == address && !is_only => {}
                Avoid::TryLast(avoided) if avoided == address => self.queue.push_back(step),
                _ => self.queue.push_front(step),
            }
        }
    }
}
