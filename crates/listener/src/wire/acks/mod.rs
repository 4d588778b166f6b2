//! Finds out which written stanzas the peer's TCP has acknowledged (contract D1, S11).
//!
//! - `tcp_info`: reads the kernel's counters
//! - `ledger`: releases stanzas by them; `records`: accounts for TLS; `silence`: detects a dead host
//! - `tracker`: samples an open connection; `outstanding`: samples a closing one

mod ledger;
mod outstanding;
mod records;
mod silence;
mod tcp_info;
mod tracker;

pub(crate) use outstanding::{LAST_ACK, Outstanding};
pub(crate) use tracker::AckTracker;
