//! The shared record of a run: samples, history and event trace.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

use super::components::DOMAINS;
use super::history::History;
use super::linearizability::Action;
use crate::raft::{LogId, Vote};
use crate::table::RegistryTable;
use crate::{Incarnation, NodeId, RegistrationId};

/// What has happened in a run: written by the nodes and the driver, read by the checks.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// Samples that the checks have not seen yet.
    pub(super) samples: Vec<Sample>,
    pub(super) history: History,
    /// The connection that holds each domain on each node, as components see it. The history covers
    /// only the shared domains.
    pub(super) connected: BTreeMap<(usize, usize), RegistrationId>,
    /// The ids of the nodes seen so far.
    pub(super) identities: BTreeMap<usize, NodeId>,
    /// The nodes whose removal by name was requested. Their incarnations may end at any time,
    /// because the request is retried.
    pub(super) removal_requested: BTreeSet<usize>,
    /// Why the run has failed.
    pub(super) broken: Option<String>,
    /// A hash of all events in order, to compare two runs.
    trace: DefaultHasher,
    events: u64,
    /// Prints the events to standard error.
    pub(super) is_verbose: bool,
}

/// The state of one node at one tick.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    pub(super) at: Duration,
    /// Its index in the plan.
    pub(super) node: usize,
    /// The number of its starts.
    pub(super) boot: u32,
    pub(super) id: NodeId,
    pub(super) vote: Vote,
    pub(super) leads: bool,
    pub(super) applied: Option<LogId>,
    pub(super) table: Rc<RegistryTable>,
    /// What [`crate::Registry::incarnation`] shows.
    pub(super) alive: Option<Incarnation>,
    pub(super) lease_runs: bool,
    /// The ids of the members.
    pub(super) members: BTreeSet<u64>,
    /// The ids of the voters. There are two sets during a voter change.
    pub(super) voters: Vec<BTreeSet<u64>>,
}

impl Record {
    /// Adds an event to the trace.
    pub(super) fn event(&mut self, event: fmt::Arguments<'_>) {
        let event = event.to_string();
        if self.is_verbose {
            eprintln!("{event}");
        }
        event.hash(&mut self.trace);
        self.events += 1;
    }

    /// Marks the run as failed. The first reason is kept.
    pub(super) fn fail(&mut self, reason: impl Into<String>) {
        self.broken.get_or_insert_with(|| reason.into());
    }

    /// Records that a node's lease has expired. The cluster may end its incarnation, after which
    /// its connected components and pending registrations are restored.
    pub(super) fn lease_ended(&mut self, node: usize) {
        self.event(format_args!("{} has no lease", super::node::name(node)));
        for domain in 0..DOMAINS {
            self.history.call(domain, node, Action::EndIncarnation);
            let held = self.connected.get(&(domain, node)).copied();
            let requested = self.history.last_connection(domain, node);
            for restored in [held, requested].into_iter().flatten() {
                self.history.call(domain, node, Action::Restore(restored));
            }
        }
    }

    /// Records a removal request, after which all registrations of the node may vanish.
    pub(super) fn request_removal(&mut self, node: usize) {
        self.removal_requested.insert(node);
        for domain in 0..DOMAINS {
            self.history.call(domain, node, Action::EndIncarnation);
        }
    }

    /// Records that any pending change of incarnation has completed.
    pub(super) fn settle(&mut self, node: usize) {
        self.history.settle(node);
        if self.removal_requested.contains(&node) {
            self.request_removal(node);
        }
    }

    /// Records a crash, which closes the node's connections.
    pub(super) fn crashed(&mut self, node: usize) {
        self.event(format_args!("{} crashes", super::node::name(node)));
        for domain in 0..DOMAINS {
            self.history.call(domain, node, Action::EndIncarnation);
        }
        self.connected.retain(|(_, of), _| *of != node);
    }

    /// Equal for identical runs.
    pub(super) fn fingerprint(&self) -> (u64, u64) {
        (self.events, self.trace.finish())
    }
}
