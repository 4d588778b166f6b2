//! TLS on the ports of peers and of the API (contract A2): who connects, and to whom.
//!
//! A node's certificate carries its `node.name` as a DNS name. The dialling side sees that the
//! certificate is that of the node it wants ([`TlsDialer`]); the serving side hands the names of
//! the certificate to the services ([`mod@incoming`]), which see that nobody speaks as another.

mod api;
pub(crate) mod authority;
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

pub(crate) use api::{ApiDialer, ServerTrust, api_server};
pub(crate) use ca_file::CaFile;
use connection::GrpcConnection;
pub(crate) use connection::{Stranger, let_in, welcome};
pub(crate) use dialer::TlsDialer;
use explain::{explain, explain_with};
pub(crate) use incoming::{MostConnections, incoming};
pub(crate) use peer_tls::{PeerFiles, PeerTls};
use port_tls::{ALPN, Revocable};
pub(crate) use port_tls::{LiveServer, PortTls};
pub(crate) use secret::{ClusterCa, ClusterSecret, NodeCertificate};
