//! The transport to peers: connections, Raft's calls, and the header of every request.

mod addresses;
mod call_streams;
mod channels;
mod clearance;
mod early_commit;
mod identity;
mod late_calls;
mod log_check;
mod network;
mod reachability;

pub(crate) use self::addresses::Addresses;
pub(crate) use self::call_streams::CallStreams;
pub(crate) use self::channels::{ChannelKind, Channels};
pub(crate) use self::clearance::{Clearance, Permission};
pub(crate) use self::early_commit::{EarlyCommit, is_quorum};
pub use self::identity::ClusterId;
pub(crate) use self::identity::NodeIdentity;
pub(crate) use self::network::Network;
pub(crate) use log_check::{LogInconsistency, check_request, check_response, is_consecutive};
pub(crate) use reachability::Reachability;
