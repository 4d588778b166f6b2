//! What is replicated: who holds which name, and what changes that. Pure: no Raft, no I/O.

mod absent;
mod apply;
mod away;
mod command;
mod component_table;
mod delta;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod replicas_test;
mod routes;
mod rows;
#[cfg(test)]
pub(crate) mod seating_test;
mod succession;

pub(crate) use self::away::{Absence, AwayDomains};
pub(crate) use self::command::{Batch, Changes, Command, Lapse, Name, RowChange};
pub(crate) use self::component_table::Table;
pub use self::delta::NodeInfo;
pub(crate) use self::delta::{Change, Delta, Ending, FullRow};
pub use self::routes::{Listing, NodeEvent, Routes};
pub(crate) use self::rows::{NodeRow, Row, ServedHosts};
pub(crate) use absent::{Awaited, Expired};
pub use delta::Loss;
