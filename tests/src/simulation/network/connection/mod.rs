//! One end of a TCP connection, as a state machine without I/O. This file handles packets.

mod buffers;
mod calls;
mod timers;

use std::ops::Range;
use std::time::Duration;

use rustix::io::Errno;

use self::buffers::{Input, Output};
use self::timers::Timers;
use super::packet::{MSS, Packet, Segment};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    SynSent,
    SynReceived,
    /// At least one direction is not finished.
    Open,
    /// Both directions are finished, but the peer may repeat its FIN.
    TimeWait,
    Closed,
}

#[derive(Debug)]
pub(super) struct Connection {
    /// The packets that the caller must send.
    pub(super) outbox: Vec<Packet>,
    state: State,
    input: Input,
    output: Output,
    timers: Timers,
    /// Only the next read or write reports it.
    error: Option<Errno>,
    /// This end has dialled, and the peer has acknowledged its SYN.
    has_connected: bool,
    /// The application has closed the socket.
    is_orphan: bool,
    resets_on_close: bool,
    /// A gap before this position has been retransmitted already.
    recovery_end: u64,
    /// The limit for data in flight. There is none without a slow line.
    congestion_window: Option<u64>,
}

impl Connection {
    pub(super) fn dial(now: Duration) -> Self {
        Self::new(State::SynSent, now)
    }

    /// Responds to a SYN.
    pub(super) fn accept(now: Duration) -> Self {
        Self::new(State::SynReceived, now)
    }

    fn new(state: State, now: Duration) -> Self {
        let mut connection = Self {
            outbox: Vec::new(),
            state,
            input: Input::new(),
            output: Output::default(),
            timers: Timers::new(now),
            error: None,
            has_connected: false,
            is_orphan: false,
            resets_on_close: false,
            recovery_end: 0,
            congestion_window: None,
        };
        connection.retransmit(now);
        connection.start_retry_timer(now);
        connection
    }

    pub(super) const fn state(&self) -> State {
        self.state
    }

