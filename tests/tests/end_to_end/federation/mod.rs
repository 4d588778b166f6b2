//! Federation with remote servers (contract F).

mod faults;
mod fixture;
mod handover;
mod incoming;
mod losses;
mod outgoing;
mod two_clusters;
mod unusual_peers;
