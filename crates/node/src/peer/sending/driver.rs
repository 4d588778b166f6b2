//! The task that connects a link, reconnects it with backoff, and passes the peer's responses to
//! it.

use std::error::Error;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::SystemTime;

use backon::{BackoffBuilder, ExponentialBuilder};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use hyper::rt::Executor;
use switchyard_listener::{WhenWoken, system};
use switchyard_registry::keepalive::PEER_SILENCE;
use switchyard_registry::{Connector, Dialer, Incarnation, PeerAddress, PeerStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep_until, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::io::InspectReader;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};
use tracing::{debug, warn};

use super::link::{Links, OpenChannel, PeerLink};
use super::relay::{RelayDialer, until_direct};
use super::window::SequenceViolation;
use crate::peer::proto::link_client::LinkClient;
use crate::peer::proto::link_response::Frame;
use crate::peer::proto::{self, LinkRequest, LinkResponse, Welcome, link_request};
use crate::peer::{LocalIncarnation, PeersConfig, config, frame, hello};
use crate::task::spawn;
use crate::telemetry::metrics::Count;

/// Keeps one link connected until it is retired.
pub(crate) struct LinkDriver {
    pub(crate) link: Arc<PeerLink>,
    /// All links of this node, as candidates for a relay.
    pub(crate) links: Arc<Links>,
    pub(crate) config: Arc<PeersConfig>,
    /// The incarnation of this node that a hello names.
    pub(crate) incarnation: watch::Receiver<Option<LocalIncarnation>>,
    /// A random id of this process.
    pub(crate) process: u64,
    /// Counts the streams of this process.
    pub(crate) attempts: Arc<AtomicU64>,
    /// Called when the peer reports that it is stopping.
    pub(crate) on_peer_closing: Box<dyn Fn() + Send + Sync>,
}

/// A stream that has completed the handshake.
struct LinkConnection {
    channel: Channel,
    responses: Streaming<LinkResponse>,
    /// The incarnation of this node that opened it.
    own: Incarnation,
}

impl LinkDriver {
    /// Runs until the link is retired.
    pub(crate) async fn run(mut self) {
        let retired = self.link.retired().clone();
        tokio::select! {
            () = retired.cancelled() => {}
            () = self.keep_connected() => {}
        }
        *self.link.current.lock() = None;
    }

    async fn keep_connected(&mut self) {
        let timings = self.config.timings;
        // Jitter adds up to 100 % to each delay, so that nodes that lost a peer together do not
        // reconnect together.
        let delays = ExponentialBuilder::new()
            .with_min_delay(timings.backoff_min / 2)
            .with_max_delay(timings.backoff_max / 2)
            .without_max_times()
            .with_jitter();
        let new_backoff = || delays.with_jitter_seed(system::random()).build();
        let mut backoff = new_backoff();
        let mut has_warned = false;
        let mut ended_at = None;
        let (mut via, mut relay_attempts) = (None, 0);
        loop {
            let (error, was_open) = match self.connect_within_grace(via.clone()).await {
                Ok(connection) => {
                    self.note_contact(None);
                    *self.link.current.lock() = Some(OpenChannel {
                        channel: connection.channel.clone(),
                        is_relayed: via.is_some(),
                    });
                    (self.serve(connection, via.as_deref()).await, true)
                }
                Err(error) => (error, false),
            };
            *self.link.current.lock() = None;
            // Silence looks like a reset. The next attempt tells them apart.
            if was_open {
                self.note_contact(ended_at.insert(system::now()).checked_sub(PEER_SILENCE));
            } else if let Some(at) = ended_at.take().filter(|_| error.has_response()) {
                self.note_contact(Some(at));
            }
            self.link.on_disconnect(timings.grace);
            let peer = self.link.peer();
            debug!(peer = peer.name, node = %peer.node, %error, "Link is down");
            let recovery = error.recovery();
            // A stream that ends in a sequence violation does not reset the backoff.
            if was_open && recovery != LinkRecovery::ResetSession {
                backoff = new_backoff();
                has_warned = false;
            }
            // Alternate with direct attempts, since the direct path may have recovered.
            let was_direct = via.is_none();
            via = None;
            if was_direct && !was_open && error.is_path_failure() {
                via = self.choose_relay(relay_attempts);
                relay_attempts += 1;
            }
            let delay = match recovery {
                LinkRecovery::Retire => return self.link.retire(),
                LinkRecovery::Retry => backoff.next(),
                LinkRecovery::RetrySlowly => {
                    self.warn_once(&mut has_warned, &error);
                    Some(timings.refused)
                }
                LinkRecovery::ResetSession => {
                    self.warn_once(&mut has_warned, &error);
                    self.link.reset_session();
                    // A new sequence fixes the disagreement, so the normal backoff is enough.
                    backoff.next()
                }
            };
            let delay = delay.unwrap_or(timings.backoff_max);
            let pause = timeout(delay, self.link.retry_now.notified());
            let _has_elapsed = self.within_grace(pause).await;
        }
    }

