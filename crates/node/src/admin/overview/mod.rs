//! The cluster at a glance, pure: what `switchyard top` and the page show, in the same words and in the same order.

mod column;
mod details;
mod level;
mod node_row;
mod selection;
mod snapshot;

pub(crate) use column::Column;
pub(crate) use details::{details, identity, title};
pub(crate) use level::Level;
pub(crate) use node_row::NodeRow;
pub(crate) use selection::Selection;
pub(crate) use snapshot::{Finding, Snapshot};
