/// Why a batch was not processed to its end, or not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("received stanza batch {got}, expected {expected}")]
    Gap { expected: u64, got: u64 },
    #[error("a destination is not a valid domain")]
    MalformedDestination,
    #[error("a later stream of the same sender is being served")]
    Superseded,
    #[error("a stanza batch names a destination that is not in its frame")]
    UnknownDestination,
}
