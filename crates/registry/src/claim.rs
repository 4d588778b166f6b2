/// How a registration treats other nodes that hold its name (contract R3, S8). Conflicts are
/// decided when the log entry is applied, so all nodes agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Claim {
    /// Several nodes may hold the name (`conflict_scope = "node"`). Refused while another node
    /// holds it exclusively.
    #[default]
    Shared,
    /// Only one node may hold the name (`conflict_scope = "cluster"`). Refused while another node
    /// holds it with any claim.
    Exclusive,
    /// Like [`Self::Exclusive`], but other nodes lose the name in the same log entry (`kick_old`).
    TakeOver,
}

impl Claim {
    /// Whether the claim excludes other nodes.
    #[must_use]
    pub const fn is_exclusive(self) -> bool {
        !matches!(self, Self::Shared)
    }

    /// The claim to use when registering again, in a new incarnation or after a failure. A
    /// component that was taken over meanwhile must not take the name back.
    #[must_use]
    pub const fn for_reregistration(self) -> Self {
        match self {
            Self::Shared => Self::Shared,
            Self::Exclusive | Self::TakeOver => Self::Exclusive,
        }
    }
}
