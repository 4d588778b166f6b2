//! Server-to-server negotiation over real sockets, for every combination of certificates, dialback
//! and TLS (contract F3, F5).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::tls::{
    CertificatePolicy, Certificates, CipherSuites, DialTls, Identity, ListenerTls, RevocationLists,
    ServerProof, ServerTls, TlsMode, TlsVersion, server_name,
};
use switchyard_listener::{
    Claim, ConnectionLimiter, Delivery, Dial, DialbackSecret, Domain, InboundSession, Listener,
    ListenerConfig, Meter, Outbox, OutboxLimits, Proof, Router, Secret, ServerRouter, ServerRules,
    Verdict,
};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::Client;
use crate::fixture::bounded;
use crate::pki::Ca;
use crate::switch::{Switch, SwitchRouter};

/// The domains of the initiating and the receiving server.
const DIALLER: &str = "a.test";
const DIALLED: &str = "b.test";

/// The certificate that a side presents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Certificate {
    Missing,
    /// Not issued by a trusted CA.
    SelfSigned,
    /// Trusted, but for another domain.
    WrongName,
    Valid,
}

/// The side that dials.
#[derive(Debug, Clone, Copy)]
struct Dialler {
    certificate: Certificate,
    requires_tls: bool,
    /// Requires a valid certificate from the other side.
    wants_proof: bool,
    /// Its authoritative server confirms its dialback keys.
    confirms: bool,
}

/// The side that is dialled. `None`: it has no TLS.
#[derive(Debug, Clone, Copy)]
struct Port {
    tls: Option<TlsMode>,
    certificate: Certificate,
    /// Whether dialback is accepted without a valid certificate.
    dialback: bool,
}

/// Whether the stream uses TLS, and how the dialler authenticated. `None` if it was refused.
type Outcome = Option<(bool, Proof)>;

/// The reference model of the negotiation.
fn expected(dialler: Dialler, port: Port) -> Outcome {
    let in_tls = port.tls.is_some();
    let is_refused = match in_tls {
        true => dialler.wants_proof && port.certificate != Certificate::Valid,
        false => dialler.wants_proof || dialler.requires_tls,
    };
    if is_refused {
        return None;
    }
    if in_tls && dialler.certificate == Certificate::Valid {
        return Some((in_tls, Proof::Certificate));
    }
    (port.dialback && dialler.confirms).then_some((in_tls, Proof::Dialback))
}

/// A router that simulates dialback with the dialler's authoritative server.
struct TestRouter {
    switch: Arc<Switch>,
    /// `None`: the dialler's server cannot be reached.
    secret: Option<DialbackSecret>,
}

impl ServerRouter for TestRouter {
    type Session = <SwitchRouter as Router>::Session;

    fn session(&self, _: Arc<Meter>) -> Self::Session {
        let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
        SwitchRouter(Arc::clone(&self.switch)).session(outbox)
    }

    fn reply(&self, _: Delivery) {}

    async fn serves(&self, domain: &Domain) -> bool {
        domain.as_str() == DIALLED
    }

    fn admits(&self, _: &Domain) -> bool {
        true
    }

    fn welcome(&self, _: &Arc<InboundSession>) {}

    async fn verify(&self, claim: &Claim, _: IpAddr) -> Verdict {
        let is_made = self.secret.as_ref().is_some_and(|it| it.has_made(claim));
        match is_made {
            true => Verdict::Valid,
            false => Verdict::Invalid,
        }
    }

    fn has_made(&self, _: &Claim) -> bool {
        false
    }
}

/// The certificates for all combinations. They are shared, because generating them is slow.
struct Identities {
    ca: Ca,
    dialler: [Identity; 3],
    port: [Identity; 2],
}

impl Identities {
    fn new() -> Self {
        let (ca, unknown_ca) = (Ca::new("known"), Ca::new("unknown"));
        let issue = |ca: &Ca, name| ca.issue(name, 2).identity();
        Self {
            dialler: [
                issue(&unknown_ca, DIALLER),
                issue(&ca, "c.test"),
                issue(&ca, DIALLER),
            ],
            port: [issue(&unknown_ca, DIALLED), issue(&ca, DIALLED)],
            ca,
        }
    }

    fn proof(&self) -> ServerProof {
        ServerProof::new(self.ca.anchors(), &RevocationLists::default()).unwrap()
    }

    fn dialler(&self, certificate: Certificate) -> Option<&Identity> {
        let [self_signed, wrong_name, valid] = &self.dialler;
        match certificate {
            Certificate::Missing => None,
            Certificate::SelfSigned => Some(self_signed),
            Certificate::WrongName => Some(wrong_name),
            Certificate::Valid => Some(valid),
        }
    }

