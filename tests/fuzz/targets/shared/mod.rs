//! Helpers for the stream targets.

use std::sync::{Arc, LazyLock};

use switchyard_listener::fuzzing::XmppStreamId;
use switchyard_listener::tls::{
    CertificateChain, CipherSuites, Identity, ListenerTls, PrivateKey, ServerTls, TlsMode,
    TlsVersion,
};

pub fn fresh_id() -> XmppStreamId {
    XmppStreamId::random().expect("randomness")
}

pub fn tls(mode: TlsMode) -> ListenerTls {
    static SERVER: LazyLock<ListenerTls> = LazyLock::new(|| {
        let chain = include_bytes!("../../../../crates/listener/testdata/tls/gateway.pem");
        let key = include_bytes!("../../../../crates/listener/testdata/tls/gateway-pkcs8.key");
        let chain = CertificateChain::from_pem(chain).expect("a chain");
        let key = PrivateKey::from_pem(key, None).expect("a key");
        let server = ServerTls {
            identity: Identity::new(chain, key).expect("they belong together"),
            clients: None,
            versions: TlsVersion::ALL.to_vec(),
            ciphers: CipherSuites::default(),
            session_tickets: false,
            keep_secrets: false,
        };
        ListenerTls {
            mode: TlsMode::Tls,
            server: server.build().expect("TLS"),
        }
    });
    ListenerTls {
        mode,
        server: Arc::clone(&SERVER.server),
    }
}
