use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::{
    DialError, HostDial, HostStream, Joining, ListenerMetrics, Outbox, OutboxAccount, OutboxLimits,
};
use switchyard_registry::{Claim, Incarnation, Registration, Registry};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::exchange::Exchange;
use super::handover::{Successor, hand_over};
use super::privileges;
use super::rows::{self, Epoch, Row, RowError};
use super::status::{LASTING, Progress};
use super::turn::Turn;
use super::vacancy::Vacancy;
use crate::config;
use crate::router::{Switch, Uplink};
use crate::telemetry::meters::Kind;

/// How long it may take until the server has accepted us.
const NEGOTIATION: Duration = Duration::from_secs(10);
/// The pause after a first failure; it grows to ten times as much.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// What the server refuses has to be mended by somebody.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// Nodes that are free to take a connection do not all ask at once: each of them gets some.
const HESITATION: Duration = Duration::from_millis(200);

/// The TLS settings for the next connection, replaced when certificates are renewed.
pub(super) type ClientTls = Arc<Mutex<Option<(Arc<ClientConfig>, ServerName<'static>)>>>;

/// Sees to one connection: has it, or waits until no other node has it.
pub(super) struct Driver {
    pub(super) switch: Switch,
    pub(super) registry: Registry,
    pub(super) metrics: Arc<ListenerMetrics>,
    pub(super) outboxes: Arc<OutboxAccount>,
    pub(super) settings: config::Uplink,
    pub(super) tls: ClientTls,
    pub(super) uplink: Arc<Uplink>,
    pub(super) progress: Arc<Progress>,
    pub(super) stop: CancellationToken,
    /// The parent of `stop`. It is cancelled when the node drains or stops, but not by a reload.
    pub(super) draining: CancellationToken,
}

/// A connection that the server has accepted.
struct Accepted {
    stream: HostStream,
    epoch: Epoch,
    /// The announcements that the previous connection received for this one.
    inherited: Bytes,
}

impl Accepted {
    fn after_gap(stream: HostStream) -> Self {
        Self {
            stream,
            epoch: Epoch::random(),
            inherited: Bytes::new(),
        }
    }
}

/// Why there is no connection, or none any more.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Turn(#[from] RowError),
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("this node is rejoining the cluster")]
    Lapsed,
    #[error("closed by this node")]
    Stopped,
    #[error("{reason}")]
    Ended { reason: String, lasted: Duration },
}

impl Driver {
    pub(super) async fn run(self) {
        let mut pause = Duration::ZERO;
        while let Some(vacancy) = self.stop.run_until_cancelled(self.wait(pause)).await {
            let Err(failure) = self.connect(vacancy).await;
            match failure {
                Failure::Stopped => break,
                Failure::Turn(RowError::Taken) => pause = Duration::ZERO,
                failure => {
                    pause = pause_after(&failure, pause);
                    self.note(&failure, pause);
                }
            }
        }
        self.progress.standby();
    }

    /// Returns after `pause`, as soon as this node may ask for the connection.
    async fn wait(&self, pause: Duration) -> Vacancy {
        sleep(pause).await;
        let mut life = self.registry.incarnation();
        // Fails when everything has ended.
        let _ = life.wait_for(Option::is_some).await;
        if rows::find(&self.switch, &self.uplink.name).is_some() {
            self.progress.standby();
        }
        let vacancy = Vacancy::wait(&self.switch, &self.uplink).await;
        let hesitation = match vacancy {
            Vacancy::Free => HESITATION,
            Vacancy::Offered(_) | Vacancy::Orphaned(_) => HESITATION / 10,
        };
        sleep(hesitation.mul_f64(fastrand::f64())).await;
        vacancy
    }

    fn note(&self, failure: &Failure, pause: Duration) {
        let Uplink { server, domain, .. } = &*self.uplink;
        let retry_s = pause.as_secs();
        match failure {
            // There is no other way to say it than when it is looked for.
            Failure::Turn(_) | Failure::Lapsed | Failure::Stopped => {
                tracing::debug!(%server, %domain, %failure, "No uplink from here");
            }
            Failure::Dial(_) => tracing::warn!(
                event = "uplink_failed",
                %server, %domain, reason = %failure, retry_s, "Uplink not connected"
            ),
            Failure::Ended { reason, .. } => {
                tracing::warn!(
                    event = "uplink_disconnected",
                    %server, %domain, reason, retry_s,
                    "Uplink has ended"
                );
            }
        }
        self.progress.failed(failure.to_string(), pause);
    }

