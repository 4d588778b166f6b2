//! The registry's settings.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use strum::{EnumString, VariantNames};

use crate::dialer::Dialer;
use crate::{DomainKey, NodeSecret};

/// An initial member: one of the nodes that form the cluster (`cluster.members`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InitialMember {
    /// Its `node.name`.
    pub name: String,
    /// Where its peers reach it, `host:port`.
    pub address: String,
}

/// The settings of one node's registry.
#[derive(Debug, Clone)]
pub struct Config {
    /// `cluster.name`, the same on every node.
    pub cluster: String,
    /// `node.name`, unique in the cluster.
    pub node: String,
    /// Where peers reach this node, `host:port` (`cluster.advertise`).
    pub advertise: String,
    /// `general.hosts`, under which components with `is_subdomain="true"` are reached (contract
    /// R4).
    pub hosts: BTreeSet<DomainKey>,
    /// A secret shared only with the other nodes; see [`crate::Registry::secrets`].
    pub secret: NodeSecret,
    /// The initial members, which must all have the same list. If it is empty and there are no
    /// `seeds`, this node forms a cluster alone.
    pub members: Vec<InitialMember>,
    /// Addresses (`host:port`) of a running cluster that this node asks to join. `None` for an
    /// initial member. If empty, the node waits until an operator adds it.
    pub seeds: Option<Vec<String>>,
    /// The leader promotes live learners until there are this many voters (`cluster.voters`, the
    /// same on every node).
    pub voters: usize,
    /// This node's private data directory. Created if it does not exist.
    pub data_dir: PathBuf,
    /// Leases and timeouts.
    pub timings: Timings,
    /// How to connect to peers.
    pub dialer: Arc<dyn Dialer>,
    /// What happens to registrations without quorum.
    pub on_no_quorum: OnNoQuorum,
}

/// What happens to a registration that the cluster cannot commit (contract R6).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum OnNoQuorum {
    /// It fails, so the component can try another node.
    #[default]
    Refuse,
    /// It is valid on this node only, and is published when the quorum returns. It then becomes a
    /// [`crate::Loss`] if another node holds the name and either claim is exclusive.
    AcceptLocal,
}

impl Config {
    /// The initial members: this node alone if none are configured, and none if it has seeds.
    pub(crate) fn initial_members(&self) -> Vec<InitialMember> {
        if !self.members.is_empty() || self.seeds.is_some() {
            return self.members.clone();
        }
        vec![InitialMember {
            name: self.node.clone(),
            address: self.advertise.clone(),
        }]
    }
}

/// The default number of voters, which tolerates one failure.
pub const DEFAULT_VOTERS: usize = 3;

/// The registry's leases, timeouts and thresholds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timings {
    /// How long a silent node keeps its registrations. Nodes renew three times per lease.
    pub lease: Duration,
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout. A follower with a leader first waits `election_max`, so it stands
    /// for election after between `election_max + election_min` and `2 * election_max` of silence.
    pub election_min: Duration,
    /// Maximum election timeout.
    pub election_max: Duration,
    /// Timeout for each 32 KiB of a snapshot.
    pub snapshot: Duration,
    /// Timeout for committing a registration. It is below the listeners' default `state_timeout` of
    /// 5 s, so that the component is told the reason.
    pub propose: Duration,
    /// Timeout for a linearizable read.
    pub confirm: Duration,
    /// Timeout for committing a graceful leave.
    pub leave: Duration,
    /// Number of log entries between snapshots. A fifth as many are kept from before a snapshot,
    /// for followers that lag slightly.
    pub snapshot_entries: u64,
}
