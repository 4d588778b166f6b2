//! TLS for any port of a node: turns the contents of files into rustls configurations.
//!
//! Owns this side's [`Identity`], the trusted [`TrustAnchors`] and [`RevocationLists`], certificate
//! verification, and the thread pool behind [`accept()`]. Calls only `guard`, and knows nothing of
//! XMPP streams. Start at [`ServerTls`] in `server.rs` for incoming connections, or at [`DialTls`]
//! and [`ServerProof`] in `s2s.rs` for other servers.
//!
//! Nothing here reads files. The caller does, so that its errors can name the file.

mod accept;
mod cipher_suites;
mod client_verifier;
mod error;
mod identity;
mod pem;
mod private_key;
mod provider;
mod s2s;
mod server;
mod signature;
mod trust;
mod x509;

#[cfg(test)]
mod tests;

pub use tokio_rustls::rustls;

pub use accept::accept;
pub use cipher_suites::{CipherError, CipherSuites, TlsVersion};
pub use client_verifier::{ClientVerification, check_chain_length};
pub use error::{ServerTlsError, explain};
pub use identity::{
    CertificateChain, CertificateError, Certificates, Identity, IdentityError, dns_names,
};
pub use private_key::{KeyError, PrivateKey};
pub use provider::provider;
pub(crate) use s2s::check_name;
pub use s2s::{CertificatePolicy, DialTls, ServerProof};
pub use server::{ListenerTls, ServerTls, TlsMode};
pub use signature::{Signature, SignatureVerdict};
pub use trust::{RevocationLists, TrustAnchors, TrustError};
pub use x509::{Validity, rfc3339, server_name};
