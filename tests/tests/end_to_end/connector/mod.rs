//! `switchyard connect` between unmodified components and a real cluster.

mod budget;
mod busy;
mod checks;
mod command;
mod corpus;
mod early_logins;
mod endings;
mod fixture;
mod instances;
mod limits;
mod node_events;
mod pings;
mod proxy;
mod resumed_senders;
mod secrets;
mod slow_lines;
mod tls;
