use switchyard_registry::{NodeId, TokenDigest};

use crate::peer::ConnectionRef;

/// Names a stream as its component sees it. Each stream receives the announcements and the room joins once
/// (contract U5, J2, C3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum StreamKey {
    Plain(ConnectionRef),
    /// It continues across connections.
    Resumable(TokenDigest),
}

/// A [`StreamKey`] in the form that all nodes agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct StreamId(pub(crate) u64, pub(crate) u64);

impl StreamKey {
    /// `node` is the one that has the connection.
    pub(crate) fn id(self, node: NodeId) -> StreamId {
        match self {
            Self::Plain((_, registration)) => StreamId(node.0, registration.0),
            Self::Resumable(digest) => {
                let (words, _) = digest.as_chunks();
                StreamId(u64::from_be_bytes(words[0]), u64::from_be_bytes(words[1]))
            }
        }
    }
}
