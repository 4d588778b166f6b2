use std::fmt;
use std::sync::Arc;

/// A random secret of one node, shared only within the cluster. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct NodeSecret(Arc<[u8]>);

impl NodeSecret {
    /// Wraps `bytes`, which are empty for a node of cluster version 1.
    #[must_use]
    pub fn new(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl AsRef<[u8]> for NodeSecret {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for NodeSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeSecret(***)")
    }
}
