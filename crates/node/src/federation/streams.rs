//! The federation handle: finds or starts the stream for a domain pair, and tracks inbound
//! sessions.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dashmap::mapref::entry::Entry;
use parking_lot::Mutex;
use switchyard_listener::{
    Claim, CloseReason, ConnectionLimiter, Domain, InboundSession, Meter, Outbox, OutboxAccount,
    Verdict,
};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout, timeout_at};

use super::context::{CONNECT_TIMEOUT, DialbackKeys, FederationContext};
use super::diagnosis::{DiagnosisStep, S2sDiagnosis};
use super::dialer::ServerDialer;
use super::driver::{BounceSink, OutgoingStreamDriver};
use super::failure::{S2sFailure, S2sFailureKind, busy, connect_timed_out};
use super::outgoing::{DomainPair, PairState};
use super::settings::FederationSettings;
use crate::telemetry::meters::{ConnectionKind, Endpoints, Meters, StreamPhase, StreamStatus};

/// Maximum concurrent dialback verifications.
const MAX_VERIFICATIONS: usize = 256;
/// How often shutdown closes the streams that have been opened meanwhile.
const CLOSE_INTERVAL: Duration = Duration::from_millis(100);
/// How long shutdown waits to bounce the stanzas that aborted streams left unwritten or
/// unacknowledged.
const BOUNCE_TIMEOUT: Duration = Duration::from_secs(8);
/// The number of domain pairs from which expired failures are pruned.
const PRUNE_THRESHOLD: usize = 4096;

/// The streams between this node and remote servers. Outgoing streams carry the stanzas of this
/// node's components.
pub(crate) struct Federation {
    context: Arc<FederationContext>,
    /// Limits dialback verifications by the source address of the claim.
    verifying: Arc<ConnectionLimiter>,
    /// Authenticated inbound sessions.
    inbound: Mutex<Vec<Weak<InboundSession>>>,
}

impl Federation {
    /// `connections` limits the outgoing connections.
    pub(crate) fn new(
        settings: Option<FederationSettings>,
        keys: DialbackKeys,
        connections: usize,
        meters: Arc<Meters>,
        outboxes: Arc<OutboxAccount>,
    ) -> Arc<Self> {
        let federation = Self {
            context: Arc::new(FederationContext::new(keys, connections, meters, outboxes)),
            verifying: ConnectionLimiter::new(
                "servers whose dialback keys are verified",
                MAX_VERIFICATIONS,
            ),
            inbound: Mutex::default(),
        };
        federation.set_settings(settings);
        Arc::new(federation)
    }

    /// Applies new settings. Inbound sessions from domains that are no longer allowed end. Other
    /// streams continue, and stanzas already queued for those domains are still sent.
    pub(crate) fn set_settings(&self, settings: Option<FederationSettings>) {
        let shared = settings
            .as_ref()
            .and_then(|settings| settings.shared.as_ref());
        self.context.keys.set_shared(shared);
        self.context.settings.store(settings.map(Arc::new));
        self.context.resolver.reset();
        for session in self.inbound() {
            session.check(|remote| self.admits(remote));
        }
    }

