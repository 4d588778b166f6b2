//! The crypto provider, which uses P-384 key exchange only for peers that support nothing faster.
//!
//! *ring* takes about fifty times as long for P-384 as for X25519. A rustls server ignores the
//! order of its groups and picks P-384 whenever the client lists it, as nearly all do, and the
//! groups of a finished `ServerConfig` cannot be changed. But rustls shows the `ClientHello` to the
//! certificate resolver and then, in the same call, asks each group whether it is usable. A
//! thread-local flag carries the decision between the two.

use std::cell::Cell;
use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use tokio_rustls::rustls::crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup, ring};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, NamedGroup, ProtocolVersion, ServerConfig};

/// The crypto provider for all TLS connections and certificate checks.
#[must_use]
pub fn provider() -> &'static Arc<CryptoProvider> {
    &PROVIDER
}

// *ring* needs only a C compiler and links into a static binary. rustls deprecates it because it
// has no post-quantum key exchange.
#[expect(deprecated)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider {
        kx_groups: vec![X25519, SECP256R1, &FallbackP384],
        ..ring::default_provider()
    })
});

thread_local! {
    /// Set only on the threads that process incoming handshakes, so outgoing connections always
    /// offer P-384.
    static HAS_FASTER_GROUP: Cell<bool> = const { Cell::new(false) };
}

/// P-384, unless the client being served offers a faster group.
#[derive(Debug)]
struct FallbackP384;

/// Records the client's groups, then lets the inner resolver choose the certificate.
#[derive(Debug)]
struct GroupRecorder(Arc<dyn ResolvesServerCert>);

/// A copy of `config` that avoids P-384. Use it only for sessions on the handshake pool.
pub(super) fn with_p384_fallback(config: &ServerConfig) -> Arc<ServerConfig> {
    let mut config = config.clone();
    config.cert_resolver = Arc::new(GroupRecorder(config.cert_resolver));
    Arc::new(config)
}

impl ResolvesServerCert for GroupRecorder {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut groups = hello.named_groups().unwrap_or_default().iter();
        HAS_FASTER_GROUP
            .set(groups.any(|group| matches!(group, NamedGroup::X25519 | NamedGroup::secp256r1)));
        self.0.resolve(hello)
    }

    fn only_raw_public_keys(&self) -> bool {
        self.0.only_raw_public_keys()
    }
}

impl SupportedKxGroup for FallbackP384 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        SECP384R1.start()
    }

    fn name(&self) -> NamedGroup {
        SECP384R1.name()
    }

    fn usable_for_version(&self, _: ProtocolVersion) -> bool {
        !HAS_FASTER_GROUP.get()
    }
}
