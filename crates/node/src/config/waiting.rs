use super::reading::{Section, integer};

/// How much may wait, in bytes of stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitingLimits {
    /// On this node.
    pub(crate) node: usize,
    /// For one domain.
    pub(crate) domain: usize,
    /// Of what one connection has sent.
    pub(crate) sender: usize,
}

impl Default for WaitingLimits {
    fn default() -> Self {
        Self {
            node: 256 * 1024 * 1024,
            domain: 128 * 1024 * 1024,
            sender: 64 * 1024 * 1024,
        }
    }
}

/// Less than this could not hold one stanza of the default length.
const LEAST: u64 = 1024 * 1024;

/// Reads `[waiting]`: how many bytes of stanzas may wait for components that cannot take them now.
pub(super) fn read(mut section: Section<'_>) -> WaitingLimits {
    let default = WaitingLimits::default();
    let mut limit = |key, default| {
        let given = section.optional(key, integer(LEAST..=u64::from(u32::MAX) * 256));
        given.map_or(default, |bytes| {
            usize::try_from(bytes).unwrap_or(usize::MAX)
        })
    };
    let limits = WaitingLimits {
        node: limit("max_bytes", default.node),
        domain: limit("max_bytes_per_domain", default.domain),
        sender: limit("max_bytes_per_sender", default.sender),
    };
    section.finish();
    limits
}
