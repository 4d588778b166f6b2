//! Copies a burst that alternates between destinations into one buffer per target, so that each
//! receiver costs one write for many stanzas.

use std::sync::atomic::Ordering;
use std::time::Duration;

use switchyard_listener::RouteSession;

use super::RouterSession;
use super::read::{ReadCursor, RoutedRun};
use crate::stanzas::StanzaBuffer;

/// Coalescing starts when one read brings this many stanzas, and applies to runs shorter than
/// `SHORT_RUN` bytes.
const BURST: usize = 16;
pub(super) const SHORT_RUN: usize = 8 * 1024;
/// Coalesced stanzas are sent when the input is drained, or at any of these limits. The delay must
/// outlast one write to each of a thousand receivers. Otherwise it expires while the session waits
/// for its turn, and each write carries fewer stanzas.
const MAX_DELAY: Duration = Duration::from_millis(100);
const MAX_TARGET_BYTES: usize = 48 * 1024;
const MAX_SESSION_BYTES: usize = 4 * 1024 * 1024;
const MAX_NODE_BYTES: usize = 8 * 1024 * 1024;

impl RouterSession {
    pub(super) fn should_coalesce(&self, read: &ReadCursor<'_>, run: &RoutedRun<'_>) -> bool {
        let alternates = read.count >= BURST && run.stanzas.len() < read.count;
        (alternates || self.is_buffering()) && !run.is_for_uplink && run.range.len() < SHORT_RUN
    }

    /// Appends `run` to the buffer of its target. Returns whether that buffer is full.
    pub(super) fn coalesce(
        &mut self,
        read: &mut ReadCursor<'_>,
        run: &RoutedRun<'_>,
        target: usize,
    ) -> bool {
        let entry = &mut self.cache.entries[run.slot];
        let buffers = &mut entry.buffers;
        if buffers.is_empty() {
            self.dirty.push(run.slot);
        }
        if buffers.len() <= target {
            buffers.resize_with(target + 1, StanzaBuffer::default);
        }
        read.coalesced += run.range.len();
        if entry.keeps_spans {
            read.coalesced += size_of_val(run.stanzas);
            buffers[target].extend(run.buffer, run.stanzas);
        } else {
            buffers[target].extend_bytes(run.buffer, run.stanzas);
        }
        buffers[target].len() >= MAX_TARGET_BYTES
    }

    /// Counts the copies of a finished read. Returns whether the buffers must be sent now.
    pub(super) fn count_coalesced(&mut self, read: &ReadCursor<'_>) -> bool {
        if !self.is_buffering() {
            return false;
        }
        self.buffered += read.coalesced;
        let on_node = self
            .context
            .buffered
            .fetch_add(read.coalesced, Ordering::Relaxed);
        self.buffered >= MAX_SESSION_BYTES
            || on_node >= MAX_NODE_BYTES
            || self.read_at.until(read.at) >= MAX_DELAY
    }

    pub(super) async fn flush_entry(&mut self, slot: usize) {
        let buffers = std::mem::take(&mut self.cache.entries[slot].buffers);
        for (target, buffer) in buffers
            .into_iter()
            .enumerate()
            .filter(|(_, buffer)| !buffer.is_empty())
        {
            let delivery = buffer.into_delivery(|bytes, count| self.delivery(bytes, count));
            if let Err((delivery, refusal)) = self.try_send(slot, target, delivery) {
                self.retry_or_queue(slot, delivery, refusal).await;
            }
        }
    }

    pub(super) async fn flush_all(&mut self) {
        for slot in std::mem::take(&mut self.dirty) {
            self.flush_entry(slot).await;
        }
        self.context
            .buffered
            .fetch_sub(std::mem::take(&mut self.buffered), Ordering::Relaxed);
    }
}
