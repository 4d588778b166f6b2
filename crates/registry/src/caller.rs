//! The address and certificate names of a request's sender.

use std::net::SocketAddr;
use std::sync::Arc;

use tonic::Extensions;

/// The origin of a request. The code that accepts a connection inserts it into the extensions of
/// each request, as tonic's `ConnectInfo`.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// The remote address.
    pub address: Option<SocketAddr>,
    /// The DNS names in the caller's verified certificate. `None` without one, as on a plaintext
    /// port.
    pub names: Option<Arc<[String]>>,
}

impl Caller {
    /// Reads the caller from a request's extensions. All fields are `None` if it is absent.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get::<Self>().cloned().unwrap_or_default()
    }

    /// Whether the caller can be the node `name`. True if it has no certificate to check.
    pub(crate) fn may_be(&self, name: &str) -> bool {
        let names = self.names.as_ref();
        names.is_none_or(|names| certificate_has_name(names, name))
    }
}

/// Whether a certificate with `names` is valid for the node `name`. The comparison ignores case, as
/// DNS does. Wildcards do not match, because each node has its own certificate.
#[must_use]
pub fn certificate_has_name(names: &[String], name: &str) -> bool {
    names
        .iter()
        .any(|carried| carried.eq_ignore_ascii_case(name))
}
