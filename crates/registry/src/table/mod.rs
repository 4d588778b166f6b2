//! The replicated state machine: which node holds which name, and which instance is active.
//!
//! Owns [`RegistryTable`], its [`TableCommand`]s, the [`Delta`] that each log entry yields, and
//! [`Routes`], the index that routing reads. It uses no Raft and no I/O, and calls only `record`.
//! Start at [`RegistryTable`] in `component_table.rs`, then read [`RegistryTable::apply`] in
//! `apply.rs`.
//!
//! [`RegistryTable`] decides which instance is active, in two steps:
//!
//! 1. [`RegistryTable::register`] (`succession.rs`) gives each instance a [`Rank`](crate::Rank),
//!    and passes it on to the connection that continues the instance.
//! 2. [`RegistryTable::role`] derives the role from the ranks. Under `standby`, the oldest instance
//!    that is not draining is active, or keeps that role while it is awaited. Under the other
//!    policies, every connected instance is active unless it is draining or a pending successor.
//!
//! Roles are not stored. [`Routes`] publishes the ranks, and the node crate's router takes the first
//! instance by the same [`Precedence`], leaving out connections that it knows to have ended.

mod absent;
mod apply;
mod away;
mod command;
mod component_table;
mod delta;
mod marks;
#[cfg(test)]
mod model_test;
mod precedence;
#[cfg(test)]
mod replicas_test;
mod routes;
mod rows;
mod succession;
#[cfg(test)]
pub(crate) mod succession_test;
mod view;

pub(crate) use self::away::{Absence, AwayDomains};
pub(crate) use self::command::{
    CommandBatch, HoldExpiry, Name, RowChange, RowChanges, TableCommand,
};
pub use self::component_table::RegistryTable;
pub use self::delta::NodeInfo;
pub use self::delta::{Delta, FullRow, IncarnationEnd, TableChange};
pub(crate) use self::marks::AwayEntry;
pub use self::precedence::Precedence;
pub use self::routes::{Listing, NodeEvent, Routes};
pub(crate) use self::rows::{ComponentRow, NodeRecord, ServedHosts};
pub(crate) use absent::{AwaitedInstance, Expired};
pub use delta::Loss;
pub use view::{InstanceRow, NodeView, Presence};
