//! Keeps the facts for each domain's verdict at hand, so that no check waits for another node
//! (contract A7).
//!
//! `observer` finds this node's symptoms, `exchange` copies those of the others, and `gather` joins
//! them with the routes. Start at [`DomainMonitor`] in `monitor.rs`, which serves `/readyz/DOMAIN`
//! and the metrics.

mod exchange;
mod gather;
mod monitor;
mod observer;
mod reconnects;
mod report;

pub(crate) use monitor::DomainMonitor;