    /// Fills `vacancy`, and holds the uplink until it fails or is no longer wanted.
    async fn connect(&self, vacancy: Vacancy) -> Result<Infallible, Failure> {
        let (switch, uplink) = (&self.switch, &self.uplink);
        let own = *self.registry.incarnation().borrow();
        let (turn, mut accepted) = match &vacancy {
            Vacancy::Free => {
                let turn = Turn::take(switch, uplink, Claim::Exclusive);
                self.connect_after_gap(turn, own).await?
            }
            Vacancy::Orphaned(holder) => {
                let turn = async {
                    Successor::elect(switch, uplink, holder)
                        .await?
                        .take_turn()
                        .await
                };
                self.connect_after_gap(turn, own).await?
            }
            Vacancy::Offered(offer) => self.accept_offer(offer, own).await?,
        };
        let mut privileged = None;
        loop {
            accepted = self.hold(&turn, &mut privileged, accepted, own).await?;
        }
    }

    async fn connect_after_gap(
        &self,
        turn: impl Future<Output = Result<Turn, RowError>>,
        own: Option<Incarnation>,
    ) -> Result<(Turn, Accepted), Failure> {
        let turn = self.attempt(turn, own).await?;
        let stream = self.attempt(self.dial(), own).await?;
        Ok((turn, Accepted::after_gap(stream)))
    }

    /// Connects before the holder closes its connection, or immediately afterwards if the two cannot overlap.
    async fn accept_offer(
        &self,
        offer: &Registration,
        own: Option<Incarnation>,
    ) -> Result<(Turn, Accepted), Failure> {
        let successor = Successor::elect(&self.switch, &self.uplink, offer);
        let successor = self.attempt(successor, own).await?;
        let early = match Epoch::of(offer) {
            Epoch::UNKNOWN => None,
            _ => Some(self.attempt(self.dial(), own).await),
        };
        let accepted = match early {
            Some(Ok(stream)) => match successor.request_close().await {
                Some(inherited) => Accepted {
                    stream,
                    epoch: Epoch::of(offer),
                    inherited,
                },
                None => Accepted::after_gap(stream),
            },
            None | Some(Err(Failure::Dial(DialError::Refused(_)))) => {
                successor.request_close().await;
                Accepted::after_gap(self.attempt(self.dial(), own).await?)
            }
            Some(Err(failure)) => return Err(failure),
        };
        match successor.take_turn().await {
            Ok(turn) => Ok((turn, accepted)),
            Err(error) => {
                // Routes the stanzas that the server has already sent.
                self.start(accepted, self.new_outbox()).close().await;
                Err(error.into())
            }
        }
    }

    /// Publishes and runs one connection. Returns its replacement if the server must repeat its delegation queries.
    async fn hold(
        &self,
        turn: &Turn,
        privileged: &mut Option<Row>,
        accepted: Accepted,
        own: Option<Incarnation>,
    ) -> Result<Accepted, Failure> {
        let (epoch, outbox) = (accepted.epoch, self.new_outbox());
        let open = turn.open(&outbox, epoch).await;
        let exchange = self.start(accepted, Arc::clone(&outbox));
        let open = match open {
            Ok(open) => open,
            Err(error) => {
                exchange.abandon();
                exchange.close().await;
                return Err(error.into());
            }
        };
        let Uplink { server, domain, .. } = &*self.uplink;
        tracing::info!(event = "uplink_connected", %server, %domain, "Uplink is open");
        let since = Instant::now();
        self.switch
            .meters()
            .add(Kind::Uplink, server, Some(domain), &outbox);
        self.progress.opened(outbox);
        let publishing =
            privileges::publish(&self.switch, &self.uplink, &exchange.overlap, privileged);
        let failure = tokio::select! {
            reason = exchange.ended() => {
                let lasted = since.elapsed();
                return Err(Failure::Ended { reason, lasted });
            }
            () = exchange.reconnect.cancelled() => None,
            () = self.stop.cancelled() => Some(Failure::Stopped),
            () = self.superseded(own) => Some(Failure::Lapsed),
            never = publishing => match never {},
            () = turn.lost() => Some(RowError::Taken.into()),
        };
        // From here on, stanzas for the server queue on their senders' nodes.
        drop(open);
        let Some(failure) = failure else {
            return self.reconnect(&exchange, epoch, own).await;
        };
        if !matches!(failure, Failure::Stopped) {
            exchange.abandon();
        } else if self.draining.is_cancelled() {
            hand_over(&self.switch, &self.uplink, &exchange, epoch).await;
        }
        self.log_closed(&exchange.close().await);
        Err(failure)
    }

