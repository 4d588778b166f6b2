//! Applies samples of the kernel's counters to the retained stanzas.

use tokio::time::Instant;

use super::records::Records;
use super::silence::Silence;
use super::tcp_info::TcpInfo;
use crate::outbox::Retained;

pub(super) struct Ledger {
    pub(super) retained: Retained,
    /// `None` without TLS.
    pub(super) records: Option<Records>,
    pub(super) silence: Silence,
}

/// What a sample says about the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    /// It has acknowledged every byte.
    CaughtUp,
    Behind,
    Silent,
    Closed,
}

impl Ledger {
    /// Releases the acknowledged stanzas. The kernel's byte count is `offset` ahead of the writer's.
    pub(super) fn apply(&mut self, info: &TcpInfo, offset: u64, now: Instant) -> Peer {
        let wire = info.acknowledged.saturating_sub(offset);
        let plain = self
            .records
            .as_mut()
            .map_or(wire, |it| it.acknowledge(wire));
        self.retained.acknowledge(plain);
        if info.is_closed {
            Peer::Closed
        } else if self.silence.observe(info, now) {
            Peer::Silent
        } else if info.is_drained && self.records.as_ref().is_none_or(Records::is_empty) {
            Peer::CaughtUp
        } else {
            Peer::Behind
        }
    }
}