    fn inbound(&self) -> Vec<Arc<InboundSession>> {
        self.inbound
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Whether federation is enabled.
    pub(crate) fn is_enabled(&self) -> bool {
        self.context.settings.load().is_some()
    }

    /// Whether the configuration lets any local domain federate with `remote`.
    pub(crate) fn admits(&self, remote: &Domain) -> bool {
        let settings = self.context.settings.load();
        settings
            .as_ref()
            .is_some_and(|settings| settings.policy.admits(remote))
    }

    /// Whether the configuration lets `local` federate with `remote`.
    pub(crate) fn admits_pair(&self, local: &Domain, remote: &Domain) -> bool {
        let settings = self.context.settings.load();
        settings
            .as_ref()
            .is_some_and(|settings| settings.policy.admits_pair(local, remote))
    }

    /// Whether some local hosts have their own policy.
    pub(crate) fn has_policy_per_host(&self) -> bool {
        let settings = self.context.settings.load();
        settings
            .as_ref()
            .is_some_and(|settings| settings.policy.is_per_host())
    }

    /// Whether a node of this cluster generated the key of `claim`.
    pub(crate) fn has_made(&self, claim: &Claim) -> bool {
        self.context.keys.is_own_key(claim)
    }

    /// Registers an inbound session once its server has authenticated.
    pub(crate) fn add_inbound(&self, session: &Arc<InboundSession>) {
        if let Some(name) = session.name() {
            self.context
                .meters
                .add(ConnectionKind::S2sIn, name.as_str(), None, session.outbox());
        }
        let mut inbound = self.inbound.lock();
        if inbound.len() == inbound.capacity() {
            inbound.retain(|session| session.strong_count() > 0);
        }
        inbound.push(Arc::downgrade(session));
    }

    /// The local domain that the inbound stream with this `meter` was opened for.
    pub(crate) fn inbound_local_domain(&self, meter: &Arc<Meter>) -> Option<Domain> {
        let mut inbound = self.inbound().into_iter();
        inbound
            .find(|it| Arc::ptr_eq(it.outbox().meter(), meter))?
            .local_domain()
            .cloned()
    }

    /// The status of all inbound and outgoing streams, including those that are connecting or have
    /// failed.
    pub(crate) fn status(&self) -> Vec<StreamStatus> {
        let to = self
            .context
            .streams
            .iter()
            .map(|it| outgoing_status(it.key(), it.value()));
        let mut found: Vec<_> = to.collect();
        let from = self.inbound();
        found.extend(from.iter().flat_map(|session| incoming_status(session)));
        found
    }

    /// Connects to the server of `remote` as for a stanza from `own`, and sends each step to
    /// `steps`.
    ///
    /// The last step is a failure or the authentication of `own`. With `checks_return_path`, a DNS
    /// check of `own` follows it.
    pub(crate) async fn diagnose(
        &self,
        own: Domain,
        remote: Domain,
        checks_return_path: bool,
        steps: Sender<DiagnosisStep>,
    ) {
        let context = Arc::clone(&self.context);
        let diagnosis = S2sDiagnosis {
            context,
            own,
            remote,
            checks_return_path,
            steps,
        };
        diagnosis.run_with_timeout().await;
    }

    /// Asks the server of `claim.from` to verify a dialback key that was presented from `peer`.
    pub(crate) async fn verify(&self, claim: &Claim, peer: IpAddr) -> Result<Verdict, S2sFailure> {
        let settings = self.context.settings()?;
        let permit = self.verifying.admit(peer).await;
        let dialer = ServerDialer {
            resolver: &self.context.resolver,
            settings: &settings,
            own: &claim.to,
            remote: &claim.from,
            deadline: Instant::now() + CONNECT_TIMEOUT / 2,
        };
        tokio::select! {
            verdict = timeout(CONNECT_TIMEOUT / 2, dialer.verify(claim)) => verdict.unwrap_or_else(|_| Err(connect_timed_out())),
            () = permit.evicted() => Err(busy()),
        }
    }

    /// The outbox for stanzas from `own` to `remote`. Starts a stream if there is none. Stanzas
    /// that cannot be written go to `bounces`.
    ///
    /// # Errors
    ///
    /// If the last attempt failed and its retry delay has not passed.
    pub(crate) fn outbox(
        self: &Arc<Self>,
        own: &Domain,
        remote: &Domain,
        bounces: &Arc<impl BounceSink>,
    ) -> Result<Arc<Outbox>, S2sFailureKind> {
        let pair = DomainPair {
            own: own.clone(),
            remote: remote.clone(),
        };
        if let Some(state) = self.context.streams.get(&pair)
            && let PairState::Open(stream) = state.value()
        {
            return Ok(Arc::clone(&stream.outbox));
        }
        self.prune_expired_failures();
        let (stream, retry_delay) = match self.context.streams.entry(pair.clone()) {
            Entry::Occupied(mut entry) => match entry.get() {
                PairState::Open(stream) => return Ok(Arc::clone(&stream.outbox)),
                PairState::Failed { until, why, .. } if *until > Instant::now() => {
                    return Err(why.kind);
                }
                PairState::Failed {
                    retry_delay, why, ..
                } => {
                    let retry_delay = *retry_delay;
                    let stream = self.context.new_stream(Some(Arc::clone(why)));
                    entry.insert(PairState::Open(Arc::clone(&stream)));
                    (stream, retry_delay)
                }
            },
            Entry::Vacant(entry) => {
                let stream = self.context.new_stream(None);
                entry.insert(PairState::Open(Arc::clone(&stream)));
                (stream, Duration::ZERO)
            }
        };
        let driver = OutgoingStreamDriver {
            context: Arc::clone(&self.context),
            pair,
            bounces: Arc::clone(bounces),
            retry_delay,
            flapping_since: None,
        };
        let outbox = Arc::clone(&stream.outbox);
        self.context.tasks.spawn(driver.run(stream));
        Ok(outbox)
    }

    fn prune_expired_failures(&self) {
        if self.context.streams.len() >= PRUNE_THRESHOLD
            && self
                .context
                .streams
                .len()
                .is_multiple_of(PRUNE_THRESHOLD / 4)
        {
            let now = Instant::now();
            self.context.streams.retain(|_, state| match state {
                PairState::Open(_) => true,
                PairState::Failed { until, .. } => *until > now,
            });
        }
    }

    /// Flushes and closes the current streams while the node stops, and bounces what is left at
    /// `deadline`. Later stanzas open new streams.
    pub(crate) async fn drain(&self, deadline: Instant) {
        let current = self.context.next_generation();
        self.close_all();
        current.end(deadline, BOUNCE_TIMEOUT).await;
    }

    /// Flushes and closes all streams, and bounces what is left at `deadline`.
    pub(crate) async fn shutdown(&self, deadline: Instant) {
        self.context.tasks.close();
        let written = async {
            // A closed stream may pass its unwritten stanzas to a successor, which must be closed
            // too.
            while timeout(CLOSE_INTERVAL, self.context.tasks.wait())
                .await
                .is_err()
            {
                self.close_all();
            }
        };
        self.close_all();
        let _timed_out = timeout_at(deadline, written).await;
        self.context.stop.cancel();
        let _timed_out = timeout(BOUNCE_TIMEOUT, self.context.tasks.wait()).await;
    }

    fn close_all(&self) {
        for stream in self.context.streams.iter() {
            if let PairState::Open(stream) = stream.value() {
                stream.outbox.close(CloseReason::SystemShutdown);
            }
        }
    }
}

fn outgoing_status(pair: &DomainPair, state: &PairState) -> StreamStatus {
    let now = Instant::now();
    let endpoints = Endpoints::Outgoing {
        own: pair.own.clone(),
        remote: pair.remote.clone(),
    };
    match state {
        PairState::Failed {
            until,
            retry_delay,
            why,
        } => {
            let duration = (now + *retry_delay).saturating_duration_since(*until);
            StreamStatus {
                failure: Some(why.to_string()),
                retry_in: Some(until.saturating_duration_since(now)),
                ..StreamStatus::new(endpoints, StreamPhase::Failed, duration, None)
            }
        }
        PairState::Open(stream) => {
            let opened = stream.open_since();
            let phase = opened.map_or(StreamPhase::Connecting, |_| StreamPhase::Open);
            let duration = now - opened.map_or(stream.since, |(since, _)| since);
            StreamStatus {
                proof: opened.map(|(_, proof)| proof),
                failure: stream.last_failure.as_ref().map(|why| why.to_string()),
                ..StreamStatus::new(endpoints, phase, duration, Some(&stream.outbox))
            }
        }
    }
}

/// One status for each domain that is authenticated on the connection.
fn incoming_status(session: &InboundSession) -> impl Iterator<Item = StreamStatus> {
    let duration = session.since().elapsed();
    session.proven().into_iter().map(move |(remote, proof)| {
        let address = session.peer().to_string();
        let endpoints = Endpoints::Incoming { remote, address };
        StreamStatus {
            proof: Some(proof),
            ..StreamStatus::new(endpoints, StreamPhase::Open, duration, None)
        }
    })
}
