//! Versions of the formats that nodes share.

/// A level of the formats that nodes share: log entries, snapshots and link frames.
///
/// Each node supports one version and all lower ones. The version of a cluster is the lowest among
/// the members that have ever joined, including those that are down. The versions below 4
/// occur only in stored data. See
/// [`Registry::cluster_version`](crate::Registry::cluster_version).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// Release 0f9ccac.
    pub const V1: Self = Self(1);
    /// Release 566df52: adds expected domains, hold times, internal registrations and uplinks.
    pub const V2: Self = Self(2);
    /// Release 72cffac, the first whose nodes record their version in the log. Adds
    /// [`Placement`](crate::Placement).
    pub const V3: Self = Self(3);
    /// Adds [`InstanceRecord`](crate::InstanceRecord).
    pub const V4: Self = Self(4);
    /// The highest version that this build supports.
    pub const CURRENT: Self = Self::V4;
}
