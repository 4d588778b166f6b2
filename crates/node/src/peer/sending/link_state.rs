use std::task::Waker;
use std::time::Duration;

use switchyard_registry::{Name, RegistrationId};
use tokio::time::Instant;

use super::window::{SendWindow, SequenceViolation};
use crate::peer::hello::WindowPosition;
use crate::peer::{Destination, Lineup, Parcel, ReturnReason, WindowLimits, proto};

/// Decides what happens to the parcels of one link as its connection comes and goes. Sans-IO.
#[derive(Debug)]
pub(crate) struct LinkState {
    pub(crate) window: SendWindow,
    pub(crate) phase: LinkPhase,
    /// The stream that may take parcels from the window once the phase is `Open`; 0: none.
    pub(crate) stream: u64,
    /// When the last connection ended, or the link began.
    pub(crate) lost_at: Instant,
    /// Wakes that stream.
    pub(crate) waker: Option<Waker>,
    /// Somebody waits until the window is empty.
    pub(crate) flushing: bool,
    /// How long newer stanzas wait for what the peer has and does not settle.
    reroute_timeout: Duration,
    /// How often parcels have left the window that nobody has taken over yet.
    pub(crate) returns_in_progress: u32,
    /// The present sequence, named after the stream that began it; none: the next stream does.
    /// The process counts its streams, so that no later link to the same node, in another life of
    /// it, can be taken for this one.
    session: Option<u64>,
}

/// Whether parcels can be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkPhase {
    /// Not connected, but perhaps soon: parcels wait until then.
    Waiting {
        /// When they no longer wait.
        until: Instant,
    },
    /// Not connected for longer than the grace period: parcels are refused.
    Down,
    /// Connected.
    Open,
    /// The peer's life is over. Final.
    Gone,
}

/// Parcels to hand back, with the reason.
pub(crate) type Returned = (Vec<Parcel>, ReturnReason);

impl LinkState {
    /// A new link, whose parcels wait for its first connection until then.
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

    /// Whether parcels are taken.
    pub(crate) fn is_reachable(&self) -> bool {
        matches!(self.phase, LinkPhase::Open | LinkPhase::Waiting { .. })
    }

    /// Whether somebody who was told to wait should try again.
    pub(crate) fn should_retry(&mut self, to: &Destination) -> bool {
        match self.is_reachable() {
            true => self.window.has_room(to),
            false => self.returns_in_progress == 0,
        }
    }

    /// Whether nothing for `names` can come back any more that would have to be sent elsewhere, but for the
    /// registrations that `is_retained`. Nobody waits for a peer that is not connected, nor for long for one that is: what
    /// it never had comes back at once, and the rest is overtaken.
    pub(crate) fn prepare_reroute(
        &mut self,
        names: &[Name],
        is_retained: impl Fn(RegistrationId, Lineup) -> bool,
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

    /// The peer is about to end: it takes no more, and has said what it has taken.
    pub(crate) fn on_peer_closing(&mut self) -> Returned {
        self.phase = LinkPhase::Down;
        self.stream = 0;
        self.window.mark_all_unsent();
        (self.window.drain_unsent(), ReturnReason::Unreachable)
    }

    /// A new stream is about to say hello: where the window stands.
    pub(crate) fn begin_stream(&mut self, stream: u64) -> WindowPosition {
        self.stream = stream;
        WindowPosition {
            session: *self.session.get_or_insert(stream),
            rejects_seen: self.window.rejects_seen(),
            sent_through: self.window.sent_through(),
        }
    }

    /// The peer serves the stream, and says what became of what was sent before. Adds what comes
    /// back to `returned`, also when it fails.
    pub(crate) fn on_welcome(
        &mut self,
        welcome: &proto::Welcome,
        returned: &mut Vec<Returned>,
    ) -> Result<(), SequenceViolation> {
        if self.phase == LinkPhase::Gone {
            return Ok(());
        }
        let undecided = self.window.drain_sent(welcome.known_after);
        returned.push((undecided, ReturnReason::PeerGone));
        for reject in &welcome.rejects {
            returned.extend(self.on_reject(reject)?);
        }
        self.window.on_resume(welcome)?;
        self.phase = LinkPhase::Open;
        Ok(())
    }

    /// The peer rejected a parcel.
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
            // A reason that only a later version knows is, like this one, worth another try.
            Reason::Overloaded | Reason::Unspecified => ReturnReason::Overloaded,
        };
        let rejected = self.window.on_reject(reject)?;
        Ok(rejected.map(|batch| (vec![batch], reason)))
    }

    /// The connection is lost, or was given up: parcels wait for the next until then.
    pub(crate) fn on_disconnect(&mut self, until: Instant) {
        self.stream = 0;
        self.window.clear_congestion();
        if self.phase == LinkPhase::Open {
            self.phase = LinkPhase::Waiting { until };
        }
    }

    /// Parcels have waited long enough. Those that may have arrived stay.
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

    /// The two ends do not agree on what was sent: the next stream starts a new sequence.
    pub(crate) fn reset_session(&mut self) -> Returned {
        self.session = None;
        self.window.begin_session();
        (self.window.drain_sent(u64::MAX), ReturnReason::PeerGone)
    }

    /// This node ends: the peer answers for what it has taken.
    pub(crate) fn close(&mut self) -> [Returned; 2] {
        self.window.forget_held();
        self.retire()
    }

    /// The peer's life is over.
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
