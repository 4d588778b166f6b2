//! The traffic API (`proto/switchyard/traffic/v1/traffic.proto`): connections, queues, traces,
//! disconnects and drains. `service` implements the calls, and `fan_out` repeats them on peers.

mod disconnection;
mod fan_out;
mod lister;
mod rows;
mod service;
mod trace;

pub(crate) use crate::telemetry::proto;
pub(crate) use fan_out::FanOut;
pub(crate) use lister::MAX_RESPONSE_BYTES;
pub(crate) use service::{TrafficScope, TrafficService};
