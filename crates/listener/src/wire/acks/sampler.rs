//! Interprets samples of the kernel's counters.

use std::time::Duration;

use tokio::time::Instant;

use super::records::Records;
use super::silence::Silence;
use super::tcp_info::TcpInfo;

pub(super) struct Sampler {
    /// `None` without TLS.
    pub(super) records: Option<Records>,
    silence: Silence,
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

impl Sampler {
    /// Starts at the plaintext position `written`.
    pub(super) fn new(written: u64, has_tls: bool) -> Self {
        Self {
            records: has_tls.then(|| Records::new(written)),
            silence: Silence::default(),
        }
    }

    /// Returns the acknowledged plaintext position. The kernel's byte count is `offset` ahead of the writer's.
    pub(super) fn apply(&mut self, info: &TcpInfo, offset: u64, now: Instant) -> (u64, Peer) {
        let wire = info.acknowledged.saturating_sub(offset);
        let plain = self
            .records
            .as_mut()
            .map_or(wire, |it| it.acknowledge(wire));
        let peer = if info.is_closed {
            Peer::Closed
        } else if self.silence.observe(info, now) {
            Peer::Silent
        } else if info.is_drained && self.records.as_ref().is_none_or(Records::is_empty) {
            Peer::CaughtUp
        } else {
            Peer::Behind
        };
        (plain, peer)
    }

    /// How long the peer's host has owed an acknowledgement.
    pub(super) fn silent_for(&self, now: Instant) -> Duration {
        self.silence.duration(now)
    }
}