    /// Replaces a connection to ejabberd (contract U5). The epoch stays: a reset could cause the next reconnect.
    async fn reconnect(
        &self,
        old: &Exchange,
        epoch: Epoch,
        own: Option<Incarnation>,
    ) -> Result<Accepted, Failure> {
        // A hidden offer delays the queries on all nodes, and attracts no successor.
        let offer = Row::new(&self.switch, self.uplink.offer_name());
        let overlaps = rows::supports_handover(&self.switch)
            && !privileges::forbid_overlap(&self.switch, &self.uplink, &old.overlap)
            && offer.reserve(Claim::TakeOver).await.is_ok();
        let mut early = None;
        if overlaps {
            old.prepare_overlap().await;
            early = self.attempt(self.dial(), own).await.ok();
            old.wait_for_queries(&self.switch, &self.uplink).await;
        }
        old.close().await;
        self.log_closed("reconnecting so that the server repeats its delegation queries");
        old.wait_for_cleanup().await;
        let stream = match early {
            Some(stream) => stream,
            None => self.attempt(self.dial(), own).await?,
        };
        Ok(Accepted {
            stream,
            epoch,
            inherited: old.overlap.take_captured(),
        })
    }

    fn log_closed(&self, reason: &str) {
        let Uplink { server, domain, .. } = &*self.uplink;
        tracing::info!(event = "uplink_closed", %server, %domain, reason, "Uplink has been closed");
    }

    fn new_outbox(&self) -> Arc<Outbox> {
        Arc::new(Outbox::within(
            OutboxLimits::default(),
            Arc::clone(&self.outboxes),
        ))
    }

    fn start(&self, accepted: Accepted, outbox: Arc<Outbox>) -> Exchange {
        let metrics = Arc::clone(&self.metrics);
        Exchange::start(
            &self.switch,
            &self.uplink,
            metrics,
            accepted.stream,
            outbox,
            accepted.inherited,
        )
    }

    /// Runs `step`, unless the driver stops or the incarnation `own` ends first.
    async fn attempt<T, E: Into<Failure>>(
        &self,
        step: impl Future<Output = Result<T, E>>,
        own: Option<Incarnation>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(Failure::Stopped),
            () = self.lapse(own) => Err(Failure::Lapsed),
            outcome = step => outcome.map_err(Into::into),
        }
    }

    /// Returns when this node's present life, `own`, has ended for the cluster.
    async fn lapse(&self, own: Option<Incarnation>) {
        let mut life = self.registry.incarnation();
        // Fails when everything has ended.
        let _ = life.wait_for(|life| *life != own).await;
    }

    /// Waits until an open connection must make way for another node's. Without a lease, this node cannot tell a lost
    /// quorum from a partition. It keeps the connection while it has an instance to deliver to (contract R6).
    async fn superseded(&self, own: Option<Incarnation>) {
        let (mut incarnation, locals) = (self.registry.incarnation(), self.switch.locals());
        loop {
            let (current, seen) = (*incarnation.borrow_and_update(), locals.generation());
            if current != own
                && (current.is_some() || !locals.serves_without_lease(self.uplink.domain.as_str()))
            {
                return;
            }
            tokio::select! {
                changed = incarnation.changed() => if changed.is_err() {
                    return;
                },
                () = locals.changes.changed(seen), if current.is_none() => {}
            }
        }
    }

    async fn dial(&self) -> Result<HostStream, DialError> {
        self.progress.connecting();
        let deadline = Instant::now() + NEGOTIATION;
        let server = self.settings.server.to_string();
        let lost = |error: std::io::Error| DialError::Lost(error.to_string());
        let socket = timeout_at(deadline, TcpStream::connect(&*server)).await;
        let socket = socket.map_err(|_| DialError::TimedOut)?.map_err(lost)?;
        let dial = HostDial {
            joining: Joining {
                domain: self.uplink.spelling.clone(),
                secret: self.settings.secret.clone(),
            },
            tls: self.tls.lock().clone(),
            deadline,
        };
        HostStream::open(socket, dial).await
    }
}

/// How long this node waits after `failure`, where it waited for `last` before.
fn pause_after(failure: &Failure, last: Duration) -> Duration {
    let least = match failure {
        Failure::Ended { lasted, .. } if *lasted >= LASTING => return Duration::ZERO,
        Failure::Dial(DialError::Refused(_)) => REFUSED_PAUSE,
        _ => FIRST_PAUSE,
    };
    (last * 2).clamp(least, LONGEST_PAUSE)
}
