//! Where stanzas enter the router: from components, inbound s2s streams (contract F) and peer
//! links, and when a connection or a link returns them.

use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use switchyard_listener::{
    Claim, Delivery, Domain, InboundSession, Meter, Outbox, Router, Sender, ServerRouter,
    StanzaCondition, Verdict,
};
use switchyard_registry::{Incarnation, NodeId};

use super::batch::{Envelope, RouteBatch};
use super::dispatcher::Dispatcher;
use super::inbound::InboundRoutes;
use super::session::RouterSession;
use super::switch::Switch;
use crate::instances::{
    LocalInstance, OpenIds, StreamKey, withdraw_unacknowledged, withdraw_unwritten,
};
use crate::peer::{
    DeliveryOutcome, Destination, LinkBatch, LinkPeer, LocalDelivery, ReturnReason, ReturnSink,
};
use crate::task::spawn;
use crate::telemetry::trace::{TraceAction, TraceEvent};
use crate::timers::REPLY_HOLD;
use crate::undeliverable::Undeliverable;
use crate::uplink::Uplink;

impl Router for Switch {
    type Session = RouterSession;

    fn session(&self, outbox: Arc<Outbox>) -> RouterSession {
        self.open_session(Sender::new(outbox))
    }

    fn undelivered_from(&self, outbox: &Outbox, deliveries: Vec<Delivery>) {
        withdraw_unwritten(self.locals(), outbox, &deliveries);
        for delivery in deliveries {
            self.dispatcher.take_back_unwritten(delivery, outbox);
        }
    }

    fn unacknowledged(&self, mut delivery: Delivery) {
        if let Some(takeover) = delivery.receipt.take() {
            let dispatcher = Arc::clone(&self.dispatcher);
            spawn(async move {
                dispatcher.until_replies_written().await;
                takeover.written();
            });
            return;
        }
        withdraw_unacknowledged(self.locals(), &mut delivery);
        self.dispatcher
            .bounce(&delivery, Undeliverable::Unacknowledged);
    }
}

impl ServerRouter for Switch {
    type Session = InboundRoutes;

    fn session(&self, meter: Arc<Meter>) -> InboundRoutes {
        InboundRoutes {
            switch: self.clone(),
            session: self.open_session(Sender::server(meter, true)),
        }
    }

    fn reply(&self, reply: Delivery) {
        self.dispatcher.reply(None, reply);
    }

    async fn serves(&self, domain: &Domain) -> bool {
        if self.domains().is_federated(domain) {
            return true;
        }
        // Without quorum the domain may be ours. Accept it, and let its stanzas bounce with that
        // reason.
        !self.dispatcher.confirm().await || self.domains().is_federated(domain)
    }

    fn admits(&self, domain: &Domain) -> bool {
        self.topology.federation.admits(domain)
            && !self.domains().is_below_host(domain)
            && (!self.domains().contains(domain) || self.is_abandoned(domain))
    }

    fn admits_pair(&self, local: &Domain, remote: &Domain) -> bool {
        self.topology.federation.admits_pair(local, remote)
    }

    fn welcome(&self, session: &Arc<InboundSession>) {
        for (remote, _) in session.proven() {
            self.dispatcher.resolver.note_remote(&remote);
        }
        self.topology.federation.add_inbound(session);
    }

    async fn verify(&self, claim: &Claim, peer: IpAddr) -> Verdict {
        match self.topology.federation.verify(claim, peer).await {
            Ok(verdict) => verdict,
            Err(failure) => {
                let (from, to) = (&claim.from, &claim.to);
                tracing::debug!(%from, %to, %failure, "Dialback key not verified");
                Verdict::Error(StanzaCondition::RemoteServerTimeout)
            }
        }
    }

    fn has_made(&self, claim: &Claim) -> bool {
        self.topology.federation.has_made(claim)
    }
}

