//! Which nodes carried the users' traffic, and when one of them failed.

use std::time::Duration;

use super::timeline::{FAILOVER, NEVER, Outage, STEP, Span, TRANSIT, Timeline};
use crate::campaign::record::{Event, Fault, Host};

/// A node does not notice a shorter loss of its quorum.
const UNNOTICED: Duration = Duration::from_secs(1);
/// The time for an election and a new lease.
const RECOVERY: Duration = Duration::from_secs(2);
/// A connector can leave a node for this long after the node's last report of its isolation.
const REPORT_EXPIRY: Duration = Duration::from_millis(1200);

/// A node, while the server or a copy takes itself for connected to it.
#[derive(Clone, Copy)]
struct Carrier {
    node: usize,
    client: Host,
    span: Span,
}

pub(super) struct Carriers<'a> {
    timeline: &'a Timeline<'a>,
    all: Vec<Carrier>,
}

impl<'a> Carriers<'a> {
    pub(super) fn new(timeline: &'a Timeline<'a>) -> Self {
        let carrier = |node, client, span| Carrier { node, client, span };
        let uplinks = timeline
            .uplinks
            .iter()
            .map(|(uplink, open)| carrier(uplink.node, Host::Server, *open));
        let direct = timeline.runs.values().filter_map(|run| {
            Some(carrier(
                run.node?,
                run.host,
                Span(run.connected, run.span.1),
            ))
        });
        let mut all = Vec::from_iter(uplinks.chain(direct));
        for (at, event) in timeline.entries {
            if let Event::Attached { copy, node } = *event {
                let client = Host::Copy(copy);
                if let Some(previous) = all.iter_mut().rfind(|other| other.client == client) {
                    previous.span.1 = *at;
                }
                all.push(carrier(node, client, Span(at.saturating_sub(STEP), NEVER)));
            }
        }
        Self { timeline, all }
    }

    /// The carriers of `clients`, each with the part of `span` in which stanzas could take it.
    fn during(&self, clients: &[Host], span: Span) -> impl Iterator<Item = (Carrier, Span)> {
        self.all.iter().filter_map(move |carrier| {
            let used = Span(
                span.0.max(carrier.span.0),
                span.1.min(carrier.span.1 + TRANSIT),
            );
            (clients.contains(&carrier.client) && used.0 <= used.1).then_some((*carrier, used))
        })
    }

    /// Whether a node failed during `span`, while it had the connection of one of `clients`.
    pub(super) fn failed(&self, clients: &[Host], span: Span) -> bool {
        self.crashed(clients, span) || self.were_silent(clients, span)
    }

    /// Whether such a connection was that of a dead process. Its client may not notice that until
    /// after a restart.
    pub(super) fn crashed(&self, clients: &[Host], span: Span) -> bool {
        self.during(clients, span).any(|(carrier, used)| {
            self.timeline.crashed(Span(carrier.span.0, used.1), |host| {
                host == Host::Node(carrier.node)
            })
        })
    }

    /// Whether such a node was frozen, had lost its storage, or was cut off.
    pub(super) fn were_silent(&self, clients: &[Host], span: Span) -> bool {
        self.during(clients, span).any(|(carrier, used)| {
            let node = Host::Node(carrier.node);
            let is_interrupted = self.timeline.any(used, |outage| {
                let is_meant = match outage.fault {
                    Fault::Frozen | Fault::FullDisk => outage.host == node,
                    // It can hand over its connections only while the others have a quorum.
                    Fault::StalledDisk => outage.host == node && self.has_lacked_quorum(used),
                    // The others relay for it, or replace it.
                    Fault::CutFrom(peer) if peer.is_node() && outage.host.is_node() => {
                        [peer, outage.host].contains(&node) && self.is_adapting(used)
                    }
                    _ => outage.separates(node, carrier.client),
                };
                is_meant && carrier.span.overlaps(outage.span)
            });
            let is_isolated = |time| self.timeline.is_isolated(carrier.node, time);
            let recent = Span(used.0.saturating_sub(UNNOTICED + RECOVERY), used.1);
            let has_moved = self.timeline.entries.iter().any(|(at, event)| {
                matches!(event, Event::Attached { copy, .. } if Host::Copy(*copy) == carrier.client)
                    && *at == carrier.span.1
                    && *at <= used.1 + STEP
            });
            let reported = recent
                .0
                .saturating_sub(REPORT_EXPIRY * u32::from(has_moved));
            let mut times = Span(reported, used.1).steps().chain([used.1]);
            // The quorum that a thawed node completes needs an election first.
            let awaits_election = self.timeline.any(recent, |outage| {
                (outage.host, outage.fault) == (node, Fault::Frozen)
                    && carrier.span.overlaps(outage.span)
                    && self.has_lacked_quorum(Span(used.0.min(outage.span.1), used.1))
            });
            is_interrupted
                || awaits_election
                || times.any(|time| is_isolated(time) && is_isolated(time + UNNOTICED))
        })
    }

    /// Whether no quorum of healthy nodes existed during `span`, for long enough to notice.
    fn has_lacked_quorum(&self, span: Span) -> bool {
        let recent = Span(span.0.saturating_sub(UNNOTICED + RECOVERY), span.1);
        let nodes = self.timeline.plan.setup.nodes;
        // A stall of all disks ends nothing (contract R8).
        let is_down = |outage: &Outage| outage.host.is_node() && outage.fault != Fault::StalledDisk;
        nodes > 1
            && self.timeline.any(recent, is_down)
            && self.timeline.time_without_quorum(&[], recent) > UNNOTICED
    }

    /// Whether the nodes may still be looking for a leader and relays that suit their latest change.
    fn is_adapting(&self, span: Span) -> bool {
        let recent = Span(span.0.saturating_sub(FAILOVER), span.1);
        self.timeline.outages.iter().any(|outage| {
            outage.host.is_node()
                && (recent.contains(outage.span.0) || recent.contains(outage.span.1))
        })
    }

    /// Whether such a node was frozen or in a partition.
    pub(super) fn were_cut_off(&self, clients: &[Host], span: Span) -> bool {
        self.during(clients, span).any(|(carrier, used)| {
            self.timeline.any(used, |outage| {
                !outage.is_crash() && outage.is_failure_of(|host| host == Host::Node(carrier.node))
            })
        })
    }

    /// The nodes that had a connection of `client` during `span`.
    pub(super) fn nodes(&self, client: Host, span: Span) -> Vec<usize> {
        self.during(&[client], span)
            .map(|(carrier, _)| carrier.node)
            .collect()
    }

    /// Whether a stanza from `copy` had a working path to the server at `time`.
    pub(super) fn is_clear(&self, copy: Host, time: Duration) -> bool {
        let (timeline, span) = (self.timeline, Span(time, time + TRANSIT));
        let node_of = |client| {
            let mut carriers = self.all.iter().filter(|carrier| carrier.client == client);
            let carrier = carriers
                .find(|carrier| carrier.span.contains(span.0) && carrier.span.contains(span.1))?;
            Some(Host::Node(carrier.node))
        };
        let (Some(first), Some(last)) = (node_of(copy), node_of(Host::Server)) else {
            return false;
        };
        [first, last, Host::Server]
            .iter()
            .all(|host| timeline.is_healthy(*host, span.1))
            && !self.failed(&[copy, Host::Server], span)
    }
}
