//! The shared handle of an outgoing link, which adds locking, wake-ups and statistics to
//! [`LinkState`].

use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use strum::VariantArray;
use switchyard_listener::system::HashMap;
use switchyard_listener::{Backlog, Delivery, Meter, Outbox, Timestamp};
use switchyard_registry::{Name, NodeId, PeerAddress, RegistrationId};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::link_state::{LinkPhase, LinkState, Returned};
use super::window::SequenceViolation;
use crate::peer::hello::{LinkPeer, WindowPosition};
use crate::peer::{
    Destination, InstanceSetHash, LinkBatch, PeersConfig, ReturnReason, ReturnSink, proto,
};
use crate::signal::Signal;
use crate::telemetry::meters::Measurable;
use crate::telemetry::metrics::Count;

/// Changes on any link of a node.
#[derive(Debug, Default)]
pub(crate) struct LinkEvents {
    /// A link connected, disconnected or ended.
    pub(crate) phases: Signal,
    /// Batches in flight were acknowledged or returned.
    pub(crate) progress: Signal,
}

/// All outgoing links of a node, by peer.
pub(crate) type Links = RwLock<HashMap<NodeId, Arc<PeerLink>>>;

/// The outgoing link to one incarnation of a peer. It survives reconnects.
pub(crate) struct PeerLink {
    peer: LinkPeer,
    address: Mutex<String>,
    state: Mutex<LinkState>,
    /// Wakes the senders that wait for room, by destination. Thousands of others may be stalled.
    /// Locked after `state`.
    blocked: Mutex<HashMap<Name, Arc<Notify>>>,
    /// Notified when [`Self::flushed`] should check again.
    changed: Notify,
    /// Ends the backoff before the next reconnect.
    pub(super) retry_now: Notify,
    returns: Arc<dyn ReturnSink>,
    counters: Arc<LinkCounters>,
    events: Arc<LinkEvents>,
    retired: CancellationToken,
    /// Also counts the traffic that arrives from this peer.
    meter: Arc<Meter>,
    tls: Option<&'static str>,
    pub(super) current: Mutex<Option<OpenChannel>>,
    /// The bytes that its connections have received. An idle peer sends some every second.
    pub(crate) bytes_heard: Arc<Count>,
}

/// The connection of an open link.
#[derive(Debug, Clone)]
pub(super) struct OpenChannel {
    pub(super) channel: Channel,
    pub(super) is_relayed: bool,
}

/// Why a link refused a batch. Contains the batch.
#[derive(Debug)]
pub(crate) enum SendError {
    /// The link's window is full, or the destination is congested: wait for room.
    Full(LinkBatch),
    /// The peer is gone, or has been unreachable for longer than the grace period.
    Unreachable(LinkBatch),
}

/// A snapshot of a link, for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkStatus {
    pub(crate) peer: LinkPeer,
    /// Whether the link is connected.
    pub(crate) open: bool,
    /// Batches that the peer has not taken yet.
    pub(crate) batches: usize,
    /// Bytes of stanzas in them.
    pub(crate) bytes: usize,
    /// Batches that the peer has taken but not written to their components.
    pub(crate) held_batches: usize,
    /// Bytes of stanzas in them.
    pub(crate) held_bytes: usize,
}

impl Measurable for PeerLink {
    fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    fn backlog(&self) -> Option<Backlog> {
        let state = self.state.lock();
        (state.phase != LinkPhase::Gone).then(|| state.window.backlog())
    }
}

impl PeerLink {
    pub(crate) fn new(
        peer: LinkPeer,
        address: String,
        config: &PeersConfig,
        returns: Arc<dyn ReturnSink>,
        counters: Arc<LinkCounters>,
        events: Arc<LinkEvents>,
    ) -> Self {
        let grace = config.timings.grace;
        let until = Instant::now() + grace;
        let mut state = LinkState::new(config.window, until, grace);
        state.window.charge_to(Arc::clone(&config.outboxes));
        Self {
            current: Mutex::default(),
            bytes_heard: Arc::default(),
            peer,
            address: Mutex::new(address),
            state: Mutex::new(state),
            blocked: Mutex::default(),
            changed: Notify::new(),
            retry_now: Notify::new(),
            returns,
            counters,
            events,
            retired: CancellationToken::new(),
            meter: Arc::default(),
            // Nodes use only TLS 1.3 with each other.
            tls: config.dialer.proves_names().then_some("1.3"),
        }
    }

    pub(crate) fn peer(&self) -> &LinkPeer {
        &self.peer
    }

