//! The gRPC `Link` service: authenticates a peer, then serves its stream of frames.
//!
//! Decides when a stream reports to its sender, so that one acknowledgement covers many stanzas.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{BoxFuture, select};
use futures::stream::{FuturesUnordered, StreamExt, unfold};
use futures::{FutureExt, Stream, stream};
use parking_lot::Mutex;
use switchyard_listener::system::HashSet;
use switchyard_listener::{ReceiptSink, WhenWoken};
use switchyard_registry::{Caller, Incarnation, NodeId, PeerGate};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use super::receivers::{LinkReceiver, LinkReceivers};
use super::relay::relay;
use super::settlements::{ReceiveError, Settlements, Unreported};
use crate::peer::hello::{HelloError, LinkStreamId};
use crate::peer::proto::link_response::Frame;
use crate::peer::proto::{DetourRequest, DetourResponse, LinkRequest, LinkResponse, link_request};
use crate::peer::sending::Links;
use crate::peer::{
    Destination, LinkCounters, LocalDelivery, LocalIncarnation, PeersConfig, frame, hello, proto,
};
use crate::telemetry::meters::Measurable;

/// How long a peer may take to send its first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How many frames that have already arrived are processed before one report covers them all.
const MAX_FRAMES_PER_REPORT: usize = 8;

/// The receiving end of all links to this node, for the server on `cluster.listen`.
#[derive(Clone)]
pub(crate) struct LinkService {
    pub(crate) config: Arc<PeersConfig>,
    pub(crate) incarnation: watch::Receiver<Option<LocalIncarnation>>,
    pub(crate) links: Arc<Links>,
    pub(crate) receivers: Arc<LinkReceivers>,
    pub(crate) local: Arc<dyn LocalDelivery>,
    pub(crate) counters: Arc<LinkCounters>,
    pub(crate) closed: CancellationToken,
}

impl LinkService {
    fn accept(
        &self,
        hello: &proto::Hello,
        requests: Streaming<LinkRequest>,
    ) -> Result<InboundLinkStream, HelloError> {
        let mut service = self.clone();
        let own = service.incarnation.borrow_and_update().clone();
        let accepted = hello::check(hello, &self.config, own.as_ref())?;
        let (receiver, welcome) = self
            .receivers
            .open(hello, &accepted, &self.local)
            .map_err(|_: ReceiveError| HelloError::Superseded)?;
        if let Some(link) = self.links.read().get(&accepted.sender) {
            link.note_inbound();
        }
        let stream = (receiver, accepted.stream);
        let incarnation = accepted.receiver;
        let removed = until_sender_removed(self.config.gate.clone(), accepted.sender);
        let removed = Box::pin(removed);
        Ok(InboundLinkStream::new(
            service,
            accepted.sender,
            incarnation,
            requests,
            stream,
            welcome,
            removed,
        ))
    }
}

#[tonic::async_trait]
impl proto::link_server::Link for LinkService {
    type OpenStream = Pin<Box<dyn Stream<Item = Result<LinkResponse, Status>> + Send>>;
    type DetourStream = Pin<Box<dyn Stream<Item = Result<DetourResponse, Status>> + Send>>;

    async fn open(
        &self,
        request: Request<Streaming<LinkRequest>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let caller = Caller::of(request.extensions());
        let mut requests = request.into_inner();
        let first = first_message(&mut requests).await?;
        let Some(link_request::Frame::Hello(hello)) = first.and_then(|request| request.frame)
        else {
            return Err(Status::invalid_argument(
                "the first request must be a hello",
            ));
        };
        let sender = hello.sender.as_ref().map_or("", |sender| &sender.name);
        check_sender(&self.config, &caller, &hello)?;
        match self.accept(&hello, requests) {
            Ok(incoming) => {
                debug!(peer = sender, "Peer opened its link");
                Ok(Response::new(Box::pin(incoming.into_responses())))
            }
            Err(refusal) => {
                debug!(peer = sender, %refusal, "Refused a link");
                Err(refusal.into())
            }
        }
    }

    async fn detour(
        &self,
        request: Request<Streaming<DetourRequest>>,
    ) -> Result<Response<Self::DetourStream>, Status> {
        let caller = Caller::of(request.extensions());
        let mut requests = request.into_inner();
        let DetourRequest { from, to, .. } =
            first_message(&mut requests).await?.unwrap_or_default();
        if let Some(gate) = &self.config.gate {
            gate.check_member(&caller, NodeId(from))?;
        }
        if to == self.config.node.0 {
            return Ok(Response::new(Box::pin(stream::empty())));
        }
        let link = self.links.read().get(&NodeId(to)).cloned();
        let link = link.ok_or_else(|| Status::unavailable(format!("no link to node {to}")))?;
        let connect_timeout = self.config.timings.connect;
        let closed = self.closed.clone().cancelled_owned();
        let removed = until_sender_removed(self.config.gate.clone(), NodeId(from));
        let end = select(Box::pin(closed), Box::pin(removed)).map(drop);
        let relayed = relay(link.address(), connect_timeout, requests, end);
        Ok(Response::new(Box::pin(relayed.await?)))
    }
}

