use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dashmap::mapref::entry::Entry;
use parking_lot::Mutex;
use switchyard_listener::{
    Claim, CloseReason, Crowd, Domain, Meter, Outbox, OutboxAccount, Verdict, Visit,
};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout, timeout_at};

use super::context::{Common, PATIENCE};
use super::diagnosis::{Checkup, Step};
use super::dialer::Dialler;
use super::driver::{Answering, Driver};
use super::failure::{Failure, FailureKind, busy, too_slow};
use super::keys::Keys;
use super::outgoing::{Pair, State};
use super::settings::Settings;
use crate::telemetry::meters::{Endpoints, Kind, Meters, Phase, StreamStatus};

/// Keys that are asked about at the same time.
const ASKED: usize = 256;
/// How often it is seen to, while the node stops, that no stream is left open.
const CLOSE_AGAIN: Duration = Duration::from_millis(100);
/// How long it may take then to answer what was not written, or not acknowledged by a server that hangs.
const ANSWERING: Duration = Duration::from_secs(8);
/// So many failures are remembered before the old ones are looked for.
const REMEMBERED: usize = 4096;

/// The streams between this node and servers of elsewhere. What is written on them comes from components that are
/// connected to this node.
pub(crate) struct Federation {
    common: Arc<Common>,
    /// Those whose keys are being asked about, by where they come from.
    asking: Arc<Crowd>,
    /// Servers that have connected here.
    visits: Mutex<Vec<Weak<Visit>>>,
}

impl Federation {
    /// With at most so many connections to others.
    pub(crate) fn new(
        settings: Option<Settings>,
        keys: Keys,
        connections: usize,
        meters: Arc<Meters>,
        outboxes: Arc<OutboxAccount>,
    ) -> Arc<Self> {
        let federation = Self {
            common: Arc::new(Common::new(keys, connections, meters, outboxes)),
            asking: Crowd::new("servers whose dialback keys are verified", ASKED),
            visits: Mutex::default(),
        };
        federation.set(settings);
        Arc::new(federation)
    }

    /// Has these settings from here on. Streams that there are go on, but for those from domains that are not let in now; to
    /// these goes what waits for them already.
    pub(crate) fn set(&self, settings: Option<Settings>) {
        let shared = settings
            .as_ref()
            .and_then(|settings| settings.shared.as_ref());
        self.common.keys.share(shared);
        self.common.settings.store(settings.map(Arc::new));
        self.common.names.forget();
        for visit in self.visits() {
            visit.check(|remote| self.admits(remote));
        }
    }

