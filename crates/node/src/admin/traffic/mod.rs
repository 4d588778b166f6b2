//! What becomes of stanzas at this moment, for operators: `proto/switchyard/traffic/v1/traffic.proto`.
//!
//! - `service`: the calls; `others`: how the other nodes are asked; `disconnection`: ends the connections of a component
//! - `lister`: all connections; `rows`: what is said of each; `remotes`: streams to other servers
//! - `node_trace`, `cluster_trace`: a trace of this node, and of all; `collator`: puts their steps in order

mod disconnection;
mod fan_out;
mod lister;
mod rows;
mod service;
mod trace;

pub(crate) use crate::telemetry::proto;
pub(crate) use fan_out::FanOut;
pub(crate) use lister::LONGEST_ANSWER;
pub(crate) use service::{Scope, TrafficService};
