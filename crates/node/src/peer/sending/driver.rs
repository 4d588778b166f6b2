//! Runs all parts of an HTTP/2 client connection in one task.
//!
//! As separate tasks, the request body and the connection wake each other several times for each batch, and tokio wakes
//! a second thread for them.

use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use backon::{BackoffBuilder, ExponentialBuilder};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use hyper::rt::Executor;
use switchyard_listener::WhenWoken;
use switchyard_registry::{Connector, Dialer, Incarnation};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};
use tracing::{debug, warn};

use super::link::{Link, Links};
use super::relay::{DetourDialer, until_direct};
use super::window::Violation;
use crate::peer::proto::link_client::LinkClient;
use crate::peer::proto::link_response::Frame;
use crate::peer::proto::{LinkRequest, LinkResponse, Welcome, link_request};
use crate::peer::{Life, PeersConfig, config, frame, hello, proto};

/// Keeps one link connected for as long as the peer lives.
pub(crate) struct Driver {
    pub(crate) link: Arc<Link>,
    /// All that this node has, this one among them.
    pub(crate) links: Arc<Links>,
    pub(crate) config: Arc<PeersConfig>,
    /// This node's own life.
    pub(crate) life: watch::Receiver<Option<Life>>,
    /// Drawn at random by this process.
    pub(crate) process: u64,
    /// Counts the streams of this process.
    pub(crate) attempts: Arc<AtomicU64>,
}

/// An open stream. The link has been told.
struct Connection {
    /// Keeps the channel open.
    _client: LinkClient<Channel>,
    responses: Streaming<LinkResponse>,
    /// The life of this node in which it was opened.
    own: Incarnation,
}

impl Driver {
    /// Runs until the link is retired.
    pub(crate) async fn run(mut self) {
        let retired = self.link.retired().clone();
        tokio::select! {
            () = retired.cancelled() => {}
            () = self.keep_connected() => {}
        }
    }

    async fn keep_connected(&mut self) {
        let timings = self.config.timings;
        // At random up to twice as long, so that nodes that lost a peer together do not return together.
        let pauses = ExponentialBuilder::new()
            .with_min_delay(timings.backoff_min / 2)
            .with_max_delay(timings.backoff_max / 2)
            .without_max_times()
            .with_jitter();
        let mut backoff = pauses.build();
        let mut told = false;
        let (mut by, mut detours) = (None, 0);
        loop {
            let (error, was_open) = match self.connect_within_grace(by.clone()).await {
                Ok(connection) => (self.serve(connection, by.as_deref()).await, true),
                Err(error) => (error, false),
            };
            self.link.lose(timings.grace);
            let peer = self.link.peer();
            debug!(peer = peer.name, node = %peer.node, %error, "Link is down");
            let remedy = error.remedy();
            // A stream that opens only to end in disagreement is no success.
            if was_open && remedy != Remedy::Abandon {
                backoff = pauses.build();
                told = false;
            }
            // In turns: the direct way may be there again.
            let was_direct = by.is_none();
            by = None;
            if was_direct && !was_open && error.is_of_the_way() {
                by = self.somebody_else(detours);
                detours += 1;
            }
            let pause = match remedy {
                Remedy::Retire => return self.link.retire(),
                Remedy::Retry => backoff.next(),
                Remedy::RetrySlowly => {
                    self.tell_once(&mut told, &error);
                    Some(timings.refused)
                }
                Remedy::Abandon => {
                    self.tell_once(&mut told, &error);
                    self.link.abandon_session();
                    // The new sequence is the cure: whoever waits need not wait for more than that.
                    backoff.next()
                }
            };
            self.within_grace(sleep(pause.unwrap_or(timings.backoff_max)))
                .await;
        }
    }

    fn tell_once(&self, told: &mut bool, error: &LinkError) {
        if !std::mem::replace(told, true) {
            let peer = self.link.peer();
            warn!(
                event = "peer_link_refused",
                peer = peer.name, node = %peer.node, %error,
                "Peer refuses the link"
            );
        }
    }

