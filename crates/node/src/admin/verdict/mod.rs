//! The one verdict on whether a domain works (contract A9). No I/O.
//!
//! Start at [`assess`] in `assessment.rs`. `facts` has its input, and `fault` words its reasons.
//! `symptoms` and `history` derive facts from connections and events.

mod assessment;
mod ending;
mod facts;
mod fault;
mod history;
pub(crate) mod proto;
mod symptoms;
#[cfg(test)]
mod tests;

pub(crate) use assessment::{DomainState, Requirement, assess};
pub(crate) use facts::{DomainFacts, InstanceFacts, UplinkFacts};
pub(crate) use fault::Fault;
pub(crate) use history::History;
pub(crate) use symptoms::{machine_at, uplinks_in};
