//! The traffic API (`proto/switchyard/traffic/v1/traffic.proto`): connections, queues, traces,
//! disconnects and drains. `service` implements the calls, and `fan_out` repeats them on peers.

mod disconnection;
mod fan_out;
mod lister;
mod rows;
mod service;
mod terms;
mod trace;

pub(crate) use crate::telemetry::proto;
pub(crate) use fan_out::{FanOut, PEER_TIMEOUT};
pub(crate) use lister::MAX_RESPONSE_BYTES;
pub(crate) use rows::slow_reason;
pub(crate) use service::{TrafficScope, TrafficService};
pub(crate) use terms::{Direction, Role, RowKind, RowState, is_default_policy, reason_label};
