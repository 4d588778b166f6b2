//! The cluster at a glance, pure: what `switchyard top` and the page show, in the same words and in the same order.

mod column;
mod details;
mod snapshot;

pub(crate) use column::{Column, Selection};
pub(crate) use details::{details, identity, title};
pub(crate) use snapshot::{Finding, Level, NodeRow, Snapshot};
