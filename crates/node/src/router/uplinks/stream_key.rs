use switchyard_registry::TokenDigest;

use crate::peer::ConnectionRef;

/// Names a stream as its component sees it. Each stream receives the announcements once (contract U5, C3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum StreamKey {
    Plain(ConnectionRef),
    /// It continues across connections.
    Resumable(TokenDigest),
}
