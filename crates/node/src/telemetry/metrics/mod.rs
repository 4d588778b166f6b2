//! What a node counts, for Prometheus: each value is read when it is asked for, from whoever
//! counts it, so that counting costs an atomic increment and no more.

mod count;
mod delivery_times;
mod exposition;
mod listeners;
mod process;
mod raft;

pub(crate) use count::Count;
pub(crate) use delivery_times::DeliveryTimes;
pub(crate) use exposition::{Metrics, Scrape, TextFormat};
pub(crate) use listeners::scrape_listeners;
pub(crate) use raft::add_raft;
