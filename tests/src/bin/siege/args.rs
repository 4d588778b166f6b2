use clap::Parser;

use super::command::Command;
use super::faults::Fault;
use super::features::Feature;
use super::policy::Policy;

/// Besieges a cluster, and accounts for every stanza.
#[derive(Debug, Clone, Parser)]
pub(crate) struct Siege {
    /// The faults of each round, in order. By default, the seed shuffles all that its features allow,
    /// except `outage` and `overlap`.
    #[arg(long, value_delimiter = ',')]
    pub(crate) faults: Vec<Fault>,
    /// Features that every seed has.
    #[arg(long, value_delimiter = ',')]
    pub(crate) with: Vec<Feature>,
    /// Features that no seed has.
    #[arg(long, value_delimiter = ',')]
    pub(crate) without: Vec<Feature>,
    /// The policies of the domains that have several instances.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "local,sender,recipient,standby"
    )]
    pub(crate) balance: Vec<Policy>,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    pub(crate) nodes: u8,
    /// Also checks the registry and the leases, with saturated links.
    #[arg(long)]
    pub(crate) registry: bool,
    /// Rounds of each seed.
    #[arg(long, default_value_t = 5)]
    pub(crate) rounds: u64,
    /// Fixes the features and who does what, not when it happens.
    #[arg(long, env = "SEED", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Starts the following seeds until this time has passed, also after a failure.
    #[arg(long, default_value_t = 0)]
    pub(crate) minutes: u64,
    /// Components that are written to.
    #[arg(long, default_value_t = 800)]
    pub(crate) crowd: usize,
    /// Components that write.
    #[arg(long, default_value_t = 12)]
    pub(crate) senders: usize,
    /// Components behind `switchyard connect`, which write to each other at a tenth of the rate.
    #[arg(long, default_value_t = 12)]
    pub(crate) resumable: usize,
    /// Stanzas that each sender writes in a second.
    #[arg(long, default_value_t = 1000)]
    pub(crate) rate: usize,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}