/// Reads the first message of a stream, within [`HELLO_TIMEOUT`].
async fn first_message<T>(requests: &mut Streaming<T>) -> Result<Option<T>, Status> {
    timeout(HELLO_TIMEOUT, requests.message())
        .await
        .map_err(|_| Status::deadline_exceeded("no hello in time"))?
}

/// Completes when `sender` is removed from the cluster.
async fn until_sender_removed(gate: Option<PeerGate>, sender: NodeId) {
    match gate {
        Some(gate) => gate.until_removed(sender).await,
        None => std::future::pending().await,
    }
}

/// Checks that the sender is the cluster member whose name and id it claims (contract G1), because
/// its stanzas are written to components unchanged.
pub(crate) fn check_sender(
    config: &PeersConfig,
    caller: &Caller,
    hello: &proto::Hello,
) -> Result<(), Status> {
    let Some(gate) = &config.gate else {
        return Ok(());
    };
    let sender = hello.sender.clone().unwrap_or_default();
    let name = gate.check_member(caller, NodeId(sender.id))?;
    if name != sender.name {
        return Err(Status::permission_denied(format!(
            "node {} is called {name}, not {}",
            sender.id, sender.name
        )));
    }
    Ok(())
}

type MemberRemoval = Pin<Box<dyn Future<Output = ()> + Send>>;
type CongestionEnd = Pin<Box<dyn Future<Output = Destination> + Send>>;

/// The receiving side of one stream. It runs only while its responses are polled, and so ends when
/// the transport drops them.
struct InboundLinkStream {
    service: LinkService,
    sender: NodeId,
    ended: WhenWoken<BoxFuture<'static, Status>>,
    requests: Streaming<LinkRequest>,
    receiver: Arc<Mutex<LinkReceiver>>,
    settlements: Arc<Settlements>,
    stream: LinkStreamId,
    responses: VecDeque<LinkResponse>,
    /// Destinations that the sender was asked to pause.
    congested: HashSet<Destination>,
    /// Yields each of them when its congestion ends.
    relieved: FuturesUnordered<CongestionEnd>,
    schedule: AckSchedule,
    /// Fires when a report is due, or earlier.
    timer: Pin<Box<Sleep>>,
    /// A report must be sent now.
    due: bool,
    /// Completes when the sender is removed from the cluster. `None` once that has happened.
    removed: Option<WhenWoken<MemberRemoval>>,
    /// How the stream ends, once all responses are sent.
    end: Option<Result<(), Status>>,
}

impl InboundLinkStream {
    fn new(
        service: LinkService,
        sender: NodeId,
        incarnation: Incarnation,
        requests: Streaming<LinkRequest>,
        (receiver, stream): (Arc<Mutex<LinkReceiver>>, LinkStreamId),
        welcome: proto::Welcome,
        removed: MemberRemoval,
    ) -> Self {
        let settlements = Arc::clone(receiver.lock().settlements());
        Self {
            ended: WhenWoken::new(Box::pin(until_ended(service.clone(), incarnation))),
            service,
            sender,
            requests,
            receiver,
            settlements,
            stream,
            responses: VecDeque::from([response(Frame::Welcome(welcome))]),
            congested: HashSet::default(),
            relieved: FuturesUnordered::new(),
            schedule: AckSchedule::default(),
            timer: Box::pin(sleep(Duration::ZERO)),
            due: false,
            removed: Some(WhenWoken::new(removed)),
            end: None,
        }
    }

    fn into_responses(self) -> impl Stream<Item = Result<LinkResponse, Status>> + Send {
        unfold(self, |mut incoming| async move {
            let response = incoming.next().await?;
            Some((response, incoming))
        })
    }

