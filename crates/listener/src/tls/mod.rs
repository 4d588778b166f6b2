//! TLS: what a port of a node needs to speak it, from the contents of files to types of rustls.
//!
//! Nothing here reads a file, and nothing knows XMPP: a caller reads the files, so that it can name
//! the one that is wrong, and gives their contents. [`Identity`] is who this side is,
//! [`TrustAnchors`] and [`RevocationLists`] say whom it trusts; [`ServerTls`] makes a
//! [`rustls::ServerConfig`] of them, with what may be configured besides. [`accept`] negotiates with
//! a client, apart from everything else that the process does. Servers show each other who they are:
//! [`DialTls`] dials them, and [`ServerProof`] says which domain a certificate proves.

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
pub use s2s::{DialTls, ServerProof, Wanted};
pub use server::{ListenerTls, ServerTls, TlsMode};
#[doc(hidden)]
pub use signature::{Signature, SignatureVerdict};
pub use trust::{RevocationLists, TrustAnchors, TrustError};
pub use x509::{Validity, rfc3339, server_name};
