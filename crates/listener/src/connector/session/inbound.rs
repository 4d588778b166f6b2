//! The bytes that wait for a component, and how many of the current node's stanzas it has taken.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, Bytes};
use tokio::time::Instant;

use super::elements::FramedElement;
use super::fifo::Fifo;
use super::repeats::RepeatFilter;
use crate::xmpp::may_bounce;

#[derive(Default)]
pub(super) struct InboundBuffer {
    bytes: Fifo,
    /// The total written to the component.
    written: u64,
    /// The size of the latest series of errors, and where it ends.
    errors: (usize, u64),
    /// The end offset of each stanza of the current connection that is not completely written.
    ends: VecDeque<u64>,
    /// The stanzas of the current connection that can be acknowledged, modulo 2³².
    taken: u32,
    /// No further stanza of the current connection will be acknowledged, so the node bounces them.
    is_closed: bool,
    /// The component may have closed its socket, so written stanzas do not count yet.
    is_in_doubt: bool,
    pub(super) repeats: RepeatFilter,
    /// For a command, which may reconnect: the start of the first unwritten piece, followed by the
    /// end of each.
    boundaries: Option<VecDeque<u64>>,
    /// The handshake response or a stream error, written first and alone. It does not count as queued.
    first: Bytes,
    /// The offset at which the stanzas of the current connection begin.
    start: u64,
    /// The waiting stanzas that their nodes have bounced, in order.
    bounced: VecDeque<Range<u64>>,
}

impl InboundBuffer {
    pub(super) fn with_boundaries() -> Self {
        Self {
            boundaries: Some([0].into()),
            ..Self::default()
        }
    }

    pub(super) fn set_first(&mut self, element: Bytes) {
        self.first = element;
    }

    /// What must be written before the stream can end: the first element, or the rest of a stanza.
    pub(super) fn begun(&self) -> &[u8] {
        if !self.first.is_empty() {
            return &self.first;
        }
        let boundaries = self.boundaries.as_ref();
        let partial = boundaries.filter(|it| it.front() != Some(&self.written));
        let end = partial.and_then(|it| it.get(1));
        &self.bytes.as_slice()[..end.map_or(0, |end| (end - self.written) as usize)]
    }

    /// Drops the rest of a stanza whose start went to a connection that has ended.
    pub(super) fn skip_partly_written(&mut self) {
        self.first.clear();
        if let rest @ 1.. = self.begun().len() {
            self.wrote(rest);
        }
    }

    /// Removes the stanzas of which nothing is written.
    fn take_unwritten(&mut self) -> Vec<u8> {
        self.skip_partly_written();
        let unwritten = self.bytes.as_slice().to_vec();
        self.wrote(unwritten.len());
        unwritten
    }

    /// The node bounces all waiting stanzas of the current connection, although they were taken.
    pub(super) fn note_bounced(&mut self) {
        self.bounced.retain(|range| range.end > self.written);
        let range = self.start..self.end();
        self.start = range.end;
        self.bounced.extend(Some(range).filter(|it| !it.is_empty()));
    }

    /// [`Self::take_unwritten`], without the stanzas that a node has bounced.
    pub(super) fn take_unbounced(&mut self) -> Vec<u8> {
        let mut waiting = self.take_unwritten();
        let start = self.written - waiting.len() as u64;
        for range in self.bounced.drain(..).rev() {
            let index = |offset: u64| (offset.saturating_sub(start) as usize).min(waiting.len());
            waiting.drain(index(range.start)..index(range.end));
        }
        waiting
    }

    /// The number of queued pieces, if there are boundaries.
    pub(super) fn pieces(&self) -> usize {
        self.boundaries.as_ref().map_or(0, |it| it.len() - 1)
    }

    pub(super) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) const fn taken(&self) -> u32 {
        self.taken
    }

    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    /// Starts to count the stanzas of a new connection. Those of the previous one stay ahead of
    /// them.
    pub(super) fn restart(&mut self) {
        self.ends.clear();
        (self.taken, self.start) = (0, self.end());
        self.is_closed = false;
    }

    /// Queues bytes that the connector has generated.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes.push(bytes);
        let end = self.end();
        if let Some(boundaries) = self.boundaries.as_mut().filter(|_| !bytes.is_empty()) {
            boundaries.push_back(end);
        }
    }

    /// Queues an error from the node or the connector.
    pub(super) fn push_error(&mut self, error: &[u8]) {
        let (size, end) = self.errors;
        let unread = if self.written < end { size } else { 0 };
        self.push(error);
        self.errors = (unread + error.len(), self.end());
    }

    /// An upper bound on the bytes of the errors that the component has not read.
    pub(super) fn unread_errors(&self) -> usize {
        let (size, end) = self.errors;
        size.min(end.saturating_sub(self.written) as usize)
    }

    /// Drops the stanzas that the node bounces because they were not taken. The first may be partly
    /// written, and stays.
    pub(super) fn drop_untaken(&mut self) {
        if let Some(end) = self.ends.iter().find(|it| **it >= self.written)
            && self.boundaries.is_none()
        {
            self.bytes.truncate((end - self.written) as usize);
        }
        self.close();
    }

    pub(super) fn set_in_doubt(&mut self, is_in_doubt: bool) {
        self.is_in_doubt = is_in_doubt;
        self.count_taken();
    }

    /// Whether the node waits for the component to take a stanza.
    pub(super) fn has_untaken(&self) -> bool {
        !self.ends.is_empty()
    }

    /// Queues a stanza from the node.
    pub(super) fn push_stanza(&mut self, element: &FramedElement<'_>, now: Instant) {
        if self.is_closed {
            if !may_bounce(element.buffer, element.stanza) {
                self.push(element.bytes());
            }
            return;
        }
        match &*element.stanza.type_in(element.buffer) {
            _ if self.repeats.is_repeat(element.buffer, element.stanza, now) => {}
            "error" => self.push_error(element.bytes()),
            _ => self.push(element.bytes()),
        }
        self.ends.push_back(self.end());
        self.count_taken();
    }

    /// Counts the queued stanzas as taken, because the connection is about to end and they will
    /// still be written.
    pub(super) fn take_all(&mut self) {
        self.taken = self.taken.wrapping_add(self.ends.len() as u32);
        self.ends.clear();
    }

    /// Stops counting. From now on only stanzas that cannot bounce are queued.
    pub(super) fn close(&mut self) {
        self.ends.clear();
        self.is_closed = true;
    }

    pub(super) fn unwritten(&self) -> &[u8] {
        match &self.first[..] {
            [] => self.bytes.as_slice(),
            first => first,
        }
    }

    pub(super) fn wrote(&mut self, count: usize) {
        if !self.first.is_empty() && count <= self.first.len() {
            return self.first.advance(count);
        }
        self.bytes.consume(count);
        self.written += count as u64;
        if let Some(boundaries) = &mut self.boundaries {
            while boundaries.get(1).is_some_and(|end| *end <= self.written) {
                boundaries.pop_front();
            }
        }
        self.count_taken();
    }

    fn count_taken(&mut self) {
        while !self.is_in_doubt && self.ends.pop_front_if(|end| *end <= self.written).is_some() {
            self.taken = self.taken.wrapping_add(1);
        }
    }

    const fn end(&self) -> u64 {
        self.written + self.bytes.len() as u64
    }
}
