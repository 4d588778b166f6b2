//! TLS handshakes between servers: curves, and certificates that webpki cannot parse.

use std::net::Ipv4Addr;
use std::sync::Arc;

use switchyard_listener::tls::rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use switchyard_listener::tls::rustls::crypto::{CryptoProvider, SupportedKxGroup};
use switchyard_listener::tls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use switchyard_listener::tls::rustls::{ALL_VERSIONS, ClientConfig, NamedGroup, ServerConfig};
use switchyard_listener::tls::{
    CertificateChain, CertificatePolicy, CipherSuites, DialTls, Identity, PrivateKey, ServerTls,
    TlsVersion, TrustAnchors, accept, provider, server_name,
};
use tokio_rustls::TlsConnector;

const NAME: &str = "far.test";

fn identity(chain: &[u8], key: &[u8]) -> Identity {
    Identity::new(
        CertificateChain::from_pem(chain).unwrap(),
        PrivateKey::from_pem(key, None).unwrap(),
    )
    .unwrap()
}

fn self_signed() -> (Identity, TrustAnchors) {
    let made = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
    let (chain, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    (
        identity(chain.as_bytes(), key.as_bytes()),
        TrustAnchors::from_pem(chain.as_bytes()).unwrap(),
    )
}

fn our_server(identity: &Identity) -> ServerConfig {
    let tls = ServerTls {
        identity: identity.clone(),
        clients: None,
        versions: TlsVersion::ALL.to_vec(),
        ciphers: CipherSuites::default(),
        session_tickets: false,
        keep_secrets: false,
    };
    Arc::unwrap_or_clone(tls.build_for_servers().unwrap())
}

fn our_client(version: TlsVersion, identity: &Identity) -> ClientConfig {
    let tls = DialTls {
        wanted: CertificatePolicy::Any,
        versions: vec![version],
        ciphers: CipherSuites::default(),
    };
    tls.client(NAME, Some(identity)).unwrap()
}

fn with_groups(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: groups.to_vec(),
        ..CryptoProvider::clone(provider())
    })
}

/// The negotiated group, if both sides complete the handshake.
async fn handshake(client: ClientConfig, server: ServerConfig) -> Option<NamedGroup> {
    let (near, far) = tokio::io::duplex(16 * 1024);
    let server = Arc::new(server);
    let (connected, accepted) = tokio::join!(
        TlsConnector::from(Arc::new(client)).connect(server_name(NAME)?, near),
        accept(&server, Ipv4Addr::LOCALHOST.into(), far),
    );
    connected.ok()?;
    Some(
        accepted
            .ok()?
            .get_ref()
            .1
            .negotiated_key_exchange_group()?
            .name(),
    )
}

#[tokio::test]
async fn a_port_uses_p384_only_when_the_client_offers_nothing_faster() {
    let (own, anchors) = self_signed();
    for version in ALL_VERSIONS {
        for (offered, expected) in [
            (&[X25519, SECP256R1, SECP384R1][..], X25519),
            (&[SECP384R1], SECP384R1),
            (&[SECP384R1, SECP256R1], SECP256R1),
        ] {
            let client = ClientConfig::builder_with_provider(with_groups(offered))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(Arc::clone(anchors.roots()))
                .with_no_client_auth();
            assert_eq!(
                handshake(client, our_server(&own)).await,
                Some(expected.name()),
                "{version:?} {offered:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_server_with_only_p384_is_reached() {
    let (own, _) = self_signed();
    for version in TlsVersion::ALL.iter().copied() {
        let server = ServerConfig::builder_with_provider(with_groups(&[SECP384R1]))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(our_server(&own).cert_resolver);
        assert_eq!(
            handshake(our_client(version, &own), server).await,
            Some(NamedGroup::secp384r1),
            "{version}"
        );
    }
}

#[tokio::test]
async fn a_version_1_certificate_encrypts_a_stream_if_the_peer_has_its_key() {
    let old = identity(
        include_bytes!("../../testdata/tls/gateway-v1.pem"),
        include_bytes!("../../testdata/tls/gateway-pkcs8.key"),
    );
    let other_key = Arc::clone(&self_signed().0.certified_key().key);
    let mismatched = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
        old.certified_key().cert.clone(),
        other_key,
    )));
    for version in TlsVersion::ALL.iter().copied() {
        let (client, server) = (our_client(version, &old), our_server(&old));
        let (mut bad_client, mut bad_server) = (client.clone(), server.clone());
        bad_client.client_auth_cert_resolver = mismatched.clone();
        bad_server.cert_resolver = mismatched.clone();
        assert_eq!(
            handshake(bad_client, server.clone()).await,
            None,
            "{version}"
        );
        assert_eq!(
            handshake(client.clone(), bad_server).await,
            None,
            "{version}"
        );
        assert!(handshake(client, server).await.is_some(), "{version}");
    }
}
