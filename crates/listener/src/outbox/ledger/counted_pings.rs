//! The ledger does not count pings as stanzas, but a peer that acknowledges by stanza count does.

use std::collections::VecDeque;

use crate::outbox::Delivery;

/// Converts between the ledger's stanza count and the peer's.
#[derive(Default)]
pub(super) struct CountedPings {
    /// The number of stanzas before each ping that is written and not acknowledged.
    positions: VecDeque<u64>,
    acknowledged: u64,
}

impl CountedPings {
    /// Pings are the only uncounted output that is an iq, unlike a keepalive or `<r/>`.
    pub(super) fn is_ping(delivery: &Delivery) -> bool {
        delivery.count == 0 && delivery.bytes.starts_with(b"<iq ")
    }

    /// Records a ping that was written after the first `stanzas`.
    pub(super) fn wrote(&mut self, stanzas: u64) {
        self.positions.push_back(stanzas);
    }

    pub(super) fn written(&self) -> u64 {
        self.acknowledged + self.positions.len() as u64
    }

    /// The written pings, without the unacknowledged ones that follow the first `stanzas`.
    pub(super) fn within(&self, stanzas: u64) -> u64 {
        self.acknowledged + self.positions.partition_point(|it| *it < stanzas) as u64
    }

    /// Takes the peer's `count`, and returns how many stanzas that covers.
    pub(super) fn acknowledge(&mut self, count: u64) -> u64 {
        while (self.positions)
            .pop_front_if(|it| *it + self.acknowledged < count)
            .is_some()
        {
            self.acknowledged += 1;
        }
        count.saturating_sub(self.acknowledged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_b6_pings_are_taken_out_of_the_count_of_a_peer() {
        for seed in 0..100 {
            let (mut random, mut pings) = (fastrand::Rng::with_seed(seed), CountedPings::default());
            let (mut is_stanza, mut count) = (Vec::new(), 0);
            let stanzas = |stream: &[bool]| stream.iter().filter(|it| **it).count() as u64;
            for _ in 0..100 {
                is_stanza.push(random.bool());
                let written = stanzas(&is_stanza);
                if is_stanza.last() == Some(&false) {
                    pings.wrote(written);
                }
                assert_eq!(written + pings.written(), is_stanza.len() as u64);
                if random.u8(..4) == 0 {
                    count = random.usize(count..=is_stanza.len());
                    let covered = pings.acknowledge(count as u64);
                    assert_eq!(covered, stanzas(&is_stanza[..count]), "seed {seed}");
                }
                let last_stanza = is_stanza.iter().rposition(|it| *it).map_or(0, |it| it + 1);
                let awaited = written + pings.within(written);
                assert_eq!(awaited, last_stanza.max(count) as u64, "seed {seed}");
            }
        }
    }
}