    /// Does `work` while the link is down, and gives up waiting parcels when their time has come.
    async fn within_grace<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Some(until) = self.link.grace_ends() {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = sleep_until(until) => self.link.give_up(),
            }
        }
        work.await
    }

    /// By whom the peer may be reached if it cannot be reached directly: another one each `turn`.
    fn somebody_else(&self, turn: usize) -> Option<Arc<Link>> {
        let links = self.links.read();
        let others = links.values().filter(|link| !Arc::ptr_eq(link, &self.link));
        let open: Vec<&Arc<Link>> = others.filter(|link| link.is_open()).collect();
        let chosen = turn.checked_rem(open.len())?;
        open.get(chosen).map(|link| Arc::clone(link))
    }

    /// Connects directly, or by way of another peer.
    async fn connect_within_grace(
        &mut self,
        by: Option<Arc<Link>>,
    ) -> Result<Connection, LinkError> {
        let mut life = self.life.clone();
        let Ok(own) = self
            .within_grace(async {
                life.wait_for(Option::is_some)
                    .await
                    .map(|life| life.clone())
            })
            .await
        else {
            // Whoever could begin a life is gone: the process is ending.
            return std::future::pending().await;
        };
        self.life = life;
        match own {
            Some(own) => self.within_grace(self.connect(&own, by)).await,
            None => Err(LinkError::NewLife),
        }
    }

    async fn connect(&self, own: &Life, by: Option<Arc<Link>>) -> Result<Connection, LinkError> {
        let timings = &self.config.timings;
        let attempt = async {
            let channel = self
                .endpoint()?
                .executor(OneTask::spawn())
                .connect_with_connector(self.connector(by))
                .await
                .map_err(|error| LinkError::Connect(error.into()))?;
            self.shake_hands(channel, own).await
        };
        timeout(timings.connect + timings.handshake, attempt)
            .await
            .unwrap_or(Err(LinkError::TimedOut))
    }

    fn endpoint(&self) -> Result<Endpoint, LinkError> {
        let address = self.link.address();
        config::endpoint(&address, &self.config.timings).ok_or(LinkError::Address(address))
    }

    fn connector(&self, by: Option<Arc<Link>>) -> Connector {
        let config = &self.config;
        let dialer: Arc<dyn Dialer> = match by {
            None => Arc::clone(&config.dialer),
            Some(by) => Arc::new(DetourDialer {
                config: Arc::clone(config),
                to: self.link.peer().node,
                by,
            }),
        };
        Connector::new(dialer, self.link.peer_address())
    }

    async fn shake_hands(&self, channel: Channel, own: &Life) -> Result<Connection, LinkError> {
        let attempt = self.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let position = self.link.begin(attempt);
        let peer = self.link.peer();
        let receiver = (peer.node, peer.incarnation);
        let hello = hello::say(&self.config, own, self.process, attempt, position, receiver);
        let link = Arc::clone(&self.link);
        let requests = Outgoing::new(link, attempt, self.config.batch_bytes, hello);
        let mut client = LinkClient::new(channel)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        let mut responses = client.open(requests).await?.into_inner();
        let first = responses.message().await?.ok_or(LinkError::Closed)?;
        let Some(Frame::Welcome(welcome)) = first.frame else {
            return Err(LinkError::Frame);
        };
        self.welcome(&welcome)?;
        Ok(Connection {
            _client: client,
            responses,
            own: own.incarnation,
        })
    }

    fn welcome(&self, welcome: &Welcome) -> Result<(), LinkError> {
        let peer = self.link.peer();
        if welcome.incarnation != peer.incarnation.0 {
            return Err(LinkError::PeersNewLife(Incarnation(welcome.incarnation)));
        }
        self.link.welcome(welcome)?;
        debug!(peer = peer.name, node = %peer.node, last_seq = welcome.last_seq, "Link is open");
        Ok(())
    }

    /// Takes answers until the stream ends, and says why it did. One by way of another peer ends when the direct
    /// way is there again.
    ///
    /// The end of this node's life does not end it, the next one does: until then the peer says what it has written,
    /// which it could not be asked if it were gone by then.
    async fn serve(&self, mut connection: Connection, by: Option<&Link>) -> LinkError {
        let (config, link) = (Arc::clone(&self.config), Arc::clone(&self.link));
        let (mut life, own) = (self.life.clone(), connection.own);
        let is_next = |life: &Option<Life>| life.as_ref().is_some_and(|it| it.incarnation != own);
        let mut next_life = pin!(life.wait_for(is_next));
        let mut direct = pin!(async {
            match by {
                Some(by) => until_direct(&config, &link, by).await,
                None => std::future::pending().await,
            }
        });
        loop {
            let response = tokio::select! {
                _ = &mut next_life => return LinkError::NewLife,
                () = &mut direct => return LinkError::Direct,
                response = connection.responses.message() => response,
            };
            let taken = match response {
                Ok(Some(response)) => self.take(response),
                Ok(None) => Err(LinkError::Closed),
                Err(status) => Err(status.into()),
            };
            if let Err(error) = taken {
                return error;
            }
        }
    }

    fn take(&self, response: LinkResponse) -> Result<(), LinkError> {
        match response.frame {
            Some(Frame::Ack(ack)) => self.link.ack(&ack)?,
            Some(Frame::Reject(reject)) => self.link.reject(&reject)?,
            Some(Frame::Congestion(congestion)) => {
                let to = congestion.destination.as_ref();
                if let Some(to) = to.and_then(frame::decode_destination) {
                    self.link.set_congested(&to, congestion.congested);
                }
            }
            Some(Frame::Welcome(_)) => return Err(LinkError::Frame),
            // A frame of a later version, which may be ignored.
            None => {}
        }
        Ok(())
    }
}

