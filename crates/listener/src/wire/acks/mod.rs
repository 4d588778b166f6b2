//! The sources that advance the acknowledged position of a ledger (contract D1, S11).
//!
//! - `tracker`: follows an open connection; `outstanding`: follows a closing one
//! - TCP: `tcp_info` reads the kernel's counters, and `sampler` applies them; `records`: accounts for TLS; `silence`:
//!   detects a dead host; `window`: waits for the peer's receive window
//! - XEP-0198: `stanza_acks` connects the reader to the writer; `requests`: when to request an acknowledgement;
//!   `responses`: when to send one
//! - `prober`: a further stage after TCP

mod outstanding;
mod prober;
mod sampler;
mod schedule;
mod stanza_acks;
mod tcp_info;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod tracker;

pub(crate) use outstanding::Outstanding;
pub(crate) use prober::{Probed, Prober};
pub(crate) use schedule::AckPolicy;
pub(crate) use stanza_acks::{SM, StanzaAcks, ack_element, request_element};
pub(crate) use tracker::{AckTracker, Unresponsive};
