use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, FuturesUnordered};
use futures::{StreamExt, stream};
use switchyard_listener::tls::{TlsMode, Wanted, server_name};
use switchyard_listener::{Claim, Dial, DialbackSecret, Domain, Established, Verdict, ask};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::dns::{self, Found, Names, RESOLUTION, Target};
use super::failure::{Failure, FailureKind};
use super::settings::Settings;

/// How much later the next address of a server is tried while the one before has not answered (RFC 8305 §5).
const NEXT: Duration = Duration::from_millis(250);
/// How long the lookup of the other IP version may still take after a server has refused or ignored a connection.
const LATE_ADDRESSES: Duration = Duration::from_secs(2);
/// Of one server so many addresses are tried at most, and so many servers of one domain: whoever has a domain says how many
/// there are, and each takes a socket.
const ADDRESSES: usize = 4;
const SERVERS: usize = 8;
/// A negotiation may take as long as so many slow answers, not counting the wait for the dialback verdict.
const ANSWERS: u32 = 2;
/// A server that takes nothing for so long is given up.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Finds the server of a domain and speaks to it.
pub(super) struct Dialler<'a> {
    pub(super) names: &'a Names,
    pub(super) settings: &'a Settings,
    pub(super) own: &'a Domain,
    pub(super) remote: &'a Domain,
    /// When all of it must be over.
    pub(super) deadline: Instant,
}

/// A server that has accepted a connection.
pub(super) struct Reached {
    pub(super) socket: TcpStream,
    pub(super) mode: TlsMode,
}

