//! The protocol state of one connection to a node.
//!
//! A component's stanzas that no node has acknowledged.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use quick_xml::escape::escape as escape_text;
use tokio::time::Instant;

use super::elements::{FramedElement, RS, SM};
use super::fifo::Fifo;
use super::inbound::InboundBuffer;
use super::lease::{CommandLease, NodeClock};
use crate::component::unfit_element;
use crate::connector::failure::StreamFailure;
use crate::guard::Printable;
use crate::timers::{
    COMMAND_LEASE, HEARTBEAT_INTERVAL, ISOLATION_EXPIRY, MIN_ISOLATION, MIN_STAY, NODE_SUSPECTED,
    SUSPICION_TIMEOUT,
};
use crate::xmpp::Tree;
use crate::xmpp::xml::escape;

/// Further stanzas stay in the queue while this much is unwritten.
const MAX_UNWRITTEN: usize = 64 * 1024;
/// One stalled receiver delays all acknowledgements, so this is large enough for other traffic to
/// continue.
pub(super) const MAX_UNACKNOWLEDGED: usize = 16 * 1024 * 1024;
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// An acknowledgement is sent after this delay, or once the component has taken `ACK_BYTES`.
const ACK_DELAY: Duration = Duration::from_millis(15);
const ACK_BYTES: u64 = 32 * 1024;
/// If the newest timestamp is older than this while input arrives, the next waits behind stanzas.
const LATE_HEARTBEAT: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_millis(150));

/// When the connector sends an `<a/>` that acknowledges nothing new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Heartbeats {
    Never,
    /// While an element is arriving, so that the node does not blame the component for the delay.
    DuringInput,
    /// All the time, so that the node notices a frozen connector.
    Always,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkStage {
    Open,
    /// `<move/>` has arrived.
    Pausing,
    /// `<paused/>` is queued.
    Paused,
    /// `<end/>` is queued. The node flushes its stanzas, and still needs their acknowledgement.
    Ending,
    /// The stream's end tag is queued.
    Closed,
}

#[derive(Debug, Clone, Copy)]
enum NodeLiveness {
    Active(Instant),
    Suspected(Instant),
    Silent,
}

pub(super) struct NodeLink {
    pub(super) is_resumable: bool,
    /// A resumption was attempted elsewhere, so `conflict` may only mean that it fenced this
    /// connection.
    pub(super) may_be_fenced: bool,
    pub(super) unwritten: Fifo,
    /// How much of the next stanza was passed on before its end arrived. Nothing else can be sent
    /// meanwhile.
    pub(super) begun: usize,
    /// The latest `<run/>`.
    pub(super) lease: Option<CommandLease>,
    pub(super) clock: NodeClock,
    /// When the newest timestamp on this connection was sent.
    stamped_at: Option<Instant>,
    /// The key with which a second connection gets the same leases.
    lease_key: Option<String>,
    /// When the node's heartbeats were last seen to be late.
    late_at: Option<Instant>,
    heartbeats: Heartbeats,
    heartbeat_at: Option<Instant>,
    /// The bytes that have arrived since the negotiation.
    received: u64,
    /// The text of a new `<rooms/>`.
    pub(super) rooms: Option<String>,
    /// A `<reconnect/>` has arrived.
    pub(super) must_reconnect: bool,
    has_requested_drain: bool,
    has_explained: bool,
    /// The text of the latest `<unfit/>`.
    reported: Option<String>,
    stage: LinkStage,
    liveness: NodeLiveness,
    opened_at: Instant,
    /// When the first and the latest `<isolated/>` of the current series arrived.
    isolated: Option<(Instant, Instant)>,
    /// The node's last `h`.
    acknowledged: u32,
    is_request_needed: bool,
    next_request: Instant,
    /// The last `h` that was sent, and how much the component had taken by then.
    last_ack: (u32, u64),
    ack_due: Option<Instant>,
    /// The stanzas that the node has returned in a move, and how many are still to come.
    unsent: OutboundBuffer,
    unsent_left: usize,
}

