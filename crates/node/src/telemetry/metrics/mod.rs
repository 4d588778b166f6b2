//! What a node counts, for Prometheus: each value is read when it is asked for, from whoever
//! counts it, so that counting costs an atomic increment and no more.

mod collectors;
mod counters;
mod exposition;
mod process;

pub(crate) use collectors::{add_raft, scrape_listeners};
pub(crate) use counters::{Count, DeliveryTimes};
pub(crate) use exposition::{Metrics, Scrape, TextFormat};