    fn note_contact(&self, lost_at: Option<SystemTime>) {
        let events = self.config.meters.events();
        events.note_contact(self.link.peer().incarnation, lost_at);
    }

    fn warn_once(&self, has_warned: &mut bool, error: &LinkError) {
        if !std::mem::replace(has_warned, true) {
            let peer = self.link.peer();
            warn!(
                event = "peer_link_refused",
                peer = peer.name, node = %peer.node, %error,
                "Peer refuses the link"
            );
        }
    }

    /// Runs `work` while the link is disconnected. Returns the unsent batches if the grace period
    /// expires meanwhile.
    async fn within_grace<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Some(until) = self.link.grace_deadline() {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = sleep_until(until) => self.link.expire_grace(),
            }
        }
        work.await
    }

    /// Picks an open link to another peer as a relay, rotating with `turn`.
    fn choose_relay(&self, turn: usize) -> Option<Arc<PeerLink>> {
        let links = self.links.read();
        let others = links.values().filter(|link| !Arc::ptr_eq(link, &self.link));
        let open: Vec<&Arc<PeerLink>> = others.filter(|link| link.is_open()).collect();
        let chosen = turn.checked_rem(open.len())?;
        open.get(chosen).map(|link| Arc::clone(link))
    }

    /// Connects directly or through `via`, once this node has an incarnation.
    async fn connect_within_grace(
        &mut self,
        via: Option<Arc<PeerLink>>,
    ) -> Result<LinkConnection, LinkError> {
        let mut incarnation = self.incarnation.clone();
        let Ok(own) = self
            .within_grace(async {
                incarnation
                    .wait_for(Option::is_some)
                    .await
                    .map(|it| it.clone())
            })
            .await
        else {
            // The channel is closed, so the process is exiting.
            return std::future::pending().await;
        };
        self.incarnation = incarnation;
        match own {
            Some(own) => self.within_grace(self.connect(&own, via)).await,
            None => Err(LinkError::NewIncarnation),
        }
    }

    async fn connect(
        &self,
        own: &LocalIncarnation,
        via: Option<Arc<PeerLink>>,
    ) -> Result<LinkConnection, LinkError> {
        let timings = &self.config.timings;
        let attempt = async {
            let channel = self
                .endpoint()?
                .executor(SingleTaskExecutor::spawn())
                .connect_with_connector(self.connector(via))
                .await
                .map_err(|error| LinkError::Connect(error.into()))?;
            self.handshake(channel, own).await
        };
        timeout(timings.connect + timings.handshake, attempt)
            .await
            .unwrap_or(Err(LinkError::TimedOut))
    }

    fn endpoint(&self) -> Result<Endpoint, LinkError> {
        let address = self.link.address();
        config::endpoint(&address).ok_or(LinkError::Address(address))
    }

    fn connector(&self, via: Option<Arc<PeerLink>>) -> Connector {
        let config = &self.config;
        let dialer: Arc<dyn Dialer> = match via {
            None => Arc::clone(&config.dialer),
            Some(via) => Arc::new(RelayDialer {
                config: Arc::clone(config),
                to: self.link.peer().node,
                via,
            }),
        };
        let counting = CountingDialer(dialer, Arc::clone(&self.link.bytes_heard));
        Connector::new(Arc::new(counting), self.link.peer_address())
    }

    async fn handshake(
        &self,
        channel: Channel,
        own: &LocalIncarnation,
    ) -> Result<LinkConnection, LinkError> {
        let attempt = self.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let position = self.link.begin_stream(attempt);
        let peer = self.link.peer();
        let receiver = (peer.node, peer.incarnation);
        let hello = hello::build(&self.config, own, self.process, attempt, position, receiver);
        let link = Arc::clone(&self.link);
        let requests = LinkRequests::new(link, attempt, self.config.frame_bytes, hello);
        let mut client = LinkClient::new(channel.clone())
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        let mut responses = client.open(requests).await?.into_inner();
        let first = responses.message().await?.ok_or(LinkError::Closed)?;
        let Some(Frame::Welcome(welcome)) = first.frame else {
            return Err(LinkError::Frame);
        };
        self.welcome(&welcome)?;
        Ok(LinkConnection {
            channel,
            responses,
            own: own.incarnation,
        })
    }

    fn welcome(&self, welcome: &Welcome) -> Result<(), LinkError> {
        let peer = self.link.peer();
        if welcome.incarnation != peer.incarnation.0 {
            return Err(LinkError::PeerRejoined(Incarnation(welcome.incarnation)));
        }
        self.link.on_welcome(welcome)?;
        debug!(peer = peer.name, node = %peer.node, last_seq = welcome.last_seq, "Link is open");
        Ok(())
    }

    /// Handles responses until the stream ends, and returns the reason. A relayed stream ends when
    /// the direct path recovers.
    ///
    /// The stream outlives this node's incarnation until the next one starts. Meanwhile the peer
    /// reports what it has written, which would be unknown if the peer died before a reconnect.
    async fn serve(&self, mut connection: LinkConnection, via: Option<&PeerLink>) -> LinkError {
        let (config, link) = (Arc::clone(&self.config), Arc::clone(&self.link));
        let (mut incarnation, own) = (self.incarnation.clone(), connection.own);
        let is_next = |current: &Option<LocalIncarnation>| {
            current.as_ref().is_some_and(|it| it.incarnation != own)
        };
        let mut next_incarnation = pin!(incarnation.wait_for(is_next));
        let mut direct = pin!(async {
            match via {
                Some(via) => until_direct(&config, &link, via).await,
                None => std::future::pending().await,
            }
        });
        loop {
            let response = tokio::select! {
                _ = &mut next_incarnation => return LinkError::NewIncarnation,
                () = &mut direct => return LinkError::Direct,
                response = connection.responses.message() => response,
            };
            let handled = match response {
                Ok(Some(response)) => self.handle_response(response),
                Ok(None) => Err(LinkError::Closed),
                Err(status) => Err(status.into()),
            };
            if let Err(error) = handled {
                return error;
            }
        }
    }

    fn handle_response(&self, response: LinkResponse) -> Result<(), LinkError> {
        match response.frame {
            Some(Frame::Ack(ack)) => {
                if ack.closing {
                    (self.on_peer_closing)();
                }
                self.link.on_ack(&ack)?;
            }
            Some(Frame::Reject(reject)) => self.link.on_reject(&reject)?,
            Some(Frame::Congestion(congestion)) => {
                let to = congestion.destination.as_ref();
                if let Some(to) = to.and_then(frame::decode_destination) {
                    self.link.set_congested(&to, congestion.congested);
                }
            }
            Some(Frame::Welcome(_)) => return Err(LinkError::Frame),
            // Unknown frames from later versions may be ignored.
            None => {}
        }
        Ok(())
    }
}