impl NodeLink {
    /// Starts with the stanzas that the previous node did not acknowledge.
    pub(super) fn new(is_resumable: bool, outbound: &OutboundBuffer, now: Instant) -> Self {
        let mut unwritten = Fifo::default();
        let count = outbound.sent_count();
        if count > 0 {
            unwritten.push(format!("<uncertain xmlns='{RS}' count='{count}'/>").as_bytes());
            unwritten.push(outbound.sent());
        }
        Self {
            is_resumable,
            may_be_fenced: false,
            unwritten,
            begun: 0,
            lease: None,
            stamped_at: None,
            lease_key: None,
            late_at: None,
            heartbeats: Heartbeats::Never,
            heartbeat_at: None,
            received: 0,
            rooms: None,
            must_reconnect: false,
            clock: NodeClock::Unset { last_input: now },
            has_requested_drain: false,
            has_explained: false,
            reported: None,
            stage: LinkStage::Open,
            liveness: NodeLiveness::Active(now),
            opened_at: now,
            isolated: None,
            acknowledged: 0,
            is_request_needed: count > 0,
            next_request: now,
            last_ack: (0, 0),
            ack_due: None,
            unsent: OutboundBuffer::default(),
            unsent_left: 0,
        }
    }

    pub(super) fn start_heartbeats(&mut self, heartbeats: Heartbeats, now: Instant) {
        self.heartbeats = heartbeats;
        self.heartbeat_at = (heartbeats == Heartbeats::Always).then_some(now + HEARTBEAT_INTERVAL);
    }

    /// Follows the handling of `bytes` of input. An incomplete TLS record has none.
    pub(super) fn note_input(&mut self, bytes: usize, is_incomplete: bool, now: Instant) {
        self.received += bytes as u64;
        if is_incomplete && self.heartbeats != Heartbeats::Never {
            self.heartbeat_at.get_or_insert(now + HEARTBEAT_INTERVAL);
        }
        if self.stamped_at.is_some_and(|at| now > at + LATE_HEARTBEAT) {
            self.late_at = Some(now);
        }
    }

    /// The key for a second connection, while the leases on this one come late.
    pub(super) fn late_leases(&self, now: Instant) -> Option<&str> {
        let is_late = self.late_at.is_some_and(|at| now < at + COMMAND_LEASE)
            && self.lease != Some(CommandLease::Unlimited)
            && self.stage == LinkStage::Open;
        self.lease_key.as_deref().filter(|_| is_late)
    }

    /// Handles an element of that second connection.
    pub(super) fn receive_copy(&mut self, element: &Tree, now: Instant) {
        self.note_activity(now);
        if let Some((_, Some(end))) = self.read_timestamp(element, now)
            && !matches!(self.lease, Some(CommandLease::Until(known)) if end < known)
        {
            self.lease = Some(CommandLease::Until(end));
        }
    }

    /// When a `<run/>` or `<clock/>` was sent, and when its lease ends.
    fn read_timestamp(
        &mut self,
        element: &Tree,
        now: Instant,
    ) -> Option<(Instant, Option<Instant>)> {
        let at = Duration::from_millis(element.attribute("at")?.parse().ok()?);
        let sent = self.clock.sent(at, now)?;
        let lease = element
            .attribute("lease")
            .and_then(|it| it.parse::<u32>().ok());
        Some((
            sent,
            lease.map(|it| sent + Duration::from_millis(it.into())),
        ))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.stage == LinkStage::Closed
    }

    /// Whether the node has been told to end the instance.
    pub(super) const fn is_ending(&self) -> bool {
        matches!(self.stage, LinkStage::Ending | LinkStage::Closed)
    }

    pub(super) const fn is_silent(&self) -> bool {
        matches!(self.liveness, NodeLiveness::Silent)
    }

