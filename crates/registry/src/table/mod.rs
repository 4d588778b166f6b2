//! The replicated state machine: which node holds which name, and which instance is active.
//!
//! Owns [`Table`], its [`Command`]s, the [`Delta`] that each log entry yields, and [`Routes`], the
//! index that routing reads. It uses no Raft and no I/O, and calls no other folder. Start at
//! [`Table`] in `component_table.rs`, then read [`Table::apply`] in `apply.rs`.
//!
//! [`Table`] decides which instance is active, in two steps:
//!
//! 1. [`Table::register`] (`succession.rs`) gives each instance a [`Rank`](crate::Rank), and passes
//!    it on to the connection that continues the instance.
//! 2. [`Table::role`] derives the role from the ranks. Under `standby`, the oldest instance that is
//!    not draining is active, or keeps that role while it is awaited. Under the other policies,
//!    every connected instance is active unless it is draining or a pending successor.
//!
//! Roles are not stored. [`Routes`] publishes the ranks, from which `Selector` in the node crate's
//! router picks an instance for each stanza, also taking reachability into account.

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
