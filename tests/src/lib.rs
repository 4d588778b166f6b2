//! A real cluster as a fixture: processes of the real binary on loopback, raw XEP-0114 clients, and
//! the checks that the tests have in common.
//!
//! - [`Cluster`] writes the configurations of its [`Node`]s, starts, kills and restarts them.
//! - [`Links`] is the network between them, where a test wants to cut it.
//! - [`FaultLog`] injects random faults for `siege` and the chaos tests, and knows when they lasted.
//! - [`SmallDisk`] is one that can be full.
//! - [`Component`] speaks XEP-0114 to one of them; every byte it receives goes through a strict XML
//!   parser, so that malformed output fails the test that met it.
//! - [`Intruder`] speaks to a node as other nodes do, with any certificate and any name.
//! - [`authenticate`] makes a component of any stream, for the programs in `bin/`, which measure.
//! - [`Foreign`] is the server of another domain, [`Host`] one that takes the cluster for its component.
//! - [`cli`] runs the command line, [`eventually()`] waits for a condition, [`History`] accounts
//!   for every stanza.
//!
//! But for that, threads, blocking sockets and deadlines only: what drives the tests shares no code with what
//! they test. Every wait is bounded and every process ends with its fixture.

mod authority;
mod binary;
pub mod cli;
mod cluster;
mod component;
mod config_text;
mod element;
mod eventually;
mod faults;
pub mod foreign;
mod handshake;
mod history;
mod host;
pub mod http;
mod impostor;
mod intruder;
mod links;
mod node;
mod node_config;
mod ports;
mod skipped;
mod small_disk;
mod socket_owner;
mod stream_reader;
pub mod tls;
mod trace;
mod traffic;

pub use authority::Authority;
pub use binary::switchyard;
pub use cluster::Cluster;
pub use component::{Component, ComponentReceiver, ComponentSender, Handshaking};
pub use config_text::ConfigText;
pub use element::Element;
pub use eventually::{PATIENCE, eventually};
pub use faults::{FaultLog, Moment, NodeFault};
pub use foreign::{Foreign, ForeignStream, Manner};
pub use handshake::{Authenticated, authenticate, handshake};
pub use history::{Fate, History};
pub use host::{Host, HostFailure, SecondConnection};
pub use impostor::Impostor;
pub use intruder::{CALLS, ForgedLink, Intruder, Speaks};
pub use links::{Cut, Links};
pub use node::Node;
pub use node_config::{Founder, Listener, NodeConfig, SECRET, SERVED_HOST, SHORT_LEASE};
pub use ports::PortBlock;
pub use skipped::skipped;
pub use small_disk::SmallDisk;
pub use stream_reader::StreamReader;
pub use trace::Trace;
pub use traffic::Traffic;
