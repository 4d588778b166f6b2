//! Connects to the server of a remote domain, trying its targets and addresses in order.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use switchyard_listener::system::{StaggeredAttempts, TcpStream};
use switchyard_listener::tls::{CertificatePolicy, TlsMode, server_name};
use switchyard_listener::{
    Claim, Dial, DialError, DialbackSecret, Domain, Established, Verdict, verify_dialback_on,
};
use tokio::time::{Instant, timeout_at};

use super::dns::{self, DNS_TIMEOUT, ServerResolver, ServerTarget, TargetList};
use super::failure::{S2sFailure, S2sFailureKind};
use super::settings::FederationSettings;

/// How long the lookup of the other IP version may still take after a server has refused or ignored
/// a connection.
const LATE_ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits on the addresses tried per target, and the targets tried per domain. The owner of a
/// domain controls their number, and each takes a socket.
const MAX_ADDRESSES: usize = 4;
const MAX_TARGETS: usize = 8;
/// The time limit of a negotiation as a multiple of `state_timeout`, not counting the wait for the
/// dialback verdict.
const NEGOTIATION_TIMEOUT_FACTOR: u32 = 2;
/// A stream is aborted if its server reads nothing for this long.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Finds the server of `remote` and negotiates a stream with it.
pub(super) struct ServerDialer<'a> {
    pub(super) resolver: &'a ServerResolver,
    pub(super) settings: &'a FederationSettings,
    pub(super) own: &'a Domain,
    pub(super) remote: &'a Domain,
    /// The deadline for the whole operation.
    pub(super) deadline: Instant,
}

