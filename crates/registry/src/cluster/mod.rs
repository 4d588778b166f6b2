//! How a node reaches the rest of the cluster: who leads, who is there, what to ask of them.

mod ask_leader;
mod compatibility;
mod core;
mod drain;
mod hello;
mod leader_search;
mod opening;
mod pre_vote;
mod quorum;
mod raft_status;
mod read_gate;
mod reading;
mod report;
mod round_trip;
mod submitting;
mod version;

pub(crate) use self::ask_leader::SubmitError;
pub(crate) use self::core::{Core, Leader, not_the_leader, removed, write_status};
pub use self::drain::Drain;
pub(crate) use self::hello::{Answer, ask, ask_stranger};
pub(crate) use self::leader_search::{ask_who_belongs, find_leader};
pub(crate) use self::pre_vote::{stand_when_wanted, watch_leader};
pub use self::raft_status::RaftStatus;
pub use self::read_gate::NoQuorum;
pub(crate) use self::read_gate::{ReadGate, confirmation, proof_of_leadership};
pub(crate) use self::report::Report;
pub(crate) use self::round_trip::watch_round_trips;
