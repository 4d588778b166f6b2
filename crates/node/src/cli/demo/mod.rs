//! `switchyard demo`: a cluster of three nodes on this machine, and two components on different
//! nodes that exchange numbered messages through connectors while one node is killed.
//!
//! The nodes are processes of this very program, in temporary directories; the components speak
//! XEP-0114 like anybody else's. Each message must arrive once and in order, or bounce after the kill.

mod component;
mod exchange;
mod lane;
mod node_process;
mod nodes;
mod plan;
mod run;
mod screen;
mod tally;

pub(crate) use run::run;
