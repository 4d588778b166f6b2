//! The tables of `switchyard top` and the status page, so that both use the same wording and order.
//! No I/O.

mod column;
mod details;
mod domains;
mod snapshot;

pub(crate) use column::{Column, Selection};
pub(crate) use details::{details, identity, title};
pub(crate) use domains::DomainSummary;
pub(crate) use snapshot::{ClusterSnapshot, Finding, Level, NodeSummary};
