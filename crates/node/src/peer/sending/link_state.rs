//! The state machine of an outgoing link.

use std::task::Waker;
use std::time::Duration;

use switchyard_registry::{Name, RegistrationId};
use tokio::time::Instant;

use super::window::{SendWindow, SequenceViolation};
use crate::peer::hello::WindowPosition;
use crate::peer::{Destination, InstanceSetHash, LinkBatch, ReturnReason, WindowLimits, proto};

/// Decides what happens to a link's batches as it connects and disconnects. Does no I/O.
#[derive(Debug)]
pub(crate) struct LinkState {
    pub(crate) window: SendWindow,
    pub(crate) phase: LinkPhase,
    /// The stream that may take batches from the window once the phase is `Open`. 0 means none.
    pub(crate) stream: u64,
    /// When the last connection ended, or the link was created.
    pub(crate) lost_at: Instant,
    /// Wakes `stream`.
    pub(crate) waker: Option<Waker>,
    /// A task is waiting for the window to empty.
    pub(crate) flushing: bool,
    /// How long newer stanzas wait for the peer to settle older batches before taking another
    /// route.
    reroute_timeout: Duration,
    /// Returns whose batches have left the window but have not been handed over yet.
    pub(crate) returns_in_progress: u32,
    /// The current sequence, identified by the stream that started it. If `None`, the next stream
    /// starts one. Stream numbers are unique in the process, so a link to a later incarnation of
    /// the same node cannot be mistaken for this one.
    session: Option<u64>,
}

/// The connection state of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkPhase {
    /// Disconnected, within the grace period: batches are queued.
    Waiting {
        /// The end of the grace period.
        until: Instant,
    },
    /// Disconnected for longer than the grace period: batches are refused.
    Down,
    /// Connected.
    Open,
    /// The peer's incarnation has ended. Final.
    Gone,
}

/// Batches to return, with the reason.
pub(crate) type Returned = (Vec<LinkBatch>, ReturnReason);

impl LinkState {
    /// Creates a link whose batches wait for the first connection until `until`.
    pub(crate) fn new(limits: WindowLimits, until: Instant, reroute_timeout: Duration) -> Self {
        Self {
            window: SendWindow::new(limits),
            phase: LinkPhase::Waiting { until },
            stream: 0,
            lost_at: until - reroute_timeout,
            waker: None,
            flushing: false,
            reroute_timeout,
            returns_in_progress: 0,
            session: None,
        }
    }

    /// Whether the link accepts batches.
    pub(crate) fn is_reachable(&self) -> bool {
        matches!(self.phase, LinkPhase::Open | LinkPhase::Waiting { .. })
    }

    /// Whether a sender that was refused should try again.
    pub(crate) fn should_retry(&mut self, to: &Destination) -> bool {
        match self.is_reachable() {
            true => self.window.has_room(to),
            false => self.returns_in_progress == 0,
        }
    }

    /// Whether no batch for `names` can still be returned for rerouting, except in flows for which
    /// `is_retained` is true.
    ///
    /// A connected peer gets `reroute_timeout` to settle them, a disconnected one no time. Then
    /// unsent batches are added to `returned`, and the rest are marked as overtaken.
    pub(crate) fn prepare_reroute(
        &mut self,
        names: &[Name],
        is_retained: impl Fn(RegistrationId, InstanceSetHash) -> bool,
        returned: &mut Vec<Returned>,
    ) -> bool {
        if self.returns_in_progress > 0 {
            return false;
        }
        let unsettled = self.window.flows.unsettled(names, is_retained);
        if unsettled.is_empty() {
            return true;
        }
        let flows = &mut self.window.flows;
        if self.phase == LinkPhase::Open && flows.should_wait_for(&unsettled, self.reroute_timeout)
        {
            return false;
        }
        let unsent = self.window.overtake(&unsettled);
        let is_settled = unsent.is_empty();
        returned.push((unsent, ReturnReason::Unreachable));
        is_settled
    }

    /// Handles the final ack of a peer that is stopping. It has reported every batch that it took,
    /// so the others count as unsent.
    pub(crate) fn on_peer_closing(&mut self) -> Returned {
        self.phase = LinkPhase::Down;
        self.stream = 0;
        self.window.mark_all_unsent();
        (self.window.drain_unsent(), ReturnReason::Unreachable)
    }