/// What a server is dialled for.
enum Errand<'a> {
    Write(&'a DialbackSecret),
    Ask(&'a Claim),
}

/// What has come of it.
enum Done {
    Open(Box<Established>),
    Answered(Verdict),
}

impl Dialler<'_> {
    /// Opens a stream on which stanzas may be written.
    pub(super) async fn open(&self, secret: &DialbackSecret) -> Result<Established, Failure> {
        match self.run(&Errand::Write(secret)).await? {
            Done::Open(established) => Ok(*established),
            Done::Answered(_) => Err(Failure::new(
                FailureKind::Refused,
                "the server sent an unexpected reply",
            )),
        }
    }

    /// Asks whether the key of `claim` is right. Whoever answers at the place that DNS names is believed: that is what
    /// dialback means.
    pub(super) async fn ask(&self, claim: &Claim) -> Result<Verdict, Failure> {
        match self.run(&Errand::Ask(claim)).await? {
            Done::Answered(verdict) => Ok(verdict),
            Done::Open(_) => Err(Failure::new(
                FailureKind::Refused,
                "the server sent an unexpected reply",
            )),
        }
    }

    /// Tries one server after the other, until one serves.
    async fn run(&self, errand: &Errand<'_>) -> Result<Done, Failure> {
        let mut last = None;
        let found = self.targets().await?;
        let mut targets = self.candidates(&found);
        while let Some(target) = targets.next().await {
            let failure = match self.try_target(&target, errand).await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            let detail = format!("{}, port {}: {failure}", target.host, target.port);
            last = Some(Failure::new(failure.kind, detail));
        }
        Err(last.unwrap_or_else(dns::not_offered))
    }

    async fn try_target(&self, target: &Target, errand: &Errand<'_>) -> Result<Done, Failure> {
        let Reached { socket, mode } = self.reach(target).await?;
        Ok(match errand {
            Errand::Write(secret) => {
                let spoken = self.spoken(mode, &self.settings.tls.wanted)?;
                Done::Open(Box::new(
                    spoken
                        .open(socket, DialbackSecret::clone(secret), self.deadline)
                        .await?,
                ))
            }
            Errand::Ask(claim) => {
                let spoken = self.spoken(mode, &Wanted::Any)?;
                Done::Answered(ask(socket, &spoken, Claim::clone(claim)).await?)
            }
        })
    }

    /// Where the server may be, in the order in which to try.
    pub(super) async fn targets(&self) -> Result<Found, Failure> {
        if let Some(address) = self.settings.addresses.get(self.remote) {
            return Ok(Found::only(Target {
                host: address.ip.to_string(),
                port: address.port,
                is_direct: address.is_direct || self.settings.mode == TlsMode::Tls,
            }));
        }
        self.names.targets(self.remote, self.settings).await
    }

    /// The targets in `found`, then those from SRV answers that were too slow for it.
    pub(super) fn candidates<'b>(&'b self, found: &'b Found) -> BoxStream<'b, Target> {
        let late = async move {
            let mut late = Vec::new();
            if found.is_partial
                && let Ok(Ok(all)) = timeout_at(
                    self.deadline,
                    self.names.all_targets(self.remote, self.settings),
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
            .take(SERVERS)
            .boxed()
    }

    /// Connects to the first address that answers.
    pub(super) async fn reach(&self, target: &Target) -> Result<Reached, Failure> {
        let socket = self.connect(target).await?;
        let mode = match (target.is_direct, self.settings.mode) {
            (true, _) => TlsMode::Tls,
            // The port that was found begins without.
            (false, TlsMode::Tls) => TlsMode::StartTlsRequired,
            (false, mode) => mode,
        };
        Ok(Reached { socket, mode })
    }

    /// Tries addresses as their DNS answers arrive, so that an unanswered query for one IP version delays nothing.
    async fn connect(&self, target: &Target) -> Result<TcpStream, Failure> {
        let is_given = self.settings.addresses.contains_key(self.remote);
        let mut lookups = self.names.addresses(&target.host, self.settings);
        let (mut is_resolving, mut dns_deadline) = (true, Instant::now() + RESOLUTION);
        let mut attempts = FuturesUnordered::new();
        let (mut started, mut next_start) = (0, Instant::now());
        // Reported in this order of preference.
        let (mut refused, mut timed_out, mut forbidden, mut unresolved) = (None, None, None, None);
        loop {
            tokio::select! {
                found = timeout_at(dns_deadline, lookups.next()), if is_resolving => match found {
                    Ok(Some(Ok(addresses))) => for ip in addresses {
                        if !is_given && !self.settings.reach.admits(ip) {
                            let detail = "DNS gives a loopback, link-local or multicast address, which only \
                                          s2s.outgoing.address may name";
                            forbidden = Some(Failure::new(FailureKind::Forbidden, detail));
                        } else if started < ADDRESSES {
                            let start = next_start.max(Instant::now());
                            attempts.push(self.attempt(SocketAddr::new(ip, target.port), start));
                            (started, next_start) = (started + 1, start + NEXT);
                        }
                    },
                    Ok(Some(Err(failure))) => unresolved = Some(failure),
                    Ok(None) => is_resolving = false,
                    Err(_) => (is_resolving, unresolved) = (false, Some(dns::timed_out())),
                },
                Some(attempt) = attempts.next() => {
                    let error = match attempt {
                        Ok(socket) => return Ok(socket),
                        Err(error) => error,
                    };
                    // Other errors suggest that this node lacks the IP version, and needs the other answer.
                    if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::TimedOut) {
                        dns_deadline = dns_deadline.min(Instant::now() + LATE_ADDRESSES);
                    }
                    if error.kind() == ErrorKind::TimedOut {
                        timed_out = Some(Failure::new(FailureKind::Timeout, "the connection attempt timed out"));
                    } else {
                        refused = Some(Failure::new(FailureKind::Unreachable, format!("no connection: {error}")));
                    }
                }
                else => break,
            }
        }
        let failure = refused.or(timed_out).or(forbidden).or(unresolved);
        Err(failure.unwrap_or_else(|| dns::no_address(&target.host)))
    }

    async fn attempt(&self, address: SocketAddr, start: Instant) -> std::io::Result<TcpStream> {
        sleep_until(start).await;
        timeout(
            self.settings.connection_timeout,
            TcpStream::connect(address),
        )
        .await?
    }

    /// How a server that has accepted is spoken to.
    pub(super) fn spoken(&self, mode: TlsMode, wanted: &Wanted) -> Result<Dial, Failure> {
        let mode = match (mode, wanted) {
            // Without TLS there is no certificate that could prove anything.
            (TlsMode::StartTls, Wanted::Proof(_) | Wanted::ProofOrSelfSigned(_)) => {
                TlsMode::StartTlsRequired
            }
            _ => mode,
        };
        let settings = self.settings;
        let identity = settings.certificates.for_domain(self.own.as_str());
        let mut tls = settings.tls.clone();
        tls.wanted = wanted.clone();
        let client = tls.client(self.remote.as_str(), identity);
        let mut client =
            client.map_err(|error| Failure::new(FailureKind::Tls, error.to_string()))?;
        if mode == TlsMode::Tls {
            client.alpn_protocols = vec![b"xmpp-server".to_vec()];
        }
        let unnamed = || {
            Failure::new(
                FailureKind::Unknown,
                "the domain is not a valid TLS server name",
            )
        };
        Ok(Dial {
            own: self.own.clone(),
            remote: self.remote.clone(),
            mode,
            tls: Arc::new(client),
            name: server_name(self.remote.as_str()).ok_or_else(unnamed)?,
            has_certificate: identity.is_some(),
            state_timeout: settings.state_timeout,
            write_timeout: WRITE_TIMEOUT,
            // White space now and then is no progress.
            deadline: self
                .deadline
                .min(Instant::now() + settings.state_timeout * ANSWERS),
        })
    }
}
