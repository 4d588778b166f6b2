/// Limits on the XML that one peer may send (contract X2, X3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one first-level element. `u32::MAX` leaves only the limit of the 32-bit offsets in
    /// a [`Stanza`](crate::Stanza).
    pub max_stanza_size: u32,
    /// Bytes of the XML declaration and the stream header together.
    pub max_header_size: u32,
    /// Nesting depth of a first-level element, including itself.
    ///
    /// The JDK's parsers close their stream above 100, counting the stream element (contract G2,
    /// `docs/reference/limits.md`).
    pub max_depth: u32,
    /// Attributes of one element, namespace declarations included.
    pub max_attributes: u32,
    /// Namespace prefixes in scope at once, excluding those of the stream header. A lookup takes
    /// linear time.
    pub max_prefixes: u32,
    /// Whether `<stream:features/>` is allowed, as it is from a server that we dialled.
    pub features: bool,
}

impl Limits {
    /// Limits for streams whose stanzas are routed. ejabberd 23.01 crashes at a depth of 5,000.
    #[must_use]
    pub fn routed() -> Self {
        Self {
            max_depth: 512,
            max_attributes: 1024,
            ..Self::default()
        }
    }

    /// Limits for stanzas that already passed a [`Framer`](super::Framer). A rewrite (contract X5)
    /// may have pushed them over the original limits.
    #[must_use]
    pub const fn forwarded() -> Self {
        Self {
            max_stanza_size: u32::MAX,
            max_header_size: u32::MAX,
            max_depth: u32::MAX,
            max_attributes: u32::MAX,
            max_prefixes: u32::MAX,
            features: false,
        }
    }

    /// The maximum element size, capped to fit 32-bit offsets.
    pub(super) const fn stanza_bytes(&self) -> usize {
        if self.max_stanza_size == u32::MAX {
            u32::MAX as usize - 1
        } else {
            self.max_stanza_size as usize
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_stanza_size: 1 << 20,
            max_header_size: 8192,
            max_depth: 99,
            max_attributes: 128,
            max_prefixes: 128,
            features: false,
        }
    }
}