    /// Starts a stream, and returns the window position for its hello.
    pub(crate) fn begin_stream(&mut self, stream: u64) -> WindowPosition {
        self.stream = stream;
        WindowPosition {
            session: *self.session.get_or_insert(stream),
            rejects_seen: self.window.rejects_seen(),
            sent_through: self.window.sent_through(),
        }
    }

    /// Handles the peer's welcome, which reports the outcomes of earlier batches. Adds returned
    /// batches to `returned`, even on error.
    pub(crate) fn on_welcome(
        &mut self,
        welcome: &proto::Welcome,
        returned: &mut Vec<Returned>,
    ) -> Result<(), SequenceViolation> {
        // It can be the response to a stream that was given up.
        if self.phase == LinkPhase::Gone || (self.phase, self.session) == (LinkPhase::Down, None) {
            return Ok(());
        }
        let undecided = self.window.drain_sent(welcome.known_after);
        returned.push((undecided, ReturnReason::PeerGone));
        for reject in &welcome.rejects {
            returned.extend(self.on_reject(reject)?);
        }
        self.window.on_resume(welcome)?;
        returned.push((self.window.drain_fenced(), ReturnReason::PeerGone));
        self.phase = LinkPhase::Open;
        Ok(())
    }

    /// Handles a reject, and yields the batch to return, if any.
    pub(crate) fn on_reject(
        &mut self,
        reject: &proto::Reject,
    ) -> Result<Option<Returned>, SequenceViolation> {
        use proto::reject::Reason;
        let reason = match reject.reason() {
            Reason::NotHere => ReturnReason::NotHere,
            Reason::Denied if reject.filtered => ReturnReason::Filtered,
            Reason::Denied => ReturnReason::Denied,
            Reason::Lost => ReturnReason::Lost,
            Reason::Unacknowledged => ReturnReason::PeerGone,
            // An unknown reason from a later version is treated as retryable too.
            Reason::Overloaded | Reason::Unspecified => ReturnReason::Overloaded,
        };
        let rejected = self.window.on_reject(reject)?;
        Ok(rejected.map(|batch| (vec![batch], reason)))
    }

    /// Handles a lost or closed connection. Batches wait for the next one until `until`.
    pub(crate) fn on_disconnect(&mut self, until: Instant) {
        self.stream = 0;
        self.window.clear_congestion();
        if self.phase == LinkPhase::Open {
            self.phase = LinkPhase::Waiting { until };
        }
    }

    /// Ends the grace period and returns the unsent batches. Sent ones stay, since they may have
    /// arrived.
    pub(crate) fn expire_grace(&mut self) -> Returned {
        if matches!(self.phase, LinkPhase::Waiting { .. }) {
            self.phase = LinkPhase::Down;
        }
        let unsent = match self.phase {
            LinkPhase::Down => self.window.drain_unsent(),
            _ => Vec::new(),
        };
        (unsent, ReturnReason::Unreachable)
    }

    /// Makes the next stream start a new sequence, because the two ends disagree on what was sent.
    pub(crate) fn reset_session(&mut self) -> Returned {
        self.session = None;
        self.window.begin_session();
        (self.window.drain_sent(u64::MAX), ReturnReason::PeerGone)
    }

    /// Stops waiting for the outcomes of the sent batches, if the link is down. It can still reconnect.
    pub(crate) fn give_up_sent(&mut self) -> Option<Returned> {
        (self.phase == LinkPhase::Down && self.is_stuck()).then(|| {
            self.stream = 0;
            self.reset_session()
        })
    }

    /// Whether [`Self::close`] would return any batch.
    pub(crate) fn is_stuck(&self) -> bool {
        !self.window.is_empty() || self.phase != LinkPhase::Open && self.window.held().0 > 0
    }

    /// Ends the link because this node is stopping. A connected peer is responsible for the batches
    /// that it has taken. Any other may have died with them.
    pub(crate) fn close(&mut self) -> [Returned; 2] {
        if self.phase == LinkPhase::Open {
            self.window.forget_held();
        }
        self.retire()
    }

    /// Ends the link because the peer's incarnation has ended.
    pub(crate) fn retire(&mut self) -> [Returned; 2] {
        self.phase = LinkPhase::Gone;
        self.stream = 0;
        self.window.clear_congestion();
        [
            (self.window.drain_sent(u64::MAX), ReturnReason::PeerGone),
            (self.window.drain_unsent(), ReturnReason::Unreachable),
        ]
    }
}