impl LocalDelivery for Switch {
    fn deliver(&self, from: NodeId, to: &Destination, mut delivery: Delivery) -> DeliveryOutcome {
        let Some(instance) = self.locals().instance_for(to) else {
            let uplinks = &self.dispatcher.resolver.uplinks;
            return uplinks.accept_report(&to.name, delivery);
        };
        if accept_open_ids(&instance, &mut delivery) {
            return DeliveryOutcome::Accepted;
        }
        if let Some(domain) = Uplink::domain_in(&to.name) {
            self.dispatcher
                .resolver
                .uplinks
                .record_sent(domain, &delivery.bytes);
        }
        let accept = |it| self.dispatcher.egress.accept_from_peer(&instance, it);
        (self.dispatcher).deliver_after_joins((Some(&instance), from), delivery.into(), accept)
    }

    fn is_alive(&self, incarnation: Incarnation) -> bool {
        // After the process was suspended, the lease is correct before the published incarnation
        // is.
        self.registry().has_valid_lease() && *self.incarnation.borrow() == Some(incarnation)
    }

    fn is_last_to_stop(&self) -> bool {
        self.dispatcher.cluster.is_last_to_stop(self.registry())
    }

    fn until_uncongested(&self, to: &Destination) -> BoxFuture<'static, ()> {
        let outbox = self.locals().outbox(to);
        Box::pin(async move {
            if let Some(outbox) = outbox {
                outbox.wait_for_room(0).await;
            }
        })
    }
}

/// Consumes `delivery` if it is a report from [`Dispatcher::report_open_requests`] on another node.
fn accept_open_ids(instance: &LocalInstance, delivery: &mut Delivery) -> bool {
    let Some(ids) = OpenIds::from_xml(&delivery.bytes) else {
        return false;
    };
    instance.state.lock().avoid_ids(&ids);
    if let Some(receipt) = delivery.receipt.take() {
        receipt.written();
    }
    true
}

impl ReturnSink for Switch {
    fn returned(&self, peer: &LinkPeer, batches: Vec<LinkBatch>, reason: ReturnReason) {
        self.dispatcher.returned(peer, batches, reason);
    }
}

impl ReturnSink for Arc<Dispatcher> {
    /// Reroutes batches that provably were not delivered and that nothing has overtaken. Bounces
    /// the others, but repeats recent bounces for a server, whose users would otherwise hear nothing.
    fn returned(&self, peer: &LinkPeer, batches: Vec<LinkBatch>, reason: ReturnReason) {
        let may_retry = matches!(
            reason,
            ReturnReason::Lost | ReturnReason::NotHere | ReturnReason::Unreachable
        );
        let mut failed = Vec::new();
        for LinkBatch {
            to,
            domain,
            mut delivery,
            is_overtaken,
            ..
        } in batches
        {
            let instance = (peer.incarnation, to.registration);
            if reason == ReturnReason::Unreachable && self.egress.is_announcement(&delivery) {
                // The instance gets all announcements again when its node is back.
                for announcements in self.resolver.uplinks.announcements(domain.as_str()) {
                    announcements.retain(|it| matches!(it, StreamKey::Plain(it) if it != instance));
                }
            }
            let is_for_uplink = Uplink::domain_in(&to.name).is_some();
            if !may_retry || is_overtaken {
                if is_for_uplink
                    && (may_retry || reason == ReturnReason::PeerGone)
                    && delivery.since.elapsed() < REPLY_HOLD
                    && let Some(bounces) = delivery.take_repeatable_bounces()
                {
                    self.recover(bounces)
                        .for_each(|batch| self.take_back(batch, None));
                    if delivery.count == 0 {
                        continue;
                    }
                }
                failed.push(delivery);
                continue;
            }
            let event = || {
                TraceEvent::new(
                    TraceAction::Returned,
                    format!("by the link to node {}: {reason}", peer.name),
                )
            };
            self.egress
                .tracer
                .record(&delivery.bytes, delivery.count, event);
            let ended = (reason != ReturnReason::Unreachable).then_some(instance);
            if is_for_uplink {
                self.recover(delivery)
                    .for_each(|batch| self.take_back(batch, ended));
            } else {
                self.take_back(
                    RouteBatch {
                        delivery,
                        envelope: Envelope::new(domain, self.resolver.ticket()),
                    },
                    ended,
                );
            }
        }
        if !failed.is_empty() {
            // A whole window can come back, and bouncing it must not block the link.
            let bouncing = Self::clone(self).bounce_all(failed, reason.into());
            spawn(self.bouncing.track_future(bouncing));
        }
    }
}
