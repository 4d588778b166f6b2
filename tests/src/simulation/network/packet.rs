//! What the ends of a connection send to each other.

/// The payload of a full packet on Ethernet.
pub(super) const MSS: usize = 1448;

#[derive(Debug)]
pub(super) enum Packet {
    Syn,
    SynAck { window_end: u64 },
    Segment(Segment),
    Reset,
}

/// Positions count the bytes of one direction from zero, and a FIN as one more. A segment can have
/// any size.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) position: u64,
    pub(super) data: Vec<u8>,
    pub(super) has_fin: bool,
    pub(super) is_retransmission: bool,
    /// A window or keepalive probe, which asks for an acknowledgement.
    pub(super) is_probe: bool,
    pub(super) acknowledged: u64,
    pub(super) window_end: u64,
    /// Something after `acknowledged` was lost, as a selective acknowledgement would show.
    pub(super) reports_gap: bool,
}

impl Packet {
    /// Appends `next` if it continues this packet, and returns whether it did.
    pub(super) fn merge(&mut self, next: &Self) -> bool {
        let (Self::Segment(first), Self::Segment(next)) = (self, next) else {
            return false;
        };
        if first.end() != next.position {
            return false;
        }
        first.data.extend_from_slice(&next.data);
        first.has_fin |= next.has_fin;
        first.is_probe |= next.is_probe;
        first.acknowledged = next.acknowledged;
        first.window_end = next.window_end;
        first.reports_gap = next.reports_gap;
        true
    }

    pub(super) const fn payload(&self) -> usize {
        match self {
            Self::Segment(segment) => segment.data.len(),
            _ => 0,
        }
    }

    /// A number for the fingerprint. A bare acknowledgement has none, because window updates depend
    /// on sizes.
    pub(super) const fn kind(&self) -> Option<u64> {
        match self {
            Self::Syn => Some(1),
            Self::SynAck { .. } => Some(2),
            Self::Reset => Some(3),
            Self::Segment(segment) if segment.has_fin => Some(4),
            Self::Segment(segment) if segment.is_probe => Some(5),
            Self::Segment(segment) if !segment.data.is_empty() => Some(6),
            Self::Segment(_) => None,
        }
    }
}

impl Segment {
    /// The payload that counts as traffic. A retransmission has all unacknowledged data here, whereas
    /// TCP repeats one segment until that gets through.
    pub(super) fn traffic(&self) -> usize {
        match self.is_retransmission {
            true => self.data.len().min(MSS),
            false => self.data.len(),
        }
    }

    pub(super) const fn end(&self) -> u64 {
        self.position + self.data.len() as u64 + self.has_fin as u64
    }
}
