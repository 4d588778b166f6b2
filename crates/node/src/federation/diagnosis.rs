use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use switchyard_listener::tls::Wanted;
use switchyard_listener::{CloseReason, Domain, Established, Pace};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout};

use super::context::{Common, PATIENCE};
use super::dialer::{Dialler, Reached, WRITE_TIMEOUT};
use super::dns::{self, Target};
use super::failure::{Failure, FailureKind, too_slow};
use super::settings::Settings;

/// Reaches the server of a domain as for a stanza, and tells each step, for operators.
pub(super) struct Checkup {
    pub(super) common: Arc<Common>,
    pub(super) own: Domain,
    pub(super) remote: Domain,
    /// Whether `own` is to be found from there as well.
    pub(super) looks_back: bool,
    pub(super) steps: Sender<Step>,
}

/// A step on the way to a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) name: &'static str,
    /// What was found, or why it goes no further.
    pub(crate) outcome: Result<String, Failure>,
}

/// The step that looks from there to here.
const BACK: &str = "return";
/// Lets a step that runs into the deadline report its own failure.
const REPORTING: Duration = Duration::from_secs(1);
const INSTALL_ROOTS: &str = "fix this node: install CA certificates (Debian: apt-get install ca-certificates), or name a CA \
                             bundle in s2s.outgoing.tls.cacertfile or SSL_CERT_FILE";

impl Step {
    /// Who has to mend what, if it has failed on the way from `own` to `remote`.
    pub(crate) fn remedy(&self, own: &Domain, remote: &Domain) -> Option<String> {
        let failure = self.outcome.as_ref().err()?;
        if let Some(remedy) = failure.remedy {
            return Some(remedy.to_owned());
        }
        Some(match failure.kind {
            _ if self.name == BACK => format!(
                "fix your DNS: {remote} cannot send or reply to {own} until an SRV record _xmpp-server._tcp.{own} \
                 points to a [[listen.s2s]] port of this cluster"
            ),
            FailureKind::Forbidden if self.name == "policy" => {
                "fix your configuration: the [s2s] section decides which remote domains are allowed"
                    .to_owned()
            }
            FailureKind::Forbidden => format!(
                "if the server of {remote} is at that address, add it to s2s.outgoing.address; otherwise the DNS records \
                 of {remote} are wrong"
            ),
            FailureKind::Unknown => format!(
                "check the spelling; if it is right, the operator of {remote} has to publish an SRV record \
                 _xmpp-server._tcp.{remote}, or you can add the server to s2s.outgoing.address"
            ),
            FailureKind::Dns => format!(
                "check that the resolver in /etc/resolv.conf of this node resolves other names; if it does, the DNS \
                 servers of {remote} are failing"
            ),
            FailureKind::Unreachable => format!(
                "check that your firewall allows the connection; if it does, the operator of {remote} has to start the \
                 server or open its port"
            ),
            FailureKind::Tls => format!(
                "the operator of {remote} has to fix the certificate or the TLS settings; if a private CA issued the \
                 certificate, add that CA to s2s.outgoing.tls.cacertfile"
            ),
            FailureKind::Refused => format!(
                "{remote} needs proof of {own}: a certificate for {own} in s2s.certfiles from a CA that it trusts, or DNS \
                 records for {own} that point to a [[listen.s2s]] port of this cluster; if both are right, its operator \
                 blocks {own}"
            ),
            FailureKind::Timeout if self.name == "authentication" => format!(
                "for dialback, {remote} connects to the addresses in the DNS records of {own}: remove those that are \
                 unreachable; if all are reachable, the operator of {remote} has to check the server"
            ),
            FailureKind::Timeout | FailureKind::Unconfirmed | FailureKind::TooLong => {
                format!(
                    "try again; if it keeps failing, the operator of {remote} has to check the server"
                )
            }
            FailureKind::Busy => {
                "try again in a minute: this node is connecting to too many servers at once"
                    .to_owned()
            }
        })
    }
}

impl Checkup {
    /// Until somebody is no longer interested, or it takes longer than a stanza would wait.
    pub(super) async fn run_in_time(self) {
        let tested = tokio::select! {
            tested = timeout(PATIENCE + REPORTING, self.run()) => tested,
            () = self.steps.closed() => return,
        };
        if tested.is_err() {
            self.fail("connection", too_slow()).await;
        }
    }

    async fn run(&self) {
        let Ok(settings) = self.common.settings() else {
            let why =
                "federation is disabled: the configuration has neither [s2s] nor [[listen.s2s]]";
            return self
                .fail("policy", Failure::new(FailureKind::Forbidden, why))
                .await;
        };
        if !settings.policy.admits_pair(&self.own, &self.remote) {
            let why = "s2s.host_policy, s2s.default_policy or host_config.s2s denies it";
            return self
                .fail("policy", Failure::new(FailureKind::Forbidden, why))
                .await;
        }
        let dialler = Dialler {
            names: &self.common.names,
            settings: &settings,
            own: &self.own,
            remote: &self.remote,
            deadline: Instant::now() + PATIENCE,
        };
        let found = match dialler.targets().await {
            Ok(found) => found,
            Err(failure) => return self.fail("DNS", failure).await,
        };
        if !found.targets.is_empty() {
            self.tell("DNS", described(&found.targets)).await;
        }
        let mut last = ("DNS", dns::not_offered());
        let mut targets = dialler.candidates(&found);
        while let Some(target) = targets.next().await {
            match self.try_target(&dialler, &target).await {
                Ok(()) => return self.look_back(&dialler).await,
                Err(failed) => last = failed,
            }
        }
        self.fail(last.0, last.1).await;
    }

