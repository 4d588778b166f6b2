use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::{Identity, server_name};

/// Identities of a program that has many names: the one whose names fit is shown.
#[derive(Clone, Default)]
pub struct Certificates(Arc<[Identity]>);

/// What is shown to a client that names no server, or one that no certificate is for.
#[derive(Debug)]
struct Choice {
    certificates: Certificates,
    /// The name that it has asked for before TLS.
    asked: Option<String>,
}

// === impl Certificates ===

impl Certificates {
    /// The first is shown where none fits.
    #[must_use]
    pub fn new(identities: Vec<Identity>) -> Self {
        Self(identities.into())
    }

    /// What they are for.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.0.iter().flat_map(Identity::dns_names).collect()
    }

    /// The same with another in front.
    #[must_use]
    pub fn with(&self, first: Option<Identity>) -> Self {
        Self(first.into_iter().chain(self.0.iter().cloned()).collect())
    }

    /// The first.
    #[must_use]
    pub fn first(&self) -> Option<&Identity> {
        self.0.first()
    }

    /// The one that is for `domain`, a prepared domainpart. Of several, the first that is valid now.
    #[must_use]
    pub fn for_domain(&self, domain: &str) -> Option<&Identity> {
        let name = server_name(domain)?;
        prefer_valid(self.0.iter().filter(|identity| {
            let own = identity.certified_key().cert.first();
            let own = own.and_then(|own| webpki::EndEntityCert::try_from(own).ok());
            own.is_some_and(|own| own.verify_is_valid_for_subject_name(&name).is_ok())
        }))
    }

    /// Chooses for a client that has `asked` for a domain before TLS.
    pub(crate) fn choice(&self, asked: Option<String>) -> Arc<dyn ResolvesServerCert> {
        Arc::new(Choice {
            certificates: self.clone(),
            asked,
        })
    }
}

/// The first identity whose whole chain is valid now, else the first whose own certificate is, else the first.
fn prefer_valid<'a>(identities: impl Iterator<Item = &'a Identity>) -> Option<&'a Identity> {
    let now = UnixTime::now();
    let (mut partly_valid, mut invalid) = (None, None);
    for identity in identities {
        match identity.validity_at(now) {
            (_, true) => return Some(identity),
            (true, false) => partly_valid.get_or_insert(identity),
            (false, false) => invalid.get_or_insert(identity),
        };
    }
    partly_valid.or(invalid)
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificates({})", self.0.len())
    }
}

impl ResolvesServerCert for Choice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let names = hello.server_name().into_iter().chain(self.asked.as_deref());
        let fitting = names
            .filter_map(|name| self.certificates.for_domain(name))
            .next();
        let identity = fitting.or_else(|| prefer_valid(self.certificates.0.iter()))?;
        Some(Arc::clone(identity.certified_key()))
    }
}
