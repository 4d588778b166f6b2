//! The rules of flow control, for the listener and the node (contract D4, G3).
//!
//! They answer three questions: how much may a connection read, may a delivery be queued, and how
//! much may be unacknowledged? `policy.rs` has them all, and `docs/internals/delivery.md` gives an
//! overview.
//!
//! Does no I/O and reads no clock: callers count the bytes, and do the waiting. Calls `settings`.
//! Start at [`Budget`].

mod policy;
#[cfg(test)]
mod tests;

pub use policy::*;
