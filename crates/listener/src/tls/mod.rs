//! TLS: what a port of a node needs to speak it, from the contents of files to types of rustls.
//!
//! Nothing here reads a file, and nothing knows XMPP: a caller reads the files, so that it can name
//! the one that is wrong, and gives their contents. [`Identity`] is who this side is,
//! [`TrustAnchors`] and [`RevocationLists`] say whom it trusts; [`ServerTls`] makes a
//! [`rustls::ServerConfig`] of them, with what may be configured besides. [`accept`] negotiates with
//! a client, apart from everything else that the process does. Servers show each other who they are:
//! [`DialTls`] dials them, and [`ServerProof`] says which domain a certificate proves.

mod accept;
mod certificate;
mod certificates;
mod cipher_suites;
mod client_verifier;
mod dial;
mod explain;
mod identity;
mod listener_tls;
mod pem;
mod private_key;
mod provider;
mod server;
mod server_proof;
mod server_tls_error;
mod signature;
mod trust;
mod validity;
mod version;

#[cfg(test)]
mod tests;

pub use tokio_rustls::rustls;

pub use accept::accept;
pub use certificates::Certificates;
pub use cipher_suites::{CipherError, CipherSuites};
pub use client_verifier::{ClientVerification, check_chain_length};
pub use dial::{DialTls, Wanted};
pub use explain::explain;
pub use identity::{CertificateChain, CertificateError, Identity, IdentityError, dns_names};
pub use listener_tls::{ListenerTls, TlsMode};
pub use private_key::{KeyError, PrivateKey};
pub use provider::provider;
pub use server::ServerTls;
pub(crate) use server_proof::check_name;
pub use server_proof::{ServerProof, server_name};
pub use server_tls_error::ServerTlsError;
#[doc(hidden)]
pub use signature::{Signature, SignatureVerdict};
pub use trust::{RevocationLists, TrustAnchors, TrustError};
pub use validity::{Validity, rfc3339};
pub use version::TlsVersion;
