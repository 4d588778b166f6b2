//! An instance's connection to this node, and the keys that identify its stream.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{ConnectionId, Outbox};
use switchyard_registry::{Incarnation, Name, NodeId, Placement, RegistrationId, TokenDigest};
use tokio::time::Instant;

use super::instance::InstanceState;
use crate::peer::ConnectionRef;
use crate::stanzas::{FramedDelivery, is_request};

/// An instance's connection to this node.
#[derive(Debug)]
pub(crate) struct LocalInstance {
    pub(crate) name: Name,
    pub(crate) connection: ConnectionId,
    /// Its row in the component table, which keeps the later of two registrations of a name. Ids
    /// follow the order in which names are requested, which can differ from that of the
    /// connections.
    pub(crate) registration: RegistrationId,
    pub(crate) outbox: Arc<Outbox>,
    /// What its listener requested.
    pub(crate) placement: Placement,
    pub(crate) hold: Duration,
    /// Present if the client asked for resumption.
    pub(crate) token: Option<Box<TokenDigest>>,
    /// Its connector runs the component (contract C7).
    pub(crate) runs_command: bool,
    pub(crate) state: Mutex<InstanceState>,
}

impl LocalInstance {
    /// An instance with the default placement and no hold.
    pub(crate) fn new(
        name: Name,
        connection: ConnectionId,
        registration: RegistrationId,
        outbox: Arc<Outbox>,
    ) -> Self {
        Self {
            name,
            connection,
            registration,
            outbox,
            placement: Placement::default(),
            hold: Duration::ZERO,
            token: None,
            runs_command: false,
            state: Mutex::default(),
        }
    }

    pub(crate) fn stream(&self) -> StreamKey {
        // A local connection outlives this node's incarnations.
        let plain = StreamKey::Plain((Incarnation(0), self.registration));
        let token = self.token.as_deref();
        token.map_or(plain, |it| StreamKey::Resumable(*it))
    }

    /// Its client may have resumed. The node drops the stanzas that it has not acknowledged, because
    /// the client resends them to be bounced (contract C5).
    pub(crate) fn fence(&self) {
        self.outbox.fence();
    }

    /// Labels the outbox, which outlives the instance in the stanzas that it has sent.
    pub(super) fn identify_outbox(&self) {
        let stream = self.token.as_deref().map(InstanceStreamId::of_token);
        let stream = stream.map(|it| (it.0, it.1));
        self.outbox.identify(self.connection.0, stream);
    }

    /// Whether `outbox` belongs to its connection.
    pub(crate) fn owns(&self, outbox: &Outbox) -> bool {
        outbox.connection() == Some(self.connection.0)
    }

    /// Whether its listener has `rejoin`.
    pub(crate) fn rejoins(&self) -> bool {
        self.outbox.instance_options().rejoin
    }

    /// Queues `delivery` with `push`, and records its requests if that succeeds (contract B5).
    pub(crate) fn deliver<E>(
        &self,
        delivery: FramedDelivery,
        push: impl FnOnce(FramedDelivery) -> Result<(), E>,
    ) -> Result<(), E> {
        let requests = delivery.iqs().filter(|it| is_request(&delivery.bytes, it));
        let requests: Vec<_> = requests.copied().collect();
        if requests.is_empty() {
            return push(delivery);
        }
        // Hold the lock, so that a quick response cannot arrive before the request is recorded.
        let (mut state, bytes) = (self.state.lock(), delivery.bytes.clone());
        push(delivery).map(|()| state.record_requests(&bytes, &requests, Instant::now()))
    }

    /// Gives the responses in `delivery` their original ids (contract B2). Returns its former bytes
    /// if they changed.
    pub(crate) fn receive(&self, delivery: &mut FramedDelivery) -> Option<bytes::Bytes> {
        self.state.lock().receive(delivery, Instant::now)
    }
}

/// Names a stream as its component sees it. Each stream receives the announcements and the room
/// joins once (contract U5, J2, C3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum StreamKey {
    Plain(ConnectionRef),
    /// A stream that continues across connections.
    Resumable(TokenDigest),
}

/// A [`StreamKey`] in the form that all nodes agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct InstanceStreamId(pub(crate) u64, pub(crate) u64);

impl InstanceStreamId {
    fn of_token(digest: &TokenDigest) -> Self {
        let (words, _) = digest.as_chunks();
        Self(u64::from_be_bytes(words[0]), u64::from_be_bytes(words[1]))
    }

    /// The stream of `outbox`, if another connection can resume it.
    pub(crate) fn of_resumable(outbox: &Outbox) -> Option<Self> {
        outbox.resumable_stream().map(|it| Self(it.0, it.1))
    }
}

impl StreamKey {
    /// `node` is the one that has the connection.
    pub(crate) fn id(self, node: NodeId) -> InstanceStreamId {
        match self {
            Self::Plain((_, registration)) => InstanceStreamId(node.0, registration.0),
            Self::Resumable(digest) => InstanceStreamId::of_token(&digest),
        }
    }
}
