//! A node's access to the cluster: finding the leader, writing to the log and reading from it.
//!
//! Owns the running Raft instance, quorum detection, pre-vote, the refusal of old releases and the
//! drain state. Calls `raft`, `table` and `dialer`. Start at [`Core`] in `core.rs`, then read
//! `leader_requests.rs`.

mod core;
mod drain;
mod fitness;
mod hello;
mod leader_requests;
mod leader_search;
mod member_search;
mod pre_vote;
mod quorum;
mod reach;
mod read_coalescer;
mod release;
mod round_trip;
mod stalled_disk;
mod status;

pub(crate) use self::core::{Core, Leader, not_the_leader, removed, write_status};
pub use self::drain::Drain;
pub use self::fitness::{Fitness, NodeFault};
pub(crate) use self::hello::{HelloResult, probe_address, probe_identity, send_hello, send_hellos};
pub(crate) use self::leader_requests::SubmitError;
pub(crate) use self::leader_search::{discover_membership, find_leader, is_trusted};
pub(crate) use self::member_search::find_moved_members;
pub(crate) use self::pre_vote::{run_pre_vote, watch_leader};
pub(crate) use self::quorum::is_sole_voter;
pub use self::read_coalescer::NoQuorum;
pub(crate) use self::read_coalescer::{
    MIN_CONFIRM_INTERVAL, ReadCoalescer, proof_of_leadership, quorum_reads,
};
pub use self::release::OldRelease;
pub(crate) use self::release::fail_beside_old_release;
pub(crate) use self::round_trip::watch_round_trips;
pub(crate) use self::stalled_disk::fetch_while_stalled;
pub(crate) use self::status::MemberReport;
pub use self::status::RaftStatus;