/// The requests of one stream: a hello, then whatever the link has to send.
///
/// The transport takes the next batch when it has sent the one before. Until then parcels gather
/// in the window, so that batches grow with the load, and the link knows which are unsent.
struct Outgoing {
    link: Arc<Link>,
    stream: u64,
    batch_bytes: usize,
    hello: Option<proto::Hello>,
}

impl Outgoing {
    /// `stream`: the number with which the link began it.
    fn new(link: Arc<Link>, stream: u64, batch_bytes: usize, hello: proto::Hello) -> Self {
        Self {
            link,
            stream,
            batch_bytes,
            hello: Some(hello),
        }
    }
}

impl Stream for Outgoing {
    type Item = LinkRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LinkRequest>> {
        let frame = match self.hello.take() {
            Some(hello) => Poll::Ready(Some(link_request::Frame::Hello(hello))),
            None => self
                .link
                .poll_batch(self.stream, self.batch_bytes, cx.waker())
                .map(|batch| batch.map(link_request::Frame::Batch)),
        };
        frame.map(|frame| frame.map(|frame| LinkRequest { frame: Some(frame) }))
    }
}

/// Why an attempt to open a link failed, or an open one ended.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{0:?} is not an address")]
    Address(String),
    /// tonic itself says no more than "transport error".
    #[error("cannot connect: {}", .0.root_cause())]
    Connect(anyhow::Error),
    #[error("the peer can be reached directly again")]
    Direct,
    #[error("the peer closed the stream")]
    Closed,
    #[error("this node rejoined as a new incarnation")]
    NewLife,
    #[error("the peer sent an unexpected frame")]
    Frame,
    #[error("the peer rejoined as incarnation {0}")]
    PeersNewLife(Incarnation),
    #[error("{} ({:?})", .0.message(), .0.code())]
    Status(#[from] Status),
    #[error("the peer did not answer in time")]
    TimedOut,
    #[error(transparent)]
    Violation(#[from] Violation),
}

/// What to do about a [`LinkError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    /// The two ends disagree on what was sent: start a new sequence, then retry.
    Abandon,
    /// The life of the peer that the link leads to is over.
    Retire,
    /// Try again soon.
    Retry,
    /// Try again, but tell the operator and give it time.
    RetrySlowly,
}

impl LinkError {
    /// Another way may lead to the peer: on this one, it was not heard at all.
    fn is_of_the_way(&self) -> bool {
        match self {
            Self::Closed | Self::Connect(_) | Self::TimedOut => true,
            // What broke the connection is its source; what the peer says has none.
            Self::Status(status) => status.source().is_some(),
            _ => false,
        }
    }

    fn remedy(&self) -> Remedy {
        match self {
            Self::Closed | Self::Connect(_) | Self::Direct | Self::NewLife | Self::TimedOut => {
                Remedy::Retry
            }
            Self::Address(_) | Self::Frame => Remedy::RetrySlowly,
            Self::PeersNewLife(_) => Remedy::Retire,
            Self::Violation(_) => Remedy::Abandon,
            Self::Status(status) => match status.code() {
                Code::FailedPrecondition => Remedy::Retire,
                Code::InvalidArgument => Remedy::Abandon,
                Code::NotFound | Code::PermissionDenied | Code::Unimplemented => {
                    Remedy::RetrySlowly
                }
                _ => Remedy::Retry,
            },
        }
    }
}

/// The task ends when this is dropped and all its futures have ended. One connection has only a few.
struct OneTask(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl OneTask {
    fn spawn() -> Self {
        let (sender, futures) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        let all = UnboundedReceiverStream::new(futures).for_each_concurrent(None, |it| it);
        tokio::spawn(WhenWoken::new(Box::pin(all)));
        Self(sender)
    }
}

impl Executor<BoxFuture<'static, ()>> for OneTask {
    fn execute(&self, future: BoxFuture<'static, ()>) {
        let _runtime_is_stopping = self.0.send(future);
    }
}