    pub(super) fn is_isolated(&self) -> bool {
        let is_lasting = |(first, latest)| {
            latest >= first + MIN_ISOLATION && latest >= self.opened_at + MIN_STAY
        };
        self.isolated.is_some_and(is_lasting) && self.stage == LinkStage::Open
    }

    /// Whether a command that waits for a lease cannot get one on this connection.
    pub(super) fn is_stale(&self) -> bool {
        self.clock == NodeClock::Unknown && self.lease.is_none() && self.stage == LinkStage::Open
    }

    pub(super) const fn note_activity(&mut self, now: Instant) {
        self.liveness = NodeLiveness::Active(now);
    }

    /// Handles an element from the node. Returns the error if it is a stream error.
    pub(super) fn receive(
        &mut self,
        element: &FramedElement<'_>,
        (inbound, outbound): (&mut InboundBuffer, &mut OutboundBuffer),
        now: Instant,
    ) -> Option<StreamFailure> {
        match element.as_control() {
            Some(error) if element.stanza.is_stream_error() => {
                return Some(StreamFailure::read(&error));
            }
            Some(control) if self.is_resumable => {
                self.control(&control, (inbound, outbound), now);
            }
            _ if self.unsent_left > 0 => {
                self.unsent_left -= 1;
                self.unsent.push(element.bytes());
            }
            _ => inbound.push_stanza(element, now),
        }
        None
    }

    fn control(
        &mut self,
        element: &Tree,
        (inbound, outbound): (&mut InboundBuffer, &mut OutboundBuffer),
        now: Instant,
    ) {
        let number = |name| {
            element
                .attribute(name)
                .and_then(|it| it.parse::<u32>().ok())
        };
        match (element.namespace(), element.name()) {
            (SM, "a") => {
                if element.attribute("bounced") == Some("true") {
                    inbound.note_bounced();
                }
                let new = number("h").map(|h| h.wrapping_sub(self.acknowledged));
                if let Some(new) = new.filter(|new| *new as usize <= outbound.sent_count()) {
                    self.acknowledged = self.acknowledged.wrapping_add(new);
                    outbound.forget(new as usize);
                }
                if self.unsent.len() > 0 && self.unsent_left == 0 && outbound.sent_count() == 0 {
                    outbound.prepend(std::mem::take(&mut self.unsent));
                }
            }
            (SM, "r") => self.ack_due = Some(now),
            (RS, "move") if self.stage == LinkStage::Open => self.stage = LinkStage::Pausing,
            (RS, "unsent") => self.unsent_left = number("count").unwrap_or(0) as usize,
            (RS, "rooms") => self.rooms = Some(escape_text(&element.text).into_owned()),
            (RS, "reconnect") => self.must_reconnect = true,
            (RS, "isolated") => self.isolated.get_or_insert((now, now)).1 = now,
            (RS, "run") if element.attribute("lease").is_none() => {
                self.lease = Some(CommandLease::Unlimited);
            }
            (RS, "run" | "clock") => {
                let is_key = |key: &&str| key.bytes().all(|it| it.is_ascii_alphanumeric());
                if let Some(key) = element.attribute("key").filter(is_key) {
                    self.lease_key = Some(key.to_owned());
                }
                if let Some((sent, end)) = self.read_timestamp(element, now) {
                    self.stamped_at = Some(sent);
                    self.lease = end.map(CommandLease::Until).or(self.lease);
                }
            }
            _ => {}
        }
    }

    /// Queues `<cause/>`, once.
    pub(super) fn explain(&mut self, why: &str) {
        if self.can_send_controls() && self.stage == LinkStage::Open && !self.has_explained {
            self.has_explained = true;
            let mut element = BytesMut::from(format!("<cause xmlns='{RS}'>").as_str());
            escape(&Printable(why).to_string(), &mut element);
            element.extend_from_slice(b"</cause>");
            self.unwritten.push(&element);
        }
    }

