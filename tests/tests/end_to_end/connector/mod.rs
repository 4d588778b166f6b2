//! `switchyard connect` between unmodified components and a real cluster.

mod command;
mod endings;
mod fixture;
mod instances;
mod node_events;
mod pings;
mod proxy;
mod tls;