    fn listen(
        &self,
        port: Port,
        router: TestRouter,
        limiter: &Arc<ConnectionLimiter>,
    ) -> (SocketAddr, CancellationToken) {
        let identity = self.port[usize::from(port.certificate == Certificate::Valid)].clone();
        let server = ServerTls {
            identity: identity.clone(),
            clients: None,
            versions: TlsVersion::ALL.to_vec(),
            ciphers: CipherSuites::default(),
            session_tickets: false,
            keep_secrets: false,
        };
        let server = server.build_for_servers().unwrap();
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let mut config = ListenerConfig::new(address, Secret::new(""));
        config.tls = port.tls.map(|mode| ListenerTls { mode, server });
        // Long enough that no connection times out.
        config.state_timeout = Duration::from_secs(600);
        config.servers = Some(ServerRules {
            proof: self.proof(),
            dialback: port.dialback,
            certificates: Certificates::new(vec![identity]),
        });
        let listener = Listener::bind(config).unwrap();
        let listener = listener.with_unauthenticated_limiter(Arc::clone(limiter));
        let (address, stop) = (listener.local_addr(), CancellationToken::new());
        tokio::spawn(listener.serve_servers(Arc::new(router), stop.clone()));
        (address, stop)
    }

    async fn dial(
        &self,
        dialler: Dialler,
        port: Port,
        address: SocketAddr,
        secret: DialbackSecret,
    ) -> Outcome {
        let identity = self.dialler(dialler.certificate);
        let tls = DialTls {
            wanted: match dialler.wants_proof {
                true => CertificatePolicy::Proof(self.proof()),
                false => CertificatePolicy::Any,
            },
            versions: TlsVersion::ALL.to_vec(),
            ciphers: CipherSuites::default(),
        };
        let options = Dial {
            own: DIALLER.parse().unwrap(),
            remote: DIALLED.parse().unwrap(),
            mode: match port.tls {
                Some(TlsMode::Tls) => TlsMode::Tls,
                _ if dialler.requires_tls || dialler.wants_proof => TlsMode::StartTlsRequired,
                _ => TlsMode::StartTls,
            },
            tls: Arc::new(tls.client(DIALLED, identity).unwrap()),
            name: server_name(DIALLED).unwrap(),
            has_certificate: identity.is_some(),
            state_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(10),
            deadline: Instant::now() + Duration::from_secs(20),
        };
        let socket = TcpStream::connect(address).await.unwrap();
        let established = options
            .open_on(socket.into(), secret, options.deadline)
            .await
            .ok()?;
        Some((established.tls_version().is_some(), established.proof()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_f3_f5_every_combination_of_certificates_dialback_and_tls() {
    use Certificate::{Missing, SelfSigned, Valid, WrongName};
    let both = [false, true];
    let identities = Identities::new();
    let secret = DialbackSecret::new(b"nobody can guess it");
    let tls = [
        None,
        Some(TlsMode::StartTls),
        Some(TlsMode::StartTlsRequired),
        Some(TlsMode::Tls),
    ];
    let limiter = ConnectionLimiter::new("test", 100);
    let mut tried = 0;
    for (tls, dialback) in tls.into_iter().flat_map(|tls| both.map(|it| (tls, it))) {
        for certificate in [SelfSigned, Valid]
            .into_iter()
            .filter(|it| tls.is_some() || *it == Valid)
        {
            let port = Port {
                tls,
                certificate,
                dialback,
            };
            for confirms in both {
                let router = TestRouter {
                    switch: Arc::new(Switch::new()),
                    secret: confirms.then(|| secret.clone()),
                };
                let (address, stop) = identities.listen(port, router, &limiter);
                for certificate in [Missing, SelfSigned, WrongName, Valid] {
                    for (requires_tls, wants_proof) in
                        both.map(|it| (it, false)).into_iter().chain([(true, true)])
                    {
                        let dialler = Dialler {
                            certificate,
                            requires_tls,
                            wants_proof,
                            confirms,
                        };
                        let dialling = identities.dial(dialler, port, address, secret.clone());
                        let outcome = bounded("an outcome", dialling).await;
                        assert_eq!(outcome, expected(dialler, port), "{dialler:?}\n{port:?}");
                        tried += 1;
                    }
                }
                stop.cancel();
            }
        }
    }
    assert_eq!(tried, 14 * 2 * 4 * 3);
}

/// This includes peers that stall during negotiation, and peers that ignore their eviction.
#[tokio::test]
async fn contract_g4_unauthenticated_servers_do_not_block_new_connections() {
    let identities = Identities::new();
    let port = Port {
        tls: Some(TlsMode::StartTls),
        certificate: Certificate::Valid,
        dialback: true,
    };
    let router = TestRouter {
        switch: Arc::new(Switch::new()),
        secret: None,
    };
    let limiter = ConnectionLimiter::new("test", 16);
    let (address, _stop) = identities.listen(port, router, &limiter);
    let header = format!(
        "<stream:stream xmlns='jabber:server' xmlns:stream='http://etherx.jabber.org/streams' \
         from='{DIALLER}' to='{DIALLED}' version='1.0'>"
    );
    let mut silent = Vec::new();
    for number in 0..100 {
        let mut client = Client::dial(address).await;
        client.send(&header).await;
        client.header().await;
        if number % 2 == 0 {
            client
                .send("<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>")
                .await;
        }
        silent.push(client);
    }
}
