//! `switchyard s2s test`: connects to a remote server and reports each step, with advice on
//! failure.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use switchyard_listener::tls::CertificatePolicy;
use switchyard_listener::{CloseReason, Domain, Established, StreamTimings};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout};

use super::context::{CONNECT_TIMEOUT, FederationContext};
use super::dialer::{ServerDialer, WRITE_TIMEOUT};
use super::dns::{self, ServerTarget};
use super::failure::{S2sFailure, S2sFailureKind, connect_timed_out};
use super::settings::FederationSettings;

/// Connects to the server of `remote` as for a stanza, and reports each step to `steps`.
pub(super) struct S2sDiagnosis {
    pub(super) context: Arc<FederationContext>,
    pub(super) own: Domain,
    pub(super) remote: Domain,
    /// Whether to also check that DNS leads to `own`.
    pub(super) checks_return_path: bool,
    pub(super) steps: Sender<DiagnosisStep>,
}

/// The result of one step of a diagnosis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiagnosisStep {
    pub(crate) name: &'static str,
    /// What was found, or why the step failed.
    pub(crate) outcome: Result<String, S2sFailure>,
}

/// The name of the step that checks the return path.
const RETURN_STEP: &str = "return";
/// Lets a step that runs into the deadline report its own failure.
const REPORT_GRACE: Duration = Duration::from_secs(1);
const INSTALL_ROOTS: &str = "fix this node: install CA certificates (Debian: apt-get install ca-certificates), or name a CA \
                             bundle in s2s.outgoing.tls.cacertfile or SSL_CERT_FILE";

impl DiagnosisStep {
    /// Advice on who has to fix what, if this step from `own` to `remote` failed.
    pub(crate) fn remedy(&self, own: &Domain, remote: &Domain) -> Option<String> {
        let failure = self.outcome.as_ref().err()?;
        if let Some(remedy) = failure.remedy {
            return Some(remedy.to_owned());
        }
        Some(match failure.kind {
            _ if self.name == RETURN_STEP => format!(
                "fix your DNS: {remote} cannot send or reply to {own} until an SRV record _xmpp-server._tcp.{own} \
                 points to a [[listen.s2s]] port of this cluster"
            ),
            S2sFailureKind::Forbidden if self.name == "policy" => {
                "fix your configuration: the [s2s] section decides which remote domains are allowed"
                    .to_owned()
            }
            S2sFailureKind::Forbidden => format!(
                "if the server of {remote} is at that address, add it to s2s.outgoing.address; otherwise the DNS records \
                 of {remote} are wrong"
            ),
            S2sFailureKind::Unknown => format!(
                "check the spelling; if it is right, the operator of {remote} has to publish an SRV record \
                 _xmpp-server._tcp.{remote}, or you can add the server to s2s.outgoing.address"
            ),
            S2sFailureKind::Dns => format!(
                "check that the resolver in /etc/resolv.conf of this node resolves other names; if it does, the DNS \
                 servers of {remote} are failing"
            ),
            S2sFailureKind::Unreachable => format!(
                "check that your firewall allows the connection; if it does, the operator of {remote} has to start the \
                 server or open its port"
            ),
            S2sFailureKind::Tls => format!(
                "the operator of {remote} has to fix the certificate or the TLS settings; if a private CA issued the \
                 certificate, add that CA to s2s.outgoing.tls.cacertfile"
            ),
            S2sFailureKind::Refused => format!(
                "{remote} needs proof of {own}: a certificate for {own} in s2s.certfiles from a CA that it trusts, or DNS \
                 records for {own} that point to a [[listen.s2s]] port of this cluster; if both are right, its operator \
                 blocks {own}"
            ),
            S2sFailureKind::Timeout if self.name == "authentication" => format!(
                "for dialback, {remote} connects to the addresses in the DNS records of {own}: remove those that are \
                 unreachable; if all are reachable, the operator of {remote} has to check the server"
            ),
            S2sFailureKind::Timeout | S2sFailureKind::Unconfirmed | S2sFailureKind::TooLong => {
                format!(
                    "try again; if it keeps failing, the operator of {remote} has to check the server"
                )
            }
            S2sFailureKind::Busy => {
                "try again in a minute: this node is connecting to too many servers at once"
                    .to_owned()
            }
        })
    }
}

impl S2sDiagnosis {
    /// Runs until done, until the receiver of the steps is dropped, or for as long as a stanza
    /// would wait.
    pub(super) async fn run_with_timeout(self) {
        let tested = tokio::select! {
            tested = timeout(CONNECT_TIMEOUT + REPORT_GRACE, self.run()) => tested,
            () = self.steps.closed() => return,
        };
        if tested.is_err() {
            self.report_failure("connection", connect_timed_out()).await;
        }
    }

    async fn run(&self) {
        let Ok(settings) = self.context.settings() else {
            let why =
                "federation is disabled: the configuration has neither [s2s] nor [[listen.s2s]]";
            return self
                .report_failure("policy", S2sFailure::new(S2sFailureKind::Forbidden, why))
                .await;
        };
        if !settings.policy.admits_pair(&self.own, &self.remote) {
            let why = "s2s.host_policy, s2s.default_policy or host_config.s2s denies it";
            return self
                .report_failure("policy", S2sFailure::new(S2sFailureKind::Forbidden, why))
                .await;
        }
        let dialer = ServerDialer {
            resolver: &self.context.resolver,
            settings: &settings,
            own: &self.own,
            remote: &self.remote,
            deadline: Instant::now() + CONNECT_TIMEOUT,
        };
        let found = match dialer.targets().await {
            Ok(found) => found,
            Err(failure) => return self.report_failure("DNS", failure).await,
        };
        if !found.targets.is_empty() {
            self.report_success("DNS", describe_targets(&found.targets))
                .await;
        }
        let mut last = ("DNS", dns::not_offered());
        let mut targets = dialer.candidates(&found);
        while let Some(target) = targets.next().await {
            match self.try_target(&dialer, &target).await {
                Ok(()) => return self.check_return_path(&dialer).await,
                Err(failed) => last = failed,
            }
        }
        self.report_failure(last.0, last.1).await;
    }

