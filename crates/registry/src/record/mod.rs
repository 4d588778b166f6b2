//! Encodes and decodes the *records*: entries of the table that are not about a component's
//! connection, such as an uplink's holder or a command's lease.
//!
//! A record is stored as an ordinary row or away entry, so every release replicates it. Its key has
//! a slash, which no domain has. A node keeps a record of an unknown kind, and does not act on it.
//!
//! [`RecordKey`] lists the kinds, and [`RecordRow`] says what a row's fields mean for each. The
//! encoding is stored and sent to released nodes, so it never changes. No other module knows it,
//! which `.ci/check-layout` enforces.

mod key;
mod row;
#[cfg(test)]
mod tests;

pub use self::key::{RecordKey, UplinkKey, UplinkTopic};
pub(crate) use self::row::is_routable;
pub use self::row::{Epoch, RecordRow, UplinkRecord};
