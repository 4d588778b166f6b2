//! Keeps this node's rows in the table equal to what its components have registered.
//!
//! Owns the desired rows, the task that proposes their difference from the table, and the claims
//! on domains without a component. Calls `cluster` to submit commands, `raft` and `table` to read
//! the outcome, and `incarnation` for the current incarnation. Start at [`Reconciler`] in
//! `reconciler.rs`; its decisions are in `desired_rows.rs`, and those of [`DomainClaims`] in
//! `claims.rs`. [`DeclaredNames`] applies what most nodes declare, as `majority.rs` decides.

mod claims;
mod declared_names;
mod desired_rows;
#[cfg(test)]
mod desired_rows_test;
mod domain_claims;
mod fingerprints;
mod group_commit;
mod majority;
mod reconciler;
mod scrub;
#[cfg(test)]
mod scrub_test;
mod shared_key;

pub(crate) use self::claims::Unreleasable;
pub use self::declared_names::DeclaredNames;
pub use self::domain_claims::DomainClaims;
pub(crate) use self::domain_claims::ReleaseError;
pub use self::majority::{NameVote, Ruling, Rulings};
pub(crate) use self::reconciler::Reconciler;
pub use desired_rows::RegistrationError;
pub use reconciler::PendingRegistration;
