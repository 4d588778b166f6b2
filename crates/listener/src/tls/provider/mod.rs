pub(super) mod p384;

use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::ring::kx_group::{SECP256R1, X25519};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

use self::p384::FallbackP384;

/// The cryptography behind every connection that speaks TLS, and behind every certificate that is checked.
#[must_use]
pub fn provider() -> &'static Arc<CryptoProvider> {
    &PROVIDER
}

// *ring* needs a C compiler alone and links into a static binary. It has no key exchange that withstands
// quantum computers, which is why rustls calls it deprecated.
#[expect(deprecated)]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider {
        kx_groups: vec![X25519, SECP256R1, &FallbackP384],
        ..ring::default_provider()
    })
});