    /// Queues `batch`. The link is then responsible for it: it is delivered, or handed to
    /// [`ReturnSink`].
    ///
    /// # Errors
    ///
    /// If there is no room, or the peer is unreachable.
    #[expect(
        clippy::result_large_err,
        reason = "what is refused goes back as it is: a box would cost an allocation for each"
    )]
    pub(crate) fn try_send(&self, batch: LinkBatch) -> Result<(), SendError> {
        let mut state = self.state.lock();
        if !state.is_reachable() {
            return Err(SendError::Unreachable(batch));
        }
        if let Err(batch) = state.window.push(batch) {
            self.meter.set_full(state.window.blocks_senders());
            return Err(SendError::Full(batch));
        }
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Completes when a send should be retried after a [`SendError`].
    pub(crate) async fn wait_for_room(&self, to: &Destination) {
        loop {
            let room = {
                let mut state = self.state.lock();
                if state.should_retry(to) {
                    return;
                }
                let mut blocked = self.blocked.lock();
                Arc::clone(blocked.entry(to.name.clone()).or_default()).notified_owned()
            };
            room.await;
        }
    }

    /// A counter that changes whenever the component `to` makes progress.
    pub(crate) fn progress(&self, to: &Destination) -> u64 {
        self.state.lock().window.flows.progress(to)
    }

    /// Whether the link is connected.
    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().phase == LinkPhase::Open
    }

    /// The link's connection while it goes through a relay. A direct call would not arrive then.
    pub(crate) fn relayed_channel(&self) -> Option<Channel> {
        let current = self.current.lock().clone()?;
        current.is_relayed.then_some(current.channel)
    }

    /// Whether the link has ended, or has been disconnected for longer than the grace period.
    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state.lock().phase, LinkPhase::Down | LinkPhase::Gone)
    }

    /// The peer has opened its own link, so its stanzas will need this one for their replies.
    pub(crate) fn note_inbound(&self) {
        if self.is_down() {
            self.retry_now.notify_one();
        }
    }

    /// When its connection ended, if it [is down](Self::is_down).
    pub(crate) fn down_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        (!state.is_reachable()).then_some(state.lost_at)
    }

    /// Whether the peer has yet to take stanzas from the connection of `outbox`.
    pub(crate) fn has_batches_from(&self, outbox: &Arc<Outbox>) -> bool {
        self.state.lock().window.has_batches_from(outbox)
    }

    /// Whether the peer has yet to write stanzas from the connection of `outbox`.
    pub(crate) fn has_unwritten_from(&self, outbox: &Arc<Outbox>) -> bool {
        self.state.lock().window.has_unwritten_from(outbox)
    }

    /// Takes back the batches from the connection of `outbox` that wait for the link to reconnect.
    pub(crate) fn recall(&self, outbox: &Arc<Outbox>) -> Vec<LinkBatch> {
        let recalled = self.update(|state| match state.phase {
            LinkPhase::Waiting { .. } => state.window.recall(outbox),
            LinkPhase::Down | LinkPhase::Gone | LinkPhase::Open => Vec::new(),
        });
        if !recalled.is_empty() {
            self.events.progress.raise();
        }
        recalled
    }

    /// Gives up the batches from the connection of `outbox`, unless the link is connected. Returns them
    /// to be bounced, although they may have arrived.
    pub(crate) fn abandon(&self, outbox: &Arc<Outbox>) -> Vec<Delivery> {
        let mut state = self.state.lock();
        match state.phase {
            LinkPhase::Open => Vec::new(),
            _ => state.window.abandon(outbox),
        }
    }

    /// Whether the peer has yet to write replies that were created by `time`.
    pub(crate) fn has_replies_until(&self, time: Timestamp) -> bool {
        self.state.lock().window.has_replies_until(time)
    }

    /// Whether the link may still return batches to be rerouted.
    pub(crate) fn is_busy(&self) -> bool {
        let state = self.state.lock();
        state.returns_in_progress > 0 || !state.window.is_idle()
    }

    /// Prepares for newer stanzas to `names` to take another route. Returns the unsent batches and
    /// marks the rest as overtaken, except in flows for which `is_retained` is true.
    ///
    /// False means that the caller must wait, because batches may still be returned for rerouting.
    /// A connected peer settles them soon, and a disconnected one is not waited for.
    pub(crate) fn prepare_reroute(
        &self,
        names: &[Name],
        is_retained: impl Fn(RegistrationId, InstanceSetHash) -> bool,
    ) -> bool {
        if !self.is_busy() {
            return true;
        }
        self.update_and_return(|state, returned| {
            state.prepare_reroute(names, is_retained, returned)
        })
    }

    /// Whether batches for `names` are in flight, or any batches are being returned.
    pub(crate) fn has_in_flight(&self, names: &[Name]) -> bool {
        let state = self.state.lock();
        state.returns_in_progress > 0 || state.window.flows.has_in_flight(names)
    }

    pub(crate) fn status(&self) -> LinkStatus {
        let state = self.state.lock();
        let (batches, bytes) = state.window.size();
        let (held_batches, held_bytes) = state.window.held();
        LinkStatus {
            peer: self.peer.clone(),
            open: state.phase == LinkPhase::Open,
            batches,
            bytes,
            held_batches,
            held_bytes,
        }
    }

    /// Completes when every batch has been taken or returned, or the peer is unreachable.
    pub(crate) async fn flushed(&self) {
        self.state.lock().flushing = true;
        self.wait_until(|state| state.window.is_empty() || !state.is_reachable())
            .await;
    }

    /// Whether [`Self::close`] would return any batch.
    pub(crate) fn is_stuck(&self) -> bool {
        self.state.lock().is_stuck()
    }

    /// Returns the batches whose outcome is unknown, if the link is down.
    pub(crate) fn give_up_sent(&self) {
        self.update_and_return(|state, returned| returned.extend(state.give_up_sent()));
    }

    /// Ends the link because the peer's incarnation has ended. Returns all remaining batches.
    pub(crate) fn retire(&self) {
        self.end(LinkState::retire);
    }

    /// Ends the link because this node is stopping. Returns the batches that no connected peer has
    /// taken.
    pub(crate) fn close(&self) {
        self.end(LinkState::close);
    }

    fn end(&self, change: impl FnOnce(&mut LinkState) -> [Returned; 2]) {
        self.update_and_return(|state, returned| {
            returned.extend(change(state));
            self.retired.cancel();
        });
    }

    /// Cancelled when the link ends permanently.
    pub(crate) fn retired(&self) -> &CancellationToken {
        &self.retired
    }

    /// Where the peer listens.
    pub(crate) fn address(&self) -> String {
        self.address.lock().clone()
    }

    /// The peer's address and name, for dialing.
    pub(crate) fn peer_address(&self) -> PeerAddress {
        PeerAddress {
            address: self.address(),
            name: Some(self.peer.name.clone()),
        }
    }

    /// Sets the address for the next connection attempt.
    pub(crate) fn set_address(&self, address: String) {
        *self.address.lock() = address;
    }

    /// When the grace period expires, if the link is waiting for a connection.
    pub(crate) fn grace_deadline(&self) -> Option<Instant> {
        match self.state.lock().phase {
            LinkPhase::Waiting { until } => Some(until),
            LinkPhase::Down | LinkPhase::Gone | LinkPhase::Open => None,
        }
    }

    pub(crate) fn begin_stream(&self, stream: u64) -> WindowPosition {
        self.update(|state| state.begin_stream(stream))
    }

    pub(crate) fn on_welcome(&self, welcome: &proto::Welcome) -> Result<(), SequenceViolation> {
        let result = self.update_and_return(|state, returned| state.on_welcome(welcome, returned));
        self.counters.opened.add(1);
        result
    }

    pub(crate) fn on_ack(&self, ack: &proto::Ack) -> Result<(), SequenceViolation> {
        let acknowledge = |state: &mut LinkState| match state.phase {
            LinkPhase::Open => state.window.on_ack(ack),
            LinkPhase::Down | LinkPhase::Gone | LinkPhase::Waiting { .. } => Ok(()),
        };
        if !ack.closing {
            let acknowledged = self.update(acknowledge);
            self.events.progress.raise();
            return acknowledged;
        }
        self.update_and_return(|state, returned| {
            acknowledge(state)?;
            returned.push(state.on_peer_closing());
            Ok(())
        })
    }

    pub(crate) fn on_reject(&self, reject: &proto::Reject) -> Result<(), SequenceViolation> {
        self.update_and_return(|state, returned| {
            if state.phase == LinkPhase::Open {
                returned.extend(state.on_reject(reject)?);
            }
            Ok(())
        })
    }

    pub(crate) fn set_congested(&self, to: &Destination, congested: bool) {
        self.update(|state| {
            if state.phase == LinkPhase::Open {
                state.window.set_congested(to, congested);
            }
        });
    }

    pub(crate) fn on_disconnect(&self, grace: Duration) {
        self.update(|state| state.on_disconnect(Instant::now() + grace));
    }

    pub(crate) fn expire_grace(&self) {
        self.update_and_return(|state, returned| returned.push(state.expire_grace()));
    }

    pub(crate) fn reset_session(&self) {
        self.update_and_return(|state, returned| returned.push(state.reset_session()));
    }

    /// The next frame for `stream`, or `None` if that is no longer the link's stream.
    pub(crate) fn poll_frame(
        &self,
        stream: u64,
        max_bytes: usize,
        waker: &Waker,
    ) -> Poll<Option<proto::Batch>> {
        let mut state = self.state.lock();
        if state.stream != stream {
            return Poll::Ready(None);
        }
        if state.phase == LinkPhase::Open
            && let Some(frame) = state.window.take_frame(max_bytes)
        {
            drop(state);
            let (stanzas, bytes) = self.counters.sent.add(&frame);
            self.meter.count_out(stanzas, bytes);
            return Poll::Ready(Some(frame));
        }
        state.waker = Some(waker.clone());
        Poll::Pending
    }

    /// Whether some batches have not been passed to a stream.
    #[cfg(test)]
    pub(crate) fn has_unsent(&self) -> bool {
        self.state.lock().window.has_unsent()
    }

    /// Changes the state, then wakes the tasks that wait for the change. Not for the hot path.
    fn update<T>(&self, change: impl FnOnce(&mut LinkState) -> T) -> T {
        let mut state = self.state.lock();
        let before = (state.phase, state.stream);
        let result = change(&mut state);
        state.window.recount();
        let needs_wakeup = state.window.take_wakeup()
            || (state.flushing && state.window.is_empty())
            || before.0 != state.phase;
        let relieved = state.window.take_relieved();
        let waker = (before != (state.phase, state.stream))
            .then(|| state.waker.take())
            .flatten();
        let is_changed = (before.0 == LinkPhase::Open) != (state.phase == LinkPhase::Open);
        if needs_wakeup {
            self.meter.set_full(state.window.blocks_senders());
        }
        match (is_changed, state.phase) {
            (true, LinkPhase::Open) => self.meter.connected(self.address(), self.tls),
            (true, _) => {
                state.lost_at = Instant::now();
                self.meter.disconnected();
            }
            (false, _) => {}
        }
        // Under the lock, so that no cached route outlives the phase it was resolved in.
        if before.0 != state.phase {
            self.events.phases.raise();
        }
        drop(state);
        if needs_wakeup {
            self.wake_all();
        }
        for name in relieved {
            if let Some(room) = self.blocked.lock().remove(&name) {
                room.notify_waiters();
            }
        }
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    fn wake_all(&self) {
        let blocked = std::mem::take(&mut *self.blocked.lock());
        blocked.values().for_each(|room| room.notify_waiters());
        self.changed.notify_waiters();
    }

    async fn wait_until(&self, reached: impl Fn(&mut LinkState) -> bool) {
        loop {
            let mut notified = pin!(self.changed.notified());
            // Registered before the check, so that no change between the two is missed.
            notified.as_mut().enable();
            if reached(&mut self.state.lock()) {
                return;
            }
            notified.await;
        }
    }

    /// Changes the state, then passes the returned batches to [`ReturnSink`]. In between,
    /// [`Self::prepare_reroute`] sees the return in progress, so newer stanzas cannot overtake
    /// them.
    fn update_and_return<T>(
        &self,
        change: impl FnOnce(&mut LinkState, &mut Vec<Returned>) -> T,
    ) -> T {
        let mut returned: Vec<Returned> = Vec::new();
        let result = self.update(|state| {
            let result = change(state, &mut returned);
            returned.retain(|(batches, _)| !batches.is_empty());
            state.returns_in_progress += u32::from(!returned.is_empty());
            result
        });
        if !returned.is_empty() {
            for (batches, reason) in returned {
                let stanzas = batches.iter().map(|it| u64::from(it.delivery.count)).sum();
                self.counters.returned[reason as usize].add(stanzas);
                self.meter.count_refused(reason.into(), stanzas);
                self.returns.returned(&self.peer, batches, reason);
            }
            let mut state = self.state.lock();
            state.returns_in_progress -= 1;
            let is_reachable = state.is_reachable();
            drop(state);
            self.events.progress.raise();
            // The senders to an unreachable peer wait for its returns.
            if !is_reachable {
                self.wake_all();
            }
        }
        result
    }
}

/// Totals over all links of this node.
#[derive(Debug, Default)]
pub(crate) struct LinkCounters {
    /// How often a link to a peer was opened.
    pub(crate) opened: Count,
    /// Sent to peers, including retransmissions.
    pub(crate) sent: TrafficCounters,
    /// Received from peers, including retransmissions.
    pub(crate) received: TrafficCounters,
    /// Returned stanzas, indexed by [`ReturnReason`].
    pub(crate) returned: [Count; ReturnReason::VARIANTS.len()],
}

/// Stanzas and their bytes.
#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    pub(crate) stanzas: Count,
    pub(crate) bytes: Count,
}

impl TrafficCounters {
    /// Counts the stanzas and bytes of `frame`, and returns both numbers.
    pub(crate) fn add(&self, frame: &proto::Batch) -> (u64, u64) {
        let batches = frame.parcels.iter();
        let stanzas = batches.clone().map(|batch| u64::from(batch.count)).sum();
        let bytes = batches.map(|batch| batch.stanzas.len() as u64).sum();
        self.stanzas.add(stanzas);
        self.bytes.add(bytes);
        (stanzas, bytes)
    }
}