    /// Whether the other side finds us, too. Where it was found without DNS, it may have been told where we are.
    async fn look_back(&self, dialler: &Dialler<'_>) {
        if !self.looks_back || dialler.settings.addresses.contains_key(&self.remote) {
            return;
        }
        let own = Dialler {
            remote: &self.own,
            ..*dialler
        };
        match own.targets().await {
            Ok(found) if found.targets.is_empty() => self.fail(BACK, dns::not_offered()).await,
            Ok(found) => {
                self.tell(BACK, format!("DNS points to {}", described(&found.targets)))
                    .await
            }
            Err(failure) => self.fail(BACK, failure).await,
        }
    }

    async fn try_target(
        &self,
        dialler: &Dialler<'_>,
        target: &Target,
    ) -> Result<(), (&'static str, Failure)> {
        let at = |failure: Failure| {
            let detail = format!("{}, port {}: {failure}", target.host, target.port);
            Failure::new(failure.kind, detail)
        };
        let reached = dialler.reach(target).await;
        let Reached { socket, mode } = reached.map_err(|failure| {
            let step = match failure.kind {
                FailureKind::Unknown | FailureKind::Dns => "DNS",
                _ => "connection",
            };
            (step, at(failure))
        })?;
        let peer = socket.peer_addr().map(|peer| peer.to_string());
        let peer = peer.unwrap_or_else(|_| target.host.clone());
        self.tell("connection", format!("connected to {peer}"))
            .await;
        let spoken = dialler.spoken(mode, &dialler.settings.tls.wanted);
        let spoken = spoken.map_err(|failure| ("TLS", at(failure)))?;
        let dialled = spoken
            .open(socket, self.common.keys.secret(), dialler.deadline)
            .await;
        let established = dialled.map_err(|error| {
            let mut failure = at(Failure::from(error));
            if let Wanted::Proof(proof) | Wanted::ProofOrSelfSigned(proof) =
                &dialler.settings.tls.wanted
                && proof.is_empty()
                && failure.kind == FailureKind::Tls
            {
                failure.remedy = Some(INSTALL_ROOTS);
            }
            let step = match failure.kind {
                FailureKind::Tls => "TLS",
                _ => "authentication",
            };
            (step, failure)
        })?;
        self.tell("TLS", self.secured(dialler.settings, &established))
            .await;
        let proof = established.proof();
        let own = &self.own;
        self.tell(
            "authentication",
            format!("authenticated as {own} by {proof}"),
        )
        .await;
        self.end(established).await;
        Ok(())
    }

    fn secured(&self, settings: &Settings, established: &Established) -> String {
        let Some(version) = established.tls_version() else {
            return "none: the stream is not encrypted".to_owned();
        };
        let remote = &self.remote;
        let certificate = match &settings.tls.wanted {
            Wanted::Proof(_) => format!("the certificate is valid for {remote}"),
            Wanted::ProofOrSelfSigned(proof) => {
                match proof.check(&established.certificates(), remote.as_str()) {
                    Ok(()) => format!("the certificate is valid for {remote}"),
                    Err(_) => "the certificate is self-signed, which verify_mode allows".to_owned(),
                }
            }
            Wanted::Any => {
                "the certificate is not verified: see s2s.outgoing.tls.verify_mode".to_owned()
            }
        };
        format!("version {version}, {certificate}")
    }

    /// Ends the stream as one on which nothing is left to write.
    async fn end(&self, established: Established) {
        let outbox = self.common.new_outbox();
        outbox.close(CloseReason::Ended);
        let metrics = Arc::clone(&self.common.metrics);
        let pace = Pace {
            keepalive: PATIENCE,
            write_timeout: WRITE_TIMEOUT,
            idle: PATIENCE,
        };
        let running = established.run(outbox, metrics, pace, drop, self.common.stop.child_token());
        let _end = running.await;
    }

    async fn tell(&self, name: &'static str, found: String) {
        let outcome = Ok(found);
        // Whoever asked may have gone.
        let _heard = self.steps.send(Step { name, outcome }).await;
    }

    async fn fail(&self, name: &'static str, failure: Failure) {
        let outcome = Err(failure);
        let _heard = self.steps.send(Step { name, outcome }).await;
    }
}

fn described(targets: &[Target]) -> String {
    let described = targets.iter().map(|target| {
        let how = match target.is_direct {
            true => " (direct TLS)",
            false => "",
        };
        format!("{}, port {}{how}", target.host, target.port)
    });
    described.collect::<Vec<_>>().join("; ")
}
