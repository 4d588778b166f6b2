//! TLS on the peer and API ports (contract A2).
//!
//! Owns accepting and dialling gRPC connections, the cluster secret and its CA, and certificate
//! expiry. Calls no other folder. Start at [`PeerTls`] in `peer_tls.rs`, then `incoming.rs`.
//!
//! A node's certificate carries its `node.name` as a DNS name. The client checks that the
//! certificate belongs to the expected node ([`TlsDialer`]). The server passes the certificate's
//! names to the services ([`mod@incoming`]), which check that no node impersonates another.

mod api;
pub(crate) mod ca;
mod ca_file;
mod connection;
mod dialer;
pub(crate) mod expiry;
mod explain;
mod incoming;
mod node_verifier;
mod peer_tls;
mod port_tls;
mod secret;
mod stream_slots;

pub(crate) use api::{ApiDialer, ServerTrust, api_server};
pub(crate) use ca_file::CaFile;
pub(crate) use connection::{
    ConnectionInfo, StayUnauthenticated, authenticate_on_entry, authenticate_on_success,
};
use connection::{GrpcConnection, Interruptible};
pub(crate) use dialer::TlsDialer;
use explain::{explain, explain_with};
pub(crate) use incoming::{GrpcPortLimits, incoming};
pub(crate) use peer_tls::{PeerFiles, PeerTls};
use port_tls::{ALPN, revocation};
pub(crate) use port_tls::{LivePortTls, PortTls};
pub(crate) use secret::{ClusterCa, ClusterSecret, NodeCertificate};
pub(crate) use stream_slots::{StreamSlot, StreamSlots};