    /// Queues `<drain/>`, once.
    pub(super) fn request_drain(&mut self, limit: Duration) {
        if self.can_send_controls() && self.stage == LinkStage::Open && !self.has_requested_drain {
            self.has_requested_drain = true;
            let request = format!("<drain xmlns='{RS}' seconds='{}'/>", limit.as_secs());
            self.unwritten.push(request.as_bytes());
        }
    }

    /// Queues `<unfit/>` if `problem` has changed.
    pub(super) fn report(&mut self, problem: Option<&str>) {
        let is_open = self.can_send_controls() && self.stage == LinkStage::Open;
        if is_open && self.reported.as_deref() != problem {
            self.reported = problem.map(str::to_owned);
            self.unwritten.push(unfit_element(problem).as_bytes());
        }
    }

    /// Updates what depends on time alone.
    pub(super) fn expire(&mut self, now: Instant) {
        self.isolated
            .take_if(|(_, at)| now >= *at + ISOLATION_EXPIRY);
        self.liveness = match self.liveness {
            _ if self.liveness_deadline().is_none_or(|at| now < at) => return,
            NodeLiveness::Active(_) => NodeLiveness::Suspected(now),
            NodeLiveness::Suspected(_) | NodeLiveness::Silent => NodeLiveness::Silent,
        };
    }

    fn liveness_deadline(&self) -> Option<Instant> {
        match self.liveness {
            NodeLiveness::Active(at) if self.is_resumable => Some(at + NODE_SUSPECTED),
            NodeLiveness::Suspected(at) => Some(at + SUSPICION_TIMEOUT),
            _ => None,
        }
    }

    /// Queues waiting stanzas, and then the start of an `incomplete` one.
    pub(super) fn send_stanzas(&mut self, outbound: &mut OutboundBuffer, incomplete: &[u8]) {
        while self.unwritten.len() < MAX_UNWRITTEN && !self.is_closed() {
            let may_begin = self.stage == LinkStage::Open
                && !self.is_silent()
                && outbound.sent().len() < MAX_UNACKNOWLEDGED;
            if self.begun == 0 && !may_begin {
                return;
            }
            let Some(stanza) = outbound.send() else {
                if incomplete.len() > self.begun {
                    self.unwritten.push(&incomplete[self.begun..]);
                    self.begun = incomplete.len();
                }
                return;
            };
            self.unwritten
                .push(&stanza[std::mem::take(&mut self.begun)..]);
            match self.is_resumable {
                true => self.is_request_needed = true,
                false => outbound.forget(1),
            }
        }
    }

    /// Queues the protocol elements that are due.
    pub(super) fn send_controls(&mut self, inbound: &mut InboundBuffer, now: Instant) {
        if !self.can_send_controls() {
            return;
        }
        if self.stage == LinkStage::Pausing {
            self.stage = LinkStage::Paused;
            self.unwritten
                .push(format!("<paused xmlns='{RS}'/>").as_bytes());
        }
        if self.stage == LinkStage::Paused {
            inbound.take_all();
        }
        if self.is_request_needed && now >= self.next_request {
            self.request(now);
        }
        if inbound.taken() != self.last_ack.0 {
            let is_urgent =
                self.stage == LinkStage::Paused || inbound.written() - self.last_ack.1 >= ACK_BYTES;
            let due = self.ack_due.get_or_insert(now + ACK_DELAY);
            if is_urgent {
                *due = now;
            }
        }
        if self.next_ack().is_some_and(|due| now >= due) {
            self.acknowledge(inbound, now);
        }
    }

    /// Ends the instance, and asks for the stanzas that are queued for it. Does nothing during a
    /// move.
    pub(super) fn end(&mut self, fault: Option<&StreamFailure>) {
        if self.stage == LinkStage::Open {
            self.stage = LinkStage::Ending;
            match fault {
                Some(fault) => self.unwritten.push(&fault.to_end_element()),
                None => self
                    .unwritten
                    .push(format!("<end xmlns='{RS}'/>").as_bytes()),
            }
        }
    }