/// Counts the bytes that arrive on the connections of another dialer.
#[derive(Debug)]
struct CountingDialer(Arc<dyn Dialer>, Arc<Count>);

impl Dialer for CountingDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let (dialling, count) = (self.0.dial(peer), Arc::clone(&self.1));
        Box::pin(async move {
            let note = move |bytes: &[u8]| count.add(bytes.len() as u64);
            Ok(Box::new(InspectReader::new(dialling.await?, note)) as Box<dyn PeerStream>)
        })
    }
}

/// The requests of one stream: a hello, then the link's frames.
///
/// The transport polls for a frame when it has sent the previous one. Meanwhile batches accumulate
/// in the window, so frames grow with the load and the link knows which batches are unsent.
struct LinkRequests {
    link: Arc<PeerLink>,
    stream: u64,
    frame_bytes: usize,
    hello: Option<proto::Hello>,
}

impl LinkRequests {
    /// `stream` is the number that was passed to [`PeerLink::begin_stream`].
    fn new(link: Arc<PeerLink>, stream: u64, frame_bytes: usize, hello: proto::Hello) -> Self {
        Self {
            link,
            stream,
            frame_bytes,
            hello: Some(hello),
        }
    }
}

impl Stream for LinkRequests {
    type Item = LinkRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LinkRequest>> {
        let frame = match self.hello.take() {
            Some(hello) => Poll::Ready(Some(link_request::Frame::Hello(hello))),
            None => self
                .link
                .poll_frame(self.stream, self.frame_bytes, cx.waker())
                .map(|frame| frame.map(link_request::Frame::Batch)),
        };
        frame.map(|frame| frame.map(|frame| LinkRequest { frame: Some(frame) }))
    }
}

