use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::{
    DialError, HostDial, HostStream, Joining, ListenerMetrics, Outbox, OutboxAccount, OutboxLimits,
};
use switchyard_registry::{Incarnation, Registry};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::host_session::HostSession;
use super::status::{LASTING, Progress};
use super::turn::{OpenUplink, Turn, TurnError};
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
}

/// Why there is no connection, or none any more.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Turn(#[from] TurnError),
    #[error("{0}")]
    Dial(#[from] DialError),
    #[error("this node is rejoining the cluster")]
    Lapsed,
    #[error("reconnecting so that the server repeats its delegation queries")]
    Renegotiating,
    #[error("{reason}")]
    Ended { reason: String, lasted: Duration },
}

impl Driver {
    pub(super) async fn run(self) {
        let mut pause = Duration::ZERO;
        loop {
            tokio::select! {
                () = self.wait(pause) => {}
                () = self.stop.cancelled() => return,
            }
            match self.connect().await {
                Ok(()) => return,
                Err(Failure::Turn(TurnError::Taken) | Failure::Renegotiating) => {
                    pause = Duration::ZERO
                }
                Err(failure) => {
                    pause = pause_after(&failure, pause);
                    self.note(&failure, pause);
                }
            }
        }
    }

    /// Returns after `pause`, as soon as this node may ask for the connection.
    async fn wait(&self, pause: Duration) {
        sleep(pause).await;
        let mut life = self.registry.incarnation();
        // Fails when everything has ended.
        let _ = life.wait_for(Option::is_some).await;
        if !Turn::is_free(&self.switch, &self.uplink) {
            self.progress.standby();
            Turn::until_free(&self.switch, &self.uplink).await;
        }
        sleep(HESITATION.mul_f64(fastrand::f64())).await;
    }

    fn note(&self, failure: &Failure, pause: Duration) {
        let Uplink { server, domain, .. } = &*self.uplink;
        let retry_s = pause.as_secs();
        match failure {
            // There is no other way to say it than when it is looked for.
            Failure::Turn(_) | Failure::Lapsed | Failure::Renegotiating => {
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

    /// Has the connection for as long as it lasts, or as it is wanted: then there is no failure.
    async fn connect(&self) -> Result<(), Failure> {
        let own = *self.registry.incarnation().borrow();
        let turn = tokio::select! {
            turn = Turn::take(&self.switch, &self.uplink) => turn?,
            () = self.stop.cancelled() => return Ok(()),
        };
        self.progress.connecting();
        let stream = tokio::select! {
            stream = self.dial() => stream?,
            () = self.stop.cancelled() => return Ok(()),
            () = self.lapse(own) => return Err(Failure::Lapsed),
        };
        let outbox = Arc::new(Outbox::within(
            OutboxLimits::default(),
            Arc::clone(&self.outboxes),
        ));
        match turn.open(&outbox).await {
            Ok(open) => self.hold(stream, open, outbox, own).await,
            Err(error) => {
                // What other nodes have sent already is given back.
                let ended = CancellationToken::new();
                ended.cancel();
                self.exchange(stream, outbox, &ended, &ended, &ended).await;
                Err(error.into())
            }
        }
    }

    /// Sees to the connection, which `open` has made known to the cluster, in the life `own` of this node.
    async fn hold(
        &self,
        stream: HostStream,
        open: OpenUplink,
        outbox: Arc<Outbox>,
        own: Option<Incarnation>,
    ) -> Result<(), Failure> {
        let Uplink { server, domain, .. } = &*self.uplink;
        tracing::info!(event = "uplink_connected", %server, %domain, "Uplink is open");
        let since = Instant::now();
        self.progress.opened(Arc::clone(&outbox));
        self.switch
            .meters()
            .add(Kind::Uplink, server, Some(domain), &outbox);
        let reconnect = CancellationToken::new();
        let (stop, abandon) = (CancellationToken::new(), CancellationToken::new());
        let mut exchange =
            std::pin::pin!(self.exchange(stream, outbox, &reconnect, &stop, &abandon));
        tokio::select! {
            reason = &mut exchange => {
                let lasted = since.elapsed();
                return Err(Failure::Ended { reason, lasted });
            }
            () = reconnect.cancelled() => {
                // ejabberd drops its delegations when a connection closes, so the next one must open afterwards.
                stop.cancel();
                exchange.await;
                tracing::info!(
                    event = "uplink_closed",
                    %server, %domain, reason = %Failure::Renegotiating,
                    "Uplink has been closed"
                );
                return Err(Failure::Renegotiating);
            }
            () = self.stop.cancelled() => stop.cancel(),
            () = self.superseded(own) => abandon.cancel(),
        }
        // What is for the server waits elsewhere for the next connection: another node may be about to have it.
        drop(open);
        stop.cancel();
        let reason = exchange.await;
        tracing::info!(event = "uplink_closed", %server, %domain, reason, "Uplink has been closed");
        match self.stop.is_cancelled() {
            true => Ok(()),
            false => Err(Failure::Lapsed),
        }
    }

    /// Writes and reads on the connection until it ends, and says why it has.
    async fn exchange(
        &self,
        stream: HostStream,
        outbox: Arc<Outbox>,
        reconnect: &CancellationToken,
        stop: &CancellationToken,
        abandon: &CancellationToken,
    ) -> String {
        let reconnect = stream.is_ejabberd().then(|| reconnect.clone());
        let session = HostSession::new(&self.switch, &self.uplink, &outbox, reconnect);
        let (switch, metrics) = (Arc::new(self.switch.clone()), Arc::clone(&self.metrics));
        let (stop, abandon) = (stop.clone(), abandon.clone());
        stream
            .run(session, &switch, outbox, metrics, stop, abandon)
            .await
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
                && (current.is_some() || locals.at(self.uplink.domain.as_str()).is_none())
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
