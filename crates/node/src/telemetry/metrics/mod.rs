//! Prometheus metrics. Values are read from their owners at scrape time, so counting costs only an
//! atomic increment.

mod collectors;
mod counters;
mod exposition;
mod process;

pub(crate) use collectors::{add_raft, scrape_listeners};
pub(crate) use counters::{Count, DeliveryTimes};
pub(crate) use exposition::{MetricsRegistry, Scrape, TextFormat};