    async fn next(&mut self) -> Option<Result<LinkResponse, Status>> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return Some(Ok(response));
            }
            if std::mem::take(&mut self.due) || self.end.is_some() && self.schedule.due().is_some()
            {
                if self.schedule.is_bulk() {
                    // Let the writers run before reading more.
                    tokio::task::yield_now().await;
                }
                self.schedule.reported(Instant::now());
                if let Err(error) = self.report() {
                    self.end = Some(Err(error.into()));
                }
                continue;
            }
            if let Some(end) = &mut self.end {
                return std::mem::replace(end, Ok(())).err().map(Err);
            }
            if let Err(status) = self.step().await {
                self.end = Some(Err(status));
            }
        }
    }

    /// Waits for the next event and handles it.
    async fn step(&mut self) -> Result<(), Status> {
        let (settlements, stream) = (&self.settlements, self.stream);
        tokio::select! {
            biased;
            status = &mut self.ended => {
                // At shutdown the components are already closed, so every batch has an outcome to
                // report.
                self.due |= self.service.closed.is_cancelled();
                Err(status)
            }
            () = until_removed(&mut self.removed), if self.removed.is_some() => {
                self.removed = None;
                Ok(())
            }
            Some(to) = self.relieved.next(), if !self.relieved.is_empty() => {
                self.congested.remove(&to);
                self.responses.push_back(congestion(&to, false));
                Ok(())
            }
            // Requests of a removed sender are not read. It still gets the outcomes of earlier
            // batches, and bounces the rest itself.
            request = self.requests.message(), if self.removed.is_some() => self.handle_requests(request),
            unreported = poll_fn(|cx| poll_due(cx, settlements, stream, &mut self.schedule, self.timer.as_mut())) => {
                self.due = true;
                Ok(unreported?)
            }
        }
    }

    /// Handles `request` and those that have already arrived after it.
    fn handle_requests(
        &mut self,
        request: Result<Option<LinkRequest>, Status>,
    ) -> Result<(), Status> {
        let mut next = Some(request);
        for taken in 1..=MAX_FRAMES_PER_REPORT {
            let Some(request) = next.take() else { break };
            let Some(LinkRequest { frame }) = request? else {
                self.end = Some(Ok(()));
                break;
            };
            self.handle_request(frame)?;
            if taken < MAX_FRAMES_PER_REPORT {
                next = self.requests.message().now_or_never();
            }
        }
        Ok(())
    }

    /// Queues the outcomes since the last report: the rejects, then one ack.
    fn report(&mut self) -> Result<(), ReceiveError> {
        let (report, through_seq) = self.receiver.lock().report(self.stream)?;
        let rejects = report.rejects.into_iter();
        self.responses
            .extend(rejects.map(|reject| response(Frame::Reject(reject))));
        let ack = proto::Ack {
            through_seq,
            written: report.written,
            partly_written: report.partly_written,
            undecided: report.undecided,
            // Nothing is read after this.
            closing: self.service.closed.is_cancelled(),
        };
        self.responses.push_back(response(Frame::Ack(ack)));
        Ok(())
    }

    fn handle_request(&mut self, frame: Option<link_request::Frame>) -> Result<(), Status> {
        match frame {
            Some(link_request::Frame::Batch(frame)) => self.receive(frame),
            Some(link_request::Frame::Hello(_)) => {
                Err(Status::invalid_argument("a second hello on one stream"))
            }
            // Unknown frames from later versions may be ignored.
            None => Ok(()),
        }
    }

    fn receive(&mut self, frame: proto::Batch) -> Result<(), Status> {
        let Self {
            service,
            receiver,
            settlements,
            ..
        } = self;
        let (stanzas, bytes) = service.counters.received.add(&frame);
        if let Some(link) = service.links.read().get(&self.sender) {
            link.meter().count_in(stanzas, bytes);
        }
        // A process that was suspended reads the frames in its socket buffers before it learns that
        // it was declared dead. The sender keeps them, and resends them in order if this
        // incarnation continues. Writers check again, in case the process is suspended right here.
        if !settlements.may_write() {
            return Err(Status::unavailable("this node's lease has expired"));
        }
        let ack_now = frame.ack_now;
        let result = receiver
            .lock()
            .receive(self.stream, frame, |to, delivery| {
                service.local.deliver(self.sender, to, delivery)
            })?;
        self.schedule.taken(bytes, Instant::now());
        self.due |= ack_now || self.schedule.is_bulk();
        for to in result.congested {
            self.note_congestion(to);
        }
        Ok(())
    }

    /// Asks the sender to pause `to` until its outbox has room again.
    fn note_congestion(&mut self, to: Destination) {
        if !self.congested.insert(to.clone()) {
            return;
        }
        self.responses.push_back(congestion(&to, true));
        let relieved = self.service.local.until_uncongested(&to);
        self.relieved.push(Box::pin(relieved.map(|()| to)));
    }
}

/// Completes when this node must end a stream that was opened to its incarnation `own`.
///
/// An expired lease need not end the incarnation: without a quorum no node is declared dead. The
/// sender then keeps its batches and reconnects.
async fn until_ended(mut service: LinkService, own: Incarnation) -> Status {
    loop {
        let changed = service
            .closed
            .run_until_cancelled(service.incarnation.changed())
            .await;
        if service.closed.is_cancelled() || !matches!(changed, Some(Ok(()))) {
            return Status::unavailable("this node is shutting down");
        }
        let current = service.incarnation.borrow_and_update();
        match current.as_ref().map(|it| it.incarnation) {
            None => return Status::unavailable("this node's lease has expired"),
            Some(incarnation) if incarnation == own => {}
            Some(_) => {
                let text = "the link is for a previous incarnation of this node";
                return Status::failed_precondition(text);
            }
        }
    }
}

