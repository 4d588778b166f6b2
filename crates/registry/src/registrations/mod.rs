//! Keeps this node's rows in the table equal to what its components have registered.
//!
//! Owns the desired rows, the task that proposes their difference from the table, and the domains
//! that the configuration expects. Calls `cluster` to submit commands, `raft` and `table` to read
//! the outcome, and `incarnation` for the current incarnation. Start at [`Reconciler`] in
//! `reconciler.rs`; its decisions are in `desired_rows.rs`.

mod desired_rows;
#[cfg(test)]
mod desired_rows_test;
mod expected;
mod reconciler;

pub(crate) use self::desired_rows::{DesiredRows, Proposal};
pub(crate) use self::expected::ExpectedDomains;
pub(crate) use self::reconciler::Reconciler;
pub use desired_rows::RegistrationError;