    /// Ends the instance and the stream, unless the node may still return stanzas in a move.
    pub(super) fn close(&mut self, end_tag: &str, inbound: &mut InboundBuffer, now: Instant) {
        if !matches!(self.stage, LinkStage::Open | LinkStage::Ending) {
            return;
        }
        if self.can_send_controls() {
            inbound.take_all();
            self.acknowledge(inbound, now);
            if self.is_request_needed {
                self.request(now);
            }
        }
        if self.is_resumable {
            inbound.close();
        }
        self.unwritten.push(end_tag.as_bytes());
        self.begun = 0;
        self.stage = LinkStage::Closed;
    }

    /// When [`Self::expire`] or [`Self::send_controls`] has something to do.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let request = self.is_request_needed.then_some(self.next_request);
        let controls = [request, self.next_ack()].into_iter().flatten().min();
        let controls = controls.filter(|_| self.can_send_controls());
        let isolation = self.isolated.map(|(_, at)| at + ISOLATION_EXPIRY);
        let deadlines = [controls, isolation, self.liveness_deadline()];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn can_send_controls(&self) -> bool {
        self.is_resumable && self.begun == 0 && !self.is_closed()
    }

    fn request(&mut self, now: Instant) {
        self.is_request_needed = false;
        self.next_request = now + REQUEST_INTERVAL;
        self.unwritten.push(format!("<r xmlns='{SM}'/>").as_bytes());
    }

    fn next_ack(&self) -> Option<Instant> {
        self.ack_due.into_iter().chain(self.heartbeat_at).min()
    }

    fn acknowledge(&mut self, inbound: &InboundBuffer, now: Instant) {
        let count = inbound.taken();
        self.last_ack = (count, inbound.written());
        self.ack_due = None;
        self.start_heartbeats(self.heartbeats, now);
        let ack = match self.heartbeats {
            Heartbeats::Never => format!("<a xmlns='{SM}' h='{count}'/>"),
            _ => format!("<a xmlns='{SM}' h='{count}' bytes='{}'/>", self.received),
        };
        self.unwritten.push(ack.as_bytes());
    }
}

/// The stanzas that were sent, followed by those that wait.
#[derive(Debug, Default)]
pub(super) struct OutboundBuffer {
    bytes: Fifo,
    lengths: VecDeque<usize>,
    sent: usize,
    sent_bytes: usize,
}

impl OutboundBuffer {
    pub(super) fn push(&mut self, stanza: &[u8]) {
        self.bytes.push(stanza);
        self.lengths.push_back(stanza.len());
    }

    /// The number of stanzas that were sent.
    pub(super) const fn sent_count(&self) -> usize {
        self.sent
    }

    pub(super) fn len(&self) -> usize {
        self.lengths.len()
    }

    pub(super) fn sent(&self) -> &[u8] {
        &self.bytes.as_slice()[..self.sent_bytes]
    }

    pub(super) fn waiting(&self) -> &[u8] {
        &self.bytes.as_slice()[self.sent_bytes..]
    }

    /// Marks the first waiting stanza as sent, and returns it.
    pub(super) fn send(&mut self) -> Option<&[u8]> {
        let (start, length) = (self.sent_bytes, *self.lengths.get(self.sent)?);
        self.sent += 1;
        self.sent_bytes += length;
        Some(&self.bytes.as_slice()[start..self.sent_bytes])
    }

    /// Removes the first `count` sent stanzas.
    pub(super) fn forget(&mut self, count: usize) {
        let count = count.min(self.sent);
        let bytes: usize = self.lengths.drain(..count).sum();
        self.bytes.consume(bytes);
        self.sent -= count;
        self.sent_bytes -= bytes;
        if self.lengths.is_empty() {
            self.lengths.shrink_to(256);
        }
    }

    /// Puts the stanzas of `earlier` first. Neither queue may hold a sent stanza.
    pub(super) fn prepend(&mut self, mut earlier: Self) {
        earlier.bytes.push(self.bytes.as_slice());
        earlier.lengths.append(&mut self.lengths);
        *self = earlier;
    }
}
