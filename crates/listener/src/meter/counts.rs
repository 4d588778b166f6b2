use std::time::Duration;

/// The figures of a [`Meter`](super::Meter) that only grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Stanzas that were read, invalid ones included.
    pub stanzas_in: u64,
    /// Bytes that were read.
    pub bytes_in: u64,
    /// Whole stanzas that were written.
    pub stanzas_out: u64,
    /// Bytes that were written.
    pub bytes_out: u64,
    /// Stanzas that were read and not delivered.
    pub refused: u64,
    /// For how long the connection was not read.
    pub held: Duration,
    /// For how long it had no room for its senders.
    pub full: Duration,
}
