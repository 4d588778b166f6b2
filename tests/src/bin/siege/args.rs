use clap::Parser;

use super::faults::Fault;
use super::policy::Policy;

/// Besieges a cluster of three nodes, and accounts for every stanza.
#[derive(Debug, Clone, Parser)]
pub(crate) struct Siege {
    /// What is done to the nodes in each round, one after the other.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "blackout,kill,crash,pause,blink,cut,cut,isolate,sever,term,stampede,kill,stampede"
    )]
    pub(crate) faults: Vec<Fault>,
    /// The policies of the domains that have several instances.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "local,sender,recipient,standby"
    )]
    pub(crate) balance: Vec<Policy>,
    /// How often.
    #[arg(long, default_value_t = 5)]
    pub(crate) rounds: u64,
    /// Fixes who does what, not when it happens.
    #[arg(long, env = "SEED", default_value_t = 1)]
    pub(crate) seed: u64,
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
}