/// Why an attempt to open a link failed, or an open one ended.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{0:?} is not an address")]
    Address(String),
    /// Shows the root cause, because tonic's own message is only "transport error".
    #[error("cannot connect: {}", .0.root_cause())]
    Connect(anyhow::Error),
    #[error("the peer can be reached directly again")]
    Direct,
    #[error("the peer closed the stream")]
    Closed,
    #[error("this node rejoined as a new incarnation")]
    NewIncarnation,
    #[error("the peer sent an unexpected frame")]
    Frame,
    #[error("the peer rejoined as incarnation {0}")]
    PeerRejoined(Incarnation),
    #[error("{} ({:?})", .0.message(), .0.code())]
    Status(#[from] Status),
    #[error("the peer did not answer in time")]
    TimedOut,
    #[error(transparent)]
    Violation(#[from] SequenceViolation),
}

/// How to recover from a [`LinkError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkRecovery {
    /// The two ends disagree on what was sent: start a new sequence, then retry.
    ResetSession,
    /// The peer's incarnation has ended.
    Retire,
    /// Try again soon.
    Retry,
    /// Log a warning and retry after a long delay.
    RetrySlowly,
}

impl LinkError {
    /// Whether the network path failed rather than the peer refusing, so that a relay may help.
    fn is_path_failure(&self) -> bool {
        match self {
            Self::Closed | Self::Connect(_) | Self::TimedOut => true,
            // A transport error has a source; a status sent by the peer has none.
            Self::Status(status) => status.source().is_some(),
            _ => false,
        }
    }

    /// Whether the peer's host has responded, if only with a refusal.
    fn has_response(&self) -> bool {
        match self {
            Self::Connect(error) => {
                let mut causes = error
                    .chain()
                    .filter_map(|cause| cause.downcast_ref::<io::Error>());
                causes.any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
            }
            _ => !self.is_path_failure(),
        }
    }

    fn recovery(&self) -> LinkRecovery {
        match self {
            Self::Closed
            | Self::Connect(_)
            | Self::Direct
            | Self::NewIncarnation
            | Self::TimedOut => LinkRecovery::Retry,
            Self::Address(_) | Self::Frame => LinkRecovery::RetrySlowly,
            Self::PeerRejoined(_) => LinkRecovery::Retire,
            Self::Violation(_) => LinkRecovery::ResetSession,
            Self::Status(status) => match status.code() {
                Code::FailedPrecondition => LinkRecovery::Retire,
                Code::InvalidArgument => LinkRecovery::ResetSession,
                Code::NotFound | Code::PermissionDenied | Code::Unimplemented => {
                    LinkRecovery::RetrySlowly
                }
                _ => LinkRecovery::Retry,
            },
        }
    }
}

/// Runs all parts of an HTTP/2 client connection, which are few, in one task.
///
/// As separate tasks, the request body and the connection wake each other several times for each
/// frame, and tokio wakes a second thread for them. The task ends when this is dropped and all its
/// futures have ended.
struct SingleTaskExecutor(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl SingleTaskExecutor {
    fn spawn() -> Self {
        let (sender, futures) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        let all = UnboundedReceiverStream::new(futures).for_each_concurrent(None, |it| it);
        spawn(WhenWoken::new(Box::pin(all)));
        Self(sender)
    }
}

impl Executor<BoxFuture<'static, ()>> for SingleTaskExecutor {
    fn execute(&self, future: BoxFuture<'static, ()>) {
        let _runtime_is_stopping = self.0.send(future);
    }
}
