//! What becomes of stanzas at this moment, for operators: `proto/switchyard/traffic/v1/traffic.proto`.
//!
//! - `service`: the calls; `others`: how the other nodes are asked; `disconnection`: ends the connections of a component
//! - `census`: all connections; `rows`: what is said of each; `remotes`: streams to other servers
//! - `node_trace`, `cluster_trace`: a trace of this node, and of all; `collator`: puts their steps in order

mod census;
mod cluster_trace;
mod collator;
mod disconnection;
mod node_trace;
mod others;
mod remotes;
mod rows;
mod service;

pub(crate) use crate::telemetry::proto;
pub(crate) use census::LONGEST_ANSWER;
pub(crate) use others::Others;
pub(crate) use service::{Scope, TrafficService};
