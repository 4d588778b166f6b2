//! The transport to peers: connections, Raft's calls, and the header of every request.

mod channels;
mod identity;
mod log_check;
mod network;

pub(crate) use self::channels::{Channels, Lane};
pub use self::identity::ClusterId;
pub(crate) use self::identity::Identity;
pub(crate) use self::network::Network;
pub(crate) use log_check::{Contradiction, check_answer, check_request, is_consecutive};
pub(crate) use network::Reachability;
