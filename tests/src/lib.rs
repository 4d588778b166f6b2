//! A real cluster as a test fixture: processes of the real binary on loopback, raw XEP-0114
//! clients, and the checks that the tests share.
//!
//! - [`Cluster`] writes the configurations of its [`Node`]s, and starts, kills and restarts them.
//! - [`Links`] is the network between them, which a test can cut.
//! - [`Connector`] runs `switchyard connect`.
//! - [`FaultLog`] injects faults for `siege`, and records how long they lasted.
//! - [`SmallDisk`] is a file system that a test can fill, and [`StalledDisk`] makes a disk hang.
//! - [`client`] has the XEP-0114 client, [`Component`].
//! - [`Intruder`] makes peer calls with any certificate and any name.
//! - [`RemoteServer`] is a mock remote server for federation, and [`Host`] a mock server for
//!   uplinks.
//! - [`cli`] runs the command line, [`eventually()`] waits for a condition, and the [`ledger`]
//!   accounts for every stanza.
//!
//! Apart from the async helpers, the fixtures use only threads, blocking sockets and deadlines, so
//! they share no protocol code with what they test. They get those from [`os`], and therefore also
//! work in a [`simulation`]. Every wait is bounded, and every process ends with its fixture.

mod authority;
mod binary;
pub mod cli;
pub mod client;
mod cluster;
mod config_text;
mod connector;
mod eventually;
mod faults;
pub mod foreign;
mod history;
mod host;
pub mod http;
mod impostor;
mod intruder;
pub mod ledger;
mod links;
mod node;
mod node_config;
pub mod os;
mod ports;
pub mod simulation;
mod skipped;
mod small_disk;
mod socket_owner;
mod stalled_disk;
pub mod tls;
mod trace;
mod traffic;

pub use authority::TestCa;
pub use binary::switchyard;
pub use client::{
    Component, ComponentReceiver, ComponentSender, Element, Handshaking, StreamReader, handshake,
};
pub use cluster::Cluster;
pub use config_text::ConfigText;
pub use connector::Connector;
pub use eventually::{TIMEOUT, eventually};
pub use faults::{FaultLog, Moment, NodeFault};
pub use foreign::{RemoteBehaviour, RemoteServer, RemoteStream};
pub use history::{History, ReceiverStatus};
pub use host::{Host, HostFailure, SecondConnection};
pub use impostor::Impostor;
pub use intruder::{CALLS, ForgedIdentity, ForgedLink, Intruder};
pub use links::{Cut, Links};
pub use node::Node;
pub use node_config::{InitialMember, Listener, NodeConfig, SECRET, SERVED_HOST, SHORT_LEASE};
pub use ports::PortBlock;
pub use skipped::skipped;
pub use small_disk::SmallDisk;
pub use stalled_disk::StalledDisk;
pub use trace::Trace;
pub use traffic::Traffic;