    /// Checks that DNS leads to `own`. Skipped if `remote` has a configured address, since its
    /// server may have one for us too.
    async fn check_return_path(&self, dialer: &ServerDialer<'_>) {
        if !self.checks_return_path || dialer.settings.addresses.contains_key(&self.remote) {
            return;
        }
        let own = ServerDialer {
            remote: &self.own,
            ..*dialer
        };
        match own.targets().await {
            Ok(found) if found.targets.is_empty() => {
                self.report_failure(RETURN_STEP, dns::not_offered()).await
            }
            Ok(found) => {
                self.report_success(
                    RETURN_STEP,
                    format!("DNS points to {}", describe_targets(&found.targets)),
                )
                .await
            }
            Err(failure) => self.report_failure(RETURN_STEP, failure).await,
        }
    }

    async fn try_target(
        &self,
        dialer: &ServerDialer<'_>,
        target: &ServerTarget,
    ) -> Result<(), (&'static str, S2sFailure)> {
        let at = |failure: S2sFailure| {
            let detail = format!("{}, port {}: {failure}", target.host, target.port);
            S2sFailure::new(failure.kind, detail)
        };
        let connected = dialer.connect_target(target).await;
        let (socket, mode) = connected.map_err(|failure| {
            let step = match failure.kind {
                S2sFailureKind::Unknown | S2sFailureKind::Dns => "DNS",
                _ => "connection",
            };
            (step, at(failure))
        })?;
        let peer = socket.peer_addr().map(|peer| peer.to_string());
        let peer = peer.unwrap_or_else(|_| target.host.clone());
        self.report_success("connection", format!("connected to {peer}"))
            .await;
        let options = dialer.dial_options(mode, &dialer.settings.tls.wanted);
        let options = options.map_err(|failure| ("TLS", at(failure)))?;
        let opened = options
            .open_on(socket, self.context.keys.secret(), dialer.deadline)
            .await;
        let established = opened.map_err(|error| {
            let mut failure = at(S2sFailure::from(error));
            if let CertificatePolicy::Proof(proof) | CertificatePolicy::ProofOrSelfSigned(proof) =
                &dialer.settings.tls.wanted
                && proof.is_empty()
                && failure.kind == S2sFailureKind::Tls
            {
                failure.remedy = Some(INSTALL_ROOTS);
            }
            let step = match failure.kind {
                S2sFailureKind::Tls => "TLS",
                _ => "authentication",
            };
            (step, failure)
        })?;
        self.report_success("TLS", self.describe_tls(dialer.settings, &established))
            .await;
        let proof = established.proof();
        let own = &self.own;
        self.report_success(
            "authentication",
            format!("authenticated as {own} by {proof}"),
        )
        .await;
        self.close(established).await;
        Ok(())
    }

    fn describe_tls(&self, settings: &FederationSettings, established: &Established) -> String {
        let Some(version) = established.tls_version() else {
            return "none: the stream is not encrypted".to_owned();
        };
        let remote = &self.remote;
        let certificate = match &settings.tls.wanted {
            CertificatePolicy::Proof(_) => format!("the certificate is valid for {remote}"),
            CertificatePolicy::ProofOrSelfSigned(proof) => {
                match proof.check(&established.certificates(), remote.as_str()) {
                    Ok(()) => format!("the certificate is valid for {remote}"),
                    Err(_) => "the certificate is self-signed, which verify_mode allows".to_owned(),
                }
            }
            CertificatePolicy::Any => {
                "the certificate is not verified: see s2s.outgoing.tls.verify_mode".to_owned()
            }
        };
        format!("version {version}, {certificate}")
    }

    /// Closes the stream gracefully.
    async fn close(&self, established: Established) {
        let outbox = self.context.new_outbox();
        outbox.close(CloseReason::Ended);
        let metrics = Arc::clone(&self.context.metrics);
        let timings = StreamTimings {
            keepalive: CONNECT_TIMEOUT,
            write_timeout: WRITE_TIMEOUT,
            idle: CONNECT_TIMEOUT,
        };
        let running = established.run(
            outbox,
            metrics,
            timings,
            drop,
            self.context.stop.child_token(),
        );
        let _end = running.await;
    }

    async fn report_success(&self, name: &'static str, found: String) {
        let outcome = Ok(found);
        let _receiver_gone = self.steps.send(DiagnosisStep { name, outcome }).await;
    }

    async fn report_failure(&self, name: &'static str, failure: S2sFailure) {
        let outcome = Err(failure);
        let _receiver_gone = self.steps.send(DiagnosisStep { name, outcome }).await;
    }
}

fn describe_targets(targets: &[ServerTarget]) -> String {
    let described = targets.iter().map(|target| {
        let how = match target.is_direct {
            true => " (direct TLS)",
            false => "",
        };
        format!("{}, port {}{how}", target.host, target.port)
    });
    described.collect::<Vec<_>>().join("; ")
}