    pub(super) const fn is_orphan(&self) -> bool {
        self.is_orphan
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.state, State::TimeWait | State::Closed)
    }

    pub(super) const fn set_path(&mut self, (round_trip, window): (Duration, Option<u64>)) {
        self.timers.round_trip = round_trip;
        self.congestion_window = window;
    }

    pub(super) fn receive(&mut self, packet: Packet, now: Duration) {
        match (self.state, packet) {
            (State::TimeWait | State::Closed, Packet::Reset) => {}
            (State::SynSent, Packet::Reset) => self.fail(Errno::CONNREFUSED),
            (_, Packet::Reset) if self.input.has_fin && !self.output.is_shut => {
                self.fail(Errno::PIPE);
            }
            (_, Packet::Reset) => self.fail(Errno::CONNRESET),
            (State::Closed, _) => self.outbox.push(Packet::Reset),
            (State::SynSent, Packet::SynAck { window_end }) => {
                self.has_connected = true;
                self.output.window_end = window_end;
                self.establish(now);
                self.acknowledge();
            }
            (State::SynReceived, Packet::Syn) => self.retransmit(now),
            (State::SynReceived, Packet::Segment(segment)) => {
                self.establish(now);
                self.receive_segment(&segment, now);
            }
            (State::Open, Packet::Segment(segment)) => self.receive_segment(&segment, now),
            (State::Open, Packet::SynAck { .. }) => self.acknowledge(),
            (State::TimeWait, Packet::Segment(segment)) if segment.has_fin => self.acknowledge(),
            _ => {}
        }
    }

    fn establish(&mut self, now: Duration) {
        self.state = State::Open;
        self.timers.stop_retrying();
        self.timers.last_sent = now;
        self.timers.last_ack = now;
    }

    fn receive_segment(&mut self, segment: &Segment, now: Duration) {
        self.receive_ack(segment, now);
        let input = &mut self.input;
        if segment.position > input.received {
            input.has_gap |= segment.end() > segment.position;
        } else if segment.end() > input.received {
            let new = &segment.data[(input.received - segment.position) as usize..];
            if !new.is_empty() && input.is_shut && self.output.is_shut {
                return self.reset(Errno::CONNRESET);
            }
            input.queue.push(new);
            input.received = segment.end();
            input.has_fin = segment.has_fin;
            input.has_gap = false;
        }
        if segment.is_probe || segment.end() > segment.position {
            self.acknowledge();
        }
        self.transmit(now);
        if self.input.has_fin && self.output.is_finished() {
            self.state = match segment.has_fin {
                true => State::TimeWait,
                false => State::Closed,
            };
            self.timers.closed = now;
        }
    }

    fn receive_ack(&mut self, segment: &Segment, now: Duration) {
        self.timers.last_ack = now;
        self.timers.probes = 0;
        let output = &mut self.output;
        output.window_end = output.window_end.max(segment.window_end);
        if segment.acknowledged > output.acknowledged {
            let count = segment.acknowledged - output.acknowledged;
            output.queue.consume(count as usize);
            output.acknowledged = segment.acknowledged;
            self.timers.stop_retrying();
            if output.is_finished() {
                self.timers.closed = now;
            }
        }
        if segment.reports_gap && output.has_in_flight() && output.acknowledged >= self.recovery_end
        {
            self.retransmit(now);
        }
    }

    /// Sends the new output that fits into the window.
    fn transmit(&mut self, now: Duration) {
        let mut range = self.output.sent..self.output.end().min(self.output.window_end);
        if let Some(window) = self.congestion_window {
            let room = (self.output.acknowledged + window).saturating_sub(range.start);
            if range.start + room < range.end {
                range.end = range.start + room - room % MSS as u64;
            }
        }
        let has_in_flight = self.output.has_in_flight();
        // After a timeout, the congestion window has room only for the retransmission.
        let is_congested = has_in_flight && self.timers.is_backing_off();
        if range.start < range.end && !is_congested {
            if !has_in_flight {
                self.timers.stop_retrying();
            }
            self.output.sent = range.end;
            self.send(&range, now);
        }
        if self.output.acknowledged < self.output.end() {
            self.start_retry_timer(now);
        }
    }

    fn retransmit(&mut self, now: Duration) {
        match self.state {
            State::SynSent => self.outbox.push(Packet::Syn),
            State::SynReceived => {
                let window_end = self.input.advertise();
                self.outbox.push(Packet::SynAck { window_end });
            }
            _ => {
                self.recovery_end = self.output.sent;
                self.send(&(self.output.acknowledged..self.output.sent), now);
            }
        }
    }

    fn send(&mut self, range: &Range<u64>, now: Duration) {
        if self.congestion_window.is_none() {
            return self.send_segment(range, now);
        }
        for start in range.clone().step_by(MSS) {
            self.send_segment(&(start..range.end.min(start + MSS as u64)), now);
        }
    }

    fn send_segment(&mut self, range: &Range<u64>, now: Duration) {
        let segment = Segment {
            position: range.start,
            data: self.output.copy(range),
            has_fin: range.end > self.output.written,
            is_retransmission: range.end <= self.recovery_end,
            ..self.empty_segment()
        };
        if !segment.data.is_empty() {
            self.timers.last_sent = now;
        }
        self.outbox.push(Packet::Segment(segment));
    }

    fn acknowledge(&mut self) {
        let segment = self.empty_segment();
        self.outbox.push(Packet::Segment(segment));
    }

    fn probe(&mut self) {
        let mut segment = self.empty_segment();
        segment.is_probe = true;
        self.timers.probes += 1;
        self.outbox.push(Packet::Segment(segment));
    }

    fn empty_segment(&mut self) -> Segment {
        Segment {
            position: self.output.sent,
            data: Vec::new(),
            has_fin: false,
            is_retransmission: false,
            is_probe: false,
            acknowledged: self.input.received,
            window_end: self.input.advertise(),
            reports_gap: self.input.has_gap,
        }
    }

    /// Ends the connection and tells the peer.
    fn reset(&mut self, error: Errno) {
        self.outbox.push(Packet::Reset);
        self.fail(error);
    }

    /// Ends the connection silently. Input that has arrived stays readable.
    const fn fail(&mut self, error: Errno) {
        // No application has a socket whose handshake is incomplete.
        self.is_orphan |= matches!(self.state, State::SynReceived);
        self.state = State::Closed;
        self.error = Some(error);
    }
}
