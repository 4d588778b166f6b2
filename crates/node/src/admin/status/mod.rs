//! The status API (`proto/switchyard/status/v1/status.proto`): whether each domain works, and why
//! not (contract A9). `service` gathers the facts, and `assessment` judges them.

mod assessment;
pub(crate) mod proto;
mod service;

pub(crate) use assessment::{DomainState, uplink_faults};
pub(crate) use service::StatusService;