    fn visits(&self) -> Vec<Arc<Visit>> {
        self.visits
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Whether there is any federation.
    pub(crate) fn is_on(&self) -> bool {
        self.common.settings.load().is_some()
    }

    /// Whether the configuration lets servers talk with `remote`.
    pub(crate) fn admits(&self, remote: &Domain) -> bool {
        let settings = self.common.settings.load();
        settings
            .as_ref()
            .is_some_and(|settings| settings.policy.admits(remote))
    }

    /// Whether the configuration lets `local` federate with `remote`.
    pub(crate) fn admits_pair(&self, local: &Domain, remote: &Domain) -> bool {
        let settings = self.common.settings.load();
        settings
            .as_ref()
            .is_some_and(|settings| settings.policy.admits_pair(local, remote))
    }

    /// Whether some local hosts have their own policy.
    pub(crate) fn has_policy_per_host(&self) -> bool {
        let settings = self.common.settings.load();
        settings
            .as_ref()
            .is_some_and(|settings| settings.policy.is_per_host())
    }

    /// Whether a node of this cluster has made the key of `claim`.
    pub(crate) fn has_made(&self, claim: &Claim) -> bool {
        self.common.keys.have_made(claim)
    }

    /// A server of elsewhere has connected, and shown whose it is.
    pub(crate) fn welcome(&self, visit: &Arc<Visit>) {
        if let Some(name) = visit.name() {
            self.common
                .meters
                .add(Kind::S2sIn, name.as_str(), None, visit.outbox());
        }
        let mut visits = self.visits.lock();
        if visits.len() == visits.capacity() {
            visits.retain(|visit| visit.strong_count() > 0);
        }
        visits.push(Arc::downgrade(visit));
    }

    /// The local domain that the inbound stream with this `meter` was opened for.
    pub(crate) fn dialled_by(&self, meter: &Arc<Meter>) -> Option<Domain> {
        let mut visits = self.visits().into_iter();
        visits
            .find(|it| Arc::ptr_eq(it.outbox().meter(), meter))?
            .local_domain()
            .cloned()
    }

    /// The streams to and from servers of elsewhere that there are, and those that there should be.
    pub(crate) fn status(&self) -> Vec<StreamStatus> {
        let to = self
            .common
            .streams
            .iter()
            .map(|it| outgoing(it.key(), it.value()));
        let mut found: Vec<_> = to.collect();
        let from = self.visits();
        found.extend(from.iter().flat_map(|visit| incoming(visit)));
        found
    }

    /// Reaches the server of `remote` as for a stanza from `own`, and gives each step to `steps`. The last one has failed,
    /// or is the proof of `own`, behind which `looks_back` asks whether `own` is found from there.
    pub(crate) async fn test(
        &self,
        own: Domain,
        remote: Domain,
        looks_back: bool,
        steps: Sender<Step>,
    ) {
        let common = Arc::clone(&self.common);
        let checkup = Checkup {
            common,
            own,
            remote,
            looks_back,
            steps,
        };
        checkup.run_in_time().await;
    }

    /// Asks the server of `claim.from` whether the key is its own, since a server at `peer` says so.
    pub(crate) async fn verify(&self, claim: &Claim, peer: IpAddr) -> Result<Verdict, Failure> {
        let settings = self.common.settings()?;
        let guest = self.asking.admit(peer).await;
        let dialler = Dialler {
            names: &self.common.names,
            settings: &settings,
            own: &claim.to,
            remote: &claim.from,
            deadline: Instant::now() + PATIENCE / 2,
        };
        tokio::select! {
            asked = timeout(PATIENCE / 2, dialler.ask(claim)) => asked.unwrap_or_else(|_| Err(too_slow())),
            () = guest.sent_away() => Err(busy()),
        }
    }

    /// Where stanzas from `own` to `remote` are put. The server is dialled if it is not, and `answering` gets what
    /// cannot be written.
    ///
    /// # Errors
    ///
    /// When the server was not reached a moment ago.
    pub(crate) fn outbox(
        self: &Arc<Self>,
        own: &Domain,
        remote: &Domain,
        answering: &Arc<impl Answering>,
    ) -> Result<Arc<Outbox>, FailureKind> {
        let pair = Pair {
            own: own.clone(),
            remote: remote.clone(),
        };
        if let Some(state) = self.common.streams.get(&pair)
            && let State::Open(stream) = state.value()
        {
            return Ok(Arc::clone(&stream.outbox));
        }
        self.forget_old_failures();
        let (stream, pause) = match self.common.streams.entry(pair.clone()) {
            Entry::Occupied(mut entry) => match entry.get() {
                State::Open(stream) => return Ok(Arc::clone(&stream.outbox)),
                State::Failed { until, why, .. } if *until > Instant::now() => return Err(why.kind),
                State::Failed { pause, why, .. } => {
                    let pause = *pause;
                    let stream = self.common.new_stream(Some(Arc::clone(why)));
                    entry.insert(State::Open(Arc::clone(&stream)));
                    (stream, pause)
                }
            },
            Entry::Vacant(entry) => {
                let stream = self.common.new_stream(None);
                entry.insert(State::Open(Arc::clone(&stream)));
                (stream, Duration::ZERO)
            }
        };
        let driver = Driver {
            common: Arc::clone(&self.common),
            pair,
            answering: Arc::clone(answering),
            pause,
            restless_since: None,
        };
        let outbox = Arc::clone(&stream.outbox);
        self.common.tasks.spawn(driver.run(stream));
        Ok(outbox)
    }

    fn forget_old_failures(&self) {
        if self.common.streams.len() >= REMEMBERED
            && self.common.streams.len().is_multiple_of(REMEMBERED / 4)
        {
            let now = Instant::now();
            self.common.streams.retain(|_, state| match state {
                State::Open(_) => true,
                State::Failed { until, .. } => *until > now,
            });
        }
    }

    /// The node stops: ends the streams that there are once they have written what there is to write, and at `deadline`
    /// has answered what is left. What is written after that goes on new ones.
    pub(crate) async fn settle(&self, deadline: Instant) {
        let present = self.common.next_generation();
        self.close_all();
        present.end(deadline, ANSWERING).await;
    }

    /// Ends all streams once they have written what there is to write, until `deadline` at most. What is left then is
    /// answered.
    pub(crate) async fn shutdown(&self, deadline: Instant) {
        self.common.tasks.close();
        let written = async {
            // Some have a successor that takes over what they have not written.
            while timeout(CLOSE_AGAIN, self.common.tasks.wait())
                .await
                .is_err()
            {
                self.close_all();
            }
        };
        self.close_all();
        let _in_time = timeout_at(deadline, written).await;
        self.common.stop.cancel();
        let _answered = timeout(ANSWERING, self.common.tasks.wait()).await;
    }

    fn close_all(&self) {
        for stream in &self.common.streams {
            if let State::Open(stream) = stream.value() {
                stream.outbox.close(CloseReason::SystemShutdown);
            }
        }
    }
}

fn outgoing(pair: &Pair, state: &State) -> StreamStatus {
    let now = Instant::now();
    let endpoints = Endpoints::Outgoing {
        own: pair.own.clone(),
        remote: pair.remote.clone(),
    };
    match state {
        State::Failed { until, pause, why } => {
            let lasts = (now + *pause).saturating_duration_since(*until);
            StreamStatus {
                failure: Some(why.to_string()),
                retry_in: Some(until.saturating_duration_since(now)),
                ..StreamStatus::new(endpoints, Phase::Failed, lasts, None)
            }
        }
        State::Open(stream) => {
            let reached = stream.reached();
            let phase = reached.map_or(Phase::Connecting, |_| Phase::Open);
            let lasts = now - reached.map_or(stream.since, |(since, _)| since);
            StreamStatus {
                proof: reached.map(|(_, proof)| proof),
                failure: stream.last_failure.as_ref().map(|why| why.to_string()),
                ..StreamStatus::new(endpoints, phase, lasts, Some(&stream.outbox))
            }
        }
    }
}

/// One status for each domain that is authenticated on the connection.
fn incoming(visit: &Visit) -> impl Iterator<Item = StreamStatus> {
    let lasts = visit.since().elapsed();
    visit.proven().into_iter().map(move |(remote, proof)| {
        let address = visit.peer().to_string();
        let endpoints = Endpoints::Incoming { remote, address };
        StreamStatus {
            proof: Some(proof),
            ..StreamStatus::new(endpoints, Phase::Open, lasts, None)
        }
    })
}