/// Ready when a report is due.
fn poll_due(
    cx: &mut Context<'_>,
    settlements: &Settlements,
    stream: LinkStreamId,
    schedule: &mut AckSchedule,
    mut timer: Pin<&mut Sleep>,
) -> Poll<Result<(), ReceiveError>> {
    loop {
        let now = Instant::now();
        match settlements.unreported(stream, cx.waker())? {
            Unreported::Nothing => {}
            Unreported::Written => schedule.written(now),
            Unreported::Rejects => schedule.report_by(now),
        }
        match schedule.due() {
            None => return Poll::Pending,
            Some(due) if due <= now => return Poll::Ready(Ok(())),
            // A timer that fires too early is harmless, and saves most resets.
            Some(due) if due < timer.deadline() || timer.is_elapsed() => timer.as_mut().reset(due),
            Some(_) => {}
        }
        ready!(timer.as_mut().poll(cx));
    }
}

async fn until_removed(removed: &mut Option<WhenWoken<MemberRemoval>>) {
    match removed {
        Some(removed) => removed.await,
        None => std::future::pending().await,
    }
}

fn congestion(to: &Destination, congested: bool) -> LinkResponse {
    response(Frame::Congestion(proto::Congestion {
        destination: Some(frame::encode_destination(to)),
        congested,
    }))
}

fn response(frame: Frame) -> LinkResponse {
    LinkResponse { frame: Some(frame) }
}

impl From<ReceiveError> for Status {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Superseded => Self::aborted(error.to_string()),
            ReceiveError::Gap { .. }
            | ReceiveError::MalformedDestination
            | ReceiveError::UnknownDestination => Self::invalid_argument(error.to_string()),
        }
    }
}

/// The sender stops at 512 KiB for one destination, so larger amounts are reported at once.
const BULK_BYTES: u64 = 32 * 1024;
/// How long taken batches wait to share a report with written ones, which usually follows within 10
/// ms.
const TAKEN_DELAY: Duration = Duration::from_millis(25);
/// The minimum time between a report and the next one that written batches cause.
const WRITTEN_GAP: Duration = Duration::from_millis(5);

/// When the next report of a stream is due.
#[derive(Debug, Default)]
pub(super) struct AckSchedule {
    due: Option<Instant>,
    bytes: u64,
    reported_at: Option<Instant>,
}

impl AckSchedule {
    /// When the next report is due, if there is anything to report.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Whether the sender may be waiting for room.
    pub(super) fn is_bulk(&self) -> bool {
        self.bytes >= BULK_BYTES
    }

    pub(super) fn taken(&mut self, bytes: u64, now: Instant) {
        self.bytes += bytes;
        self.report_by(if self.is_bulk() {
            now
        } else {
            now + TAKEN_DELAY
        });
    }

    pub(super) fn written(&mut self, now: Instant) {
        self.report_by(self.reported_at.map_or(now, |it| it + WRITTEN_GAP));
    }

    pub(super) fn report_by(&mut self, deadline: Instant) {
        self.due = Some(self.due.map_or(deadline, |it| it.min(deadline)));
    }

    pub(super) fn reported(&mut self, now: Instant) {
        *self = Self {
            reported_at: Some(now),
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_reported_in_time_and_light_traffic_shares_reports() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut schedule, mut now) = (AckSchedule::default(), Instant::now());
            let (mut taken, mut written, mut bytes, mut last) = (None, None, 0, None);
            let largest = [300, 3_000, 100_000][seed as usize % 3];
            for _ in 0..2_000 {
                now += Duration::from_millis(1);
                if random.u8(..4) > 0 {
                    let size = random.u64(1..largest);
                    schedule.taken(size, now);
                    taken.get_or_insert(now);
                    bytes += size;
                }
                if random.u64(..=seed) == 0 {
                    schedule.written(now);
                    written.get_or_insert(now);
                }
                if schedule.due().is_some_and(|due| due <= now) {
                    let is_spaced = last.is_none_or(|last| now - last >= WRITTEN_GAP);
                    assert!(is_spaced || bytes >= BULK_BYTES, "seed {seed}");
                    schedule.reported(now);
                    (taken, written, bytes, last) = (None, None, 0, Some(now));
                }
                assert!(bytes < BULK_BYTES, "seed {seed}");
                assert!(taken.is_none_or(|at| now - at < TAKEN_DELAY), "seed {seed}");
                assert!(
                    written.is_none_or(|at| now - at < WRITTEN_GAP),
                    "seed {seed}"
                );
                assert_eq!(schedule.due().is_some(), taken.or(written).is_some());
            }
        }
    }
}
