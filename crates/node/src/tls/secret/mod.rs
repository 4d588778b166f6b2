//! Certificates from `cluster.secret_file` (contract A2). Every node derives the same CA from the secret and issues
//! its own certificate, so the handshake is ordinary mutual TLS.

mod cluster_ca;
mod cluster_secret;
mod node_certificate;

#[cfg(test)]
mod tests;

pub(crate) use cluster_ca::ClusterCa;
pub(crate) use cluster_secret::ClusterSecret;
pub(crate) use node_certificate::NodeCertificate;