impl ServerDialer<'_> {
    /// Opens an authenticated stream for stanzas.
    pub(super) async fn open(&self, secret: &DialbackSecret) -> Result<Established, S2sFailure> {
        let open = |socket, dial: Dial| async move {
            dial.open_on(socket, secret.clone(), self.deadline).await
        };
        self.run(&self.settings.tls.wanted, open).await
    }

    /// Asks the authoritative server whether the key of `claim` is valid. As dialback specifies,
    /// the server that DNS names is trusted.
    pub(super) async fn verify(&self, claim: &Claim) -> Result<Verdict, S2sFailure> {
        let verify = |socket, dial: Dial| async move {
            verify_dialback_on(socket, &dial, claim.clone()).await
        };
        self.run(&CertificatePolicy::Any, verify).await
    }

    /// Runs `negotiate` with each target in turn, until it succeeds.
    async fn run<T, F: Future<Output = Result<T, DialError>>>(
        &self,
        wanted: &CertificatePolicy,
        negotiate: impl Fn(TcpStream, Dial) -> F,
    ) -> Result<T, S2sFailure> {
        let mut last = None;
        let found = self.targets().await?;
        let mut targets = self.candidates(&found);
        while let Some(target) = targets.next().await {
            let attempt = async {
                let (socket, mode) = self.connect_target(&target).await?;
                let dial = self.dial_options(mode, wanted)?;
                negotiate(socket, dial).await.map_err(S2sFailure::from)
            };
            let failure = match attempt.await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            let detail = format!("{}, port {}: {failure}", target.host, target.port);
            last = Some(S2sFailure::new(failure.kind, detail));
        }
        Err(last.unwrap_or_else(dns::not_offered))
    }

    /// The targets to try, in order: the configured address, or else those from DNS.
    pub(super) async fn targets(&self) -> Result<TargetList, S2sFailure> {
        if let Some(address) = self.settings.addresses.get(self.remote) {
            return Ok(TargetList::only(ServerTarget {
                host: address.ip.to_string(),
                port: address.port,
                is_direct: address.is_direct || self.settings.mode == TlsMode::Tls,
            }));
        }
        self.resolver.targets(self.remote, self.settings).await
    }

    /// The targets in `found`, then those from SRV answers that were too slow for it.
    pub(super) fn candidates<'b>(&'b self, found: &'b TargetList) -> BoxStream<'b, ServerTarget> {
        let late = async move {
            let mut late = Vec::new();
            if found.is_partial
                && let Ok(Ok(all)) = timeout_at(
                    self.deadline,
                    self.resolver.all_targets(self.remote, self.settings),
                )
                .await
            {
                late = all.targets;
                late.retain(|target| !found.targets.contains(target));
            }
            stream::iter(late)
        };
        let early = stream::iter(found.targets.clone());
        early
            .chain(stream::once(late).flatten())
            .take(MAX_TARGETS)
            .boxed()
    }

    /// Connects to the first address of `target` that responds, and says which TLS mode to use.
    pub(super) async fn connect_target(
        &self,
        target: &ServerTarget,
    ) -> Result<(TcpStream, TlsMode), S2sFailure> {
        let socket = self.connect(target).await?;
        let mode = match (target.is_direct, self.settings.mode) {
            (true, _) => TlsMode::Tls,
            // This target's port does not use direct TLS.
            (false, TlsMode::Tls) => TlsMode::StartTlsRequired,
            (false, mode) => mode,
        };
        Ok((socket, mode))
    }

    /// Tries addresses as their DNS answers arrive, so that an unanswered query for one IP version
    /// delays nothing.
    async fn connect(&self, target: &ServerTarget) -> Result<TcpStream, S2sFailure> {
        let is_configured = self.settings.addresses.contains_key(self.remote);
        let mut lookups = self.resolver.addresses(&target.host, self.settings);
        let (mut is_resolving, mut dns_deadline) = (true, Instant::now() + DNS_TIMEOUT);
        let mut attempts = StaggeredAttempts::new(self.settings.connection_timeout);
        let mut started = 0;
        // Reported in this order of preference.
        let (mut refused, mut timed_out, mut forbidden, mut unresolved) = (None, None, None, None);
        loop {
            tokio::select! {
                found = timeout_at(dns_deadline, lookups.next()), if is_resolving => match found {
                    Ok(Some(Ok(addresses))) => for ip in addresses {
                        if !is_configured && !self.settings.address_scope.admits(ip) {
                            let detail = "DNS gives a loopback, link-local or multicast address, which only \
                                          s2s.outgoing.address may name";
                            forbidden = Some(S2sFailure::new(S2sFailureKind::Forbidden, detail));
                        } else if started < MAX_ADDRESSES {
                            attempts.extend([SocketAddr::new(ip, target.port)]);
                            started += 1;
                        }
                    },
                    Ok(Some(Err(failure))) => unresolved = Some(failure),
                    Ok(None) => is_resolving = false,
                    Err(_) => (is_resolving, unresolved) = (false, Some(dns::timed_out())),
                },
                Some((_, attempt)) = attempts.next() => {
                    let error = match attempt {
                        Ok(socket) => return Ok(socket),
                        Err(error) => error,
                    };
                    // Other errors suggest that this node lacks the IP version, and needs the other
                    // answer.
                    if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::TimedOut) {
                        dns_deadline = dns_deadline.min(Instant::now() + LATE_ADDRESS_TIMEOUT);
                    }
                    if error.kind() == ErrorKind::TimedOut {
                        timed_out = Some(S2sFailure::new(S2sFailureKind::Timeout, "the connection attempt timed out"));
                    } else {
                        refused = Some(S2sFailure::new(S2sFailureKind::Unreachable, format!("no connection: {error}")));
                    }
                }
                else => break,
            }
        }
        let failure = refused.or(timed_out).or(forbidden).or(unresolved);
        Err(failure.unwrap_or_else(|| dns::no_address(&target.host)))
    }

    /// The options for negotiating a stream on a new connection.
    pub(super) fn dial_options(
        &self,
        mode: TlsMode,
        wanted: &CertificatePolicy,
    ) -> Result<Dial, S2sFailure> {
        let mode = match (mode, wanted) {
            // Without TLS there is no certificate that could prove anything.
            (
                TlsMode::StartTls,
                CertificatePolicy::Proof(_) | CertificatePolicy::ProofOrSelfSigned(_),
            ) => TlsMode::StartTlsRequired,
            _ => mode,
        };
        let settings = self.settings;
        let identity = settings.certificates.for_domain(self.own.as_str());
        let mut tls = settings.tls.clone();
        tls.wanted = wanted.clone();
        let client = tls.client(self.remote.as_str(), identity);
        let mut client =
            client.map_err(|error| S2sFailure::new(S2sFailureKind::Tls, error.to_string()))?;
        if mode == TlsMode::Tls {
            client.alpn_protocols = vec![b"xmpp-server".to_vec()];
        }
        let invalid_name = || {
            S2sFailure::new(
                S2sFailureKind::Unknown,
                "the domain is not a valid TLS server name",
            )
        };
        Ok(Dial {
            own: self.own.clone(),
            remote: self.remote.clone(),
            mode,
            tls: Arc::new(client),
            name: server_name(self.remote.as_str()).ok_or_else(invalid_name)?,
            has_certificate: identity.is_some(),
            state_timeout: settings.state_timeout,
            write_timeout: WRITE_TIMEOUT,
            // An overall deadline, so that a server cannot prolong the negotiation with whitespace.
            deadline: self
                .deadline
                .min(Instant::now() + settings.state_timeout * NEGOTIATION_TIMEOUT_FACTOR),
        })
    }
}
