#![allow(clippy::disallowed_methods, reason = "these tests are not simulated")]

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use switchyard_listener::Secret;
use switchyard_listener::tls::{
    CertificateChain, Identity, PrivateKey, RevocationLists, TrustAnchors,
};
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{ClusterCa, ClusterSecret, MAX_SKEW, NodeCertificate, RENEW_AFTER};
use crate::tls::ca::{CertificateAuthority, Subject, days_from_now};
use crate::tls::{PeerFiles, PeerTls};

fn secret(text: &str) -> ClusterSecret {
    ClusterSecret::new(&Secret::new(text)).unwrap()
}

/// Each letter of `secrets` stands for one secret.
fn certificate(secrets: &str) -> Arc<NodeCertificate> {
    let secrets = secrets.chars().map(|it| secret(&it.to_string().repeat(32)));
    let ca = ClusterCa::derive(&Vec::from_iter(secrets)).unwrap();
    Arc::new(NodeCertificate::new(ca, "node", []).unwrap())
}

fn files() -> PeerFiles {
    let (ca_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let ca = CertificateAuthority::certificate(&ca_key).unwrap();
    let own = CertificateAuthority::new(ca_key).issue(
        &Subject::Node("node", &[]),
        &key,
        days_from_now(1),
    );
    let identity = Identity::new(
        CertificateChain::from_pem(own.unwrap().as_bytes()).unwrap(),
        PrivateKey::from_pem(key.serialize_pem().as_bytes(), None).unwrap(),
    );
    let anchors = TrustAnchors::from_pem(ca.as_bytes()).unwrap();
    PeerFiles::new(identity.unwrap(), &anchors, &RevocationLists::default()).unwrap()
}

async fn connects(client: &PeerTls, server: &PeerTls) -> bool {
    let (near, far) = tokio::io::duplex(1 << 16);
    let connector = TlsConnector::from(Arc::new(client.client(Some("node")).unwrap()));
    let (client, server) = tokio::join!(
        connector.connect("any".try_into().unwrap(), near),
        TlsAcceptor::from(Arc::clone(&server.port().server)).accept(far),
    );
    client.is_ok() && server.is_ok()
}

/// The expected values come from `openssl kdf` and `openssl pkey`.
#[test]
fn every_version_derives_the_same_ca() {
    let text = "0123456789abcdef0123456789abcdef";
    let key = secret(text).ca_key().unwrap();
    let key = key.public_key_raw().iter().map(|it| format!("{it:02x}"));
    assert_eq!(
        key.collect::<String>(),
        "421918fd3a19fc9f55b8f8e277fb38f61e5112dad7da1185d9155abf0870e148"
    );
    let one = ClusterCa::derive(&[secret(text)]).unwrap();
    let name = one.subjects()[0].as_ref();
    assert!(name.ends_with(b"Switchyard CA f3b56080828e"), "{name:?}");
    let twice = ClusterCa::derive(&[secret(&format!(" {text}\r\n")), secret(text)]).unwrap();
    assert_eq!(one.pem(), twice.pem());
}

#[tokio::test]
async fn contract_a2_nodes_connect_exactly_if_they_share_a_credential() {
    let files = files();
    // `F` stands for the certificate files, other letters for secrets.
    let nodes = ["a", "b", "c", "ab", "ba", "cb", "F", "Fa", "Fc", "Fba"].map(|has| {
        let secrets = Some(has.trim_start_matches('F')).filter(|it| !it.is_empty());
        let files = has.starts_with('F').then_some(&files);
        let tls = PeerTls::new(files, secrets.map(certificate).as_ref());
        (has, tls.unwrap())
    });
    for (client_has, client) in &nodes {
        for (server_has, server) in &nodes {
            let shares = client_has.chars().any(|it| server_has.contains(it));
            let connects = connects(client, server).await;
            assert_eq!(connects, shares, "{client_has} to {server_has}");
        }
    }
}

#[test]
fn contract_a2_the_certificate_stays_valid_however_the_clock_moves() {
    let own = certificate("a");
    let peer = PeerTls::new(None, Some(&certificate("a"))).unwrap();
    let verifier = peer.port().clients.as_ref().unwrap();
    let is_valid = |identity: &Identity, at: SystemTime| {
        let at = UnixTime::since_unix_epoch(at.duration_since(SystemTime::UNIX_EPOCH).unwrap());
        let leaf = &identity.certified_key().cert[0];
        verifier.verify_client_cert(leaf, &[], at).is_ok()
    };
    let mut random = fastrand::Rng::with_seed(38);
    let mut now = SystemTime::now();
    for _ in 0..60 {
        let jump = Duration::from_secs(random.u64(..400 * 24 * 3600));
        now = match random.u8(..8) {
            0 => now - jump,
            1 => now + jump,
            _ => now + RENEW_AFTER.mul_f64(random.f64()),
        };
        let identity = own.identity_at(now);
        assert!(is_valid(&identity, now - MAX_SKEW) && is_valid(&identity, now + MAX_SKEW));
        assert!(!is_valid(&identity, now + 2 * MAX_SKEW));
        let again = own.identity_at(now);
        assert!(Arc::ptr_eq(identity.certified_key(), again.certified_key()));
    }
}

#[tokio::test]
async fn contract_a2_a_handshake_replaces_an_expired_certificate() {
    let own = certificate("a");
    let node = PeerTls::new(None, Some(&own)).unwrap();
    let peer = PeerTls::new(None, Some(&certificate("a"))).unwrap();
    for (client, server) in [(&node, &peer), (&peer, &node)] {
        own.identity_at(SystemTime::now() - 9 * MAX_SKEW);
        assert!(connects(client, server).await);
    }
}
