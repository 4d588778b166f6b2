//! The status API (`proto/switchyard/status/v1/status.proto`): each domain's verdict, with its
//! instances (contract A9).

pub(crate) mod proto;
mod row;
mod service;

pub(crate) use service::StatusService;
