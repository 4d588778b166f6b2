//! The resolver's decision for a batch.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Delivery, Domain, Outbox, Timestamp};
use switchyard_registry::{InstanceId, NodeId};
use tokio::time::Instant;

use super::balance::Selector;
use super::batch::Envelope;
use crate::federation::Federation;
use crate::instances::{ActiveSet, LocalInstance, StreamKey, Tag};
use crate::peer::{ConnectionRef, Destination, InstanceSetHash, PeerLink};
use crate::undeliverable::Undeliverable;
use crate::uplink::{Announcements, Uplink};

#[derive(Clone)]
pub(crate) enum Route {
    /// The router itself responds (contract H).
    Entity,
    Send(Arc<Targets>),
    Queue(Wait),
    Bounce(Undeliverable),
}

/// What a queued batch waits for.
#[derive(Clone)]
pub(crate) enum Wait {
    /// Older batches for the domain are queued.
    Backlog,
    /// A quorum read must show that no component has the domain (contract R7).
    Confirmation,
    /// Older batches can still come back, from this outbox or else from a link (contract D2).
    InFlight(Option<Arc<Outbox>>),
    /// The same, and the domain has no new instance yet. Its `hold` starts afterwards.
    Leaving(Option<Arc<Outbox>>),
    /// The component or uplink may return until then.
    Absent(Instant),
}

/// The connections that can take a batch. Only a component with several instances has more than
/// one.
pub(crate) struct Targets {
    pub(crate) all: Vec<RouteTarget>,
    pub(crate) selector: Selector,
    pub(crate) set_hash: InstanceSetHash,
    /// How long batches wait for a target that cannot be reached.
    pub(crate) hold: Duration,
    /// What uplink servers announced to the domain. Each instance receives it before any other
    /// stanza (contract U5).
    pub(crate) announcements: Vec<Arc<Announcements>>,
}

pub(crate) enum RouteTarget {
    Component(ComponentTarget),
    Uplink {
        uplink: Arc<Uplink>,
        connection: ConnectionRef,
        sink: Option<RouteSink>,
    },
    /// The s2s stream for the batch's pair of domains.
    Server(Arc<Federation>),
}

pub(crate) struct ComponentTarget {
    pub(crate) node: NodeId,
    pub(crate) id: InstanceId,
    /// Its present connection, or its last one if it is awaited.
    pub(crate) connection: ConnectionRef,
    pub(crate) stream: StreamKey,
    /// Set while it has no connection and is expected back.
    pub(crate) held: Option<HoldReason>,
    /// Set if it is on this node.
    pub(crate) local: Option<Arc<LocalInstance>>,
    /// It takes new traffic. The others only receive responses to their own requests.
    pub(crate) is_active: bool,
    /// Its listener has `s2s = false`.
    pub(crate) is_internal: bool,
    /// `None` if the connection or the link has ended.
    pub(crate) sink: Option<RouteSink>,
}

/// Why stanzas wait for an instance instead of going to another (contract C1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoldReason {
    /// The table awaits it.
    Awaited,
    /// The link to its node is down, and its `hold` ends at this time.
    Unreachable(Instant),
}

/// A bounded queue that leads to one connection.
#[derive(Clone)]
pub(crate) enum RouteSink {
    Outbox(Arc<Outbox>),
    Link(Arc<PeerLink>, Destination),
}

impl Targets {
    pub(crate) fn single(target: RouteTarget, hold: Duration) -> Arc<Self> {
        Arc::new(Self {
            all: vec![target],
            selector: Selector::default(),
            set_hash: InstanceSetHash::default(),
            hold,
            announcements: Vec::new(),
        })
    }

    /// The index of the target that takes all of `delivery`. `None` if its stanzas may have
    /// different targets, or none.
    pub(crate) fn sole_target(&self, envelope: &Envelope, delivery: &Delivery) -> Option<usize> {
        if let Some(stream) = envelope.stream
            && let Some(index) = self
                .components()
                .position(|it| it.stream.id(it.node) == stream)
        {
            return Some(index);
        }
        let needs_choice = self.all.len() > 1
            || self.components().next().is_some() && Tag::may_be_in(&delivery.bytes);
        (!needs_choice).then_some(0)
    }

    /// The instance that takes new traffic between two addresses as written.
    pub(crate) fn serving(
        &self,
        domain: &Domain,
        from: &[u8],
        to: &[u8],
    ) -> Option<&ComponentTarget> {
        self.all
            .get(self.selector.for_pair(domain, from, to))?
            .component()
            .filter(|it| it.is_active)
    }

    /// Tells the instances on this node where new traffic goes.
    pub(crate) fn note_in_use(&self) {
        let instance =
            |(index, seed): (usize, u64)| Some((self.all.get(index)?.component()?.id, seed));
        let active: ActiveSet = self.selector.seeds().filter_map(instance).collect();
        // The instances share an unchanged set, so that only one of them compares it.
        let first = self.components().find_map(|it| it.local.as_ref());
        let known = first.map(|local| local.state.lock().active());
        let active = known.filter(|it| *it == active).unwrap_or(active);
        for target in self.components() {
            if let Some(local) = &target.local {
                let has_backlog = || local.outbox.backlog().stanzas > 0;
                let now = (Timestamp::now(), Instant::now());
                local
                    .state
                    .lock()
                    .record_active(target.id, &active, has_backlog, now);
            }
        }
    }

    pub(crate) fn components(&self) -> impl Iterator<Item = &ComponentTarget> {
        self.all.iter().filter_map(RouteTarget::component)
    }
}

impl RouteTarget {
    pub(crate) fn component(&self) -> Option<&ComponentTarget> {
        match self {
            Self::Component(component) => Some(component),
            Self::Uplink { .. } | Self::Server(_) => None,
        }
    }
}

impl Route {
    /// Whether it leads to an instance on this node with a setting that looks at each stanza.
    pub(crate) fn reads_each_stanza(&self) -> bool {
        let Self::Send(targets) = self else {
            return false;
        };
        let mut locals = targets.components().filter_map(|it| it.local.as_ref());
        locals.any(|it| {
            let (outbox, options) = (&it.outbox, it.outbox.instance_options());
            options.rejoin
                || options.ping_timeout.is_some()
                || outbox.is_strict()
                || outbox.access().is_some()
        })
    }

    /// The sink of the only connection that the route leads to.
    pub(crate) fn sole_sink(&self) -> Option<&RouteSink> {
        let Self::Send(targets) = self else {
            return None;
        };
        match &targets.all[..] {
            [
                RouteTarget::Component(ComponentTarget { sink, .. })
                | RouteTarget::Uplink { sink, .. },
            ] => sink.as_ref(),
            _ => None,
        }
    }

    /// The uplink connection that the route leads to.
    pub(crate) fn uplink(&self) -> Option<ConnectionRef> {
        match self {
            Self::Send(targets) => match targets.all[..] {
                [RouteTarget::Uplink { connection, .. }] => Some(connection),
                _ => None,
            },
            _ => None,
        }
    }
}

impl RouteSink {
    /// Waits until a batch of `bytes` is worth another try.
    pub(crate) async fn wait_for_room(&self, bytes: usize) {
        match self {
            Self::Outbox(outbox) => outbox.wait_for_room(bytes).await,
            Self::Link(link, to) => link.wait_for_room(to).await,
        }
    }

    /// Changes whenever the receiver reads something.
    pub(crate) fn progress(&self) -> u64 {
        match self {
            Self::Outbox(outbox) => outbox.meter().bytes_out(),
            Self::Link(link, to) => link.progress(to),
        }
    }
}
