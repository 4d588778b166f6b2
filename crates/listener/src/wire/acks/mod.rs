//! The sources that advance a ledger's acknowledged position (contract D1, S11): TCP (`sampler`),
//! XEP-0198 (`stanza_acks`) and probes (`prober`). [`AckTracker`] combines them while the stream is
//! open, and [`Outstanding`] while it closes. [`Responder`] acknowledges the input of an uplink.

mod outstanding;
mod prober;
mod responder;
mod sampler;
mod schedule;
mod stanza_acks;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
mod tracker;

pub(crate) use outstanding::Outstanding;
pub(crate) use prober::{PingSource, Probed};
pub(crate) use responder::Responder;
pub(crate) use schedule::AckPolicy;
pub(crate) use stanza_acks::{SM, StanzaAcks, ack_element, request_element};
pub(crate) use tracker::{AckTracker, Unresponsive};
