//! Hands a batch to its target without waiting. Rejected stanzas go back to the caller, which
//! bounces them.

use std::sync::Arc;

use bytes::Bytes;
use strum::VariantArray;
use switchyard_listener::jid::domain_of;
use switchyard_listener::{
    Delivery, DeliveryPart, Domain, LogLimit, Origin, Outbox, PushError, Sender, filter,
    for_servers, jid,
};
use switchyard_registry::Policy;

use super::admission;
use super::batch::Envelope;
use super::route::{ComponentTarget, RouteSink, RouteTarget, Targets};
use crate::federation::{BounceSink, Federation};
use crate::instances::LocalInstance;
use crate::peer::{DeliveryOutcome, InstanceSetHash, LinkBatch, SendError};
use crate::rooms::Recorded;
use crate::stanzas::{FramedDelivery, canonical_sender, rewrite_addresses};
use crate::telemetry::metrics::Count;
use crate::telemetry::trace::{PendingStep, TraceAction, TraceEvent, Tracer};
use crate::undeliverable::{Rejections, Undeliverable};
use crate::units;
use crate::uplink::Uplink;

pub(crate) struct Egress {
    pub(crate) metrics: RouterMetrics,
    pub(crate) tracer: Arc<Tracer>,
    /// The sender of replayed announcements. They belong to one instance, so they are never
    /// rerouted or bounced.
    replayer: Arc<Sender>,
    filter_log: LogLimit,
}

/// Why a target did not take a batch.
pub(crate) enum Blocked {
    Full(Box<RouteSink>),
    /// The connection has ended, or its node is unreachable.
    Gone,
    /// The s2s stream is closing. A new one can start when this outbox has settled.
    Reopening(Arc<Outbox>),
}

/// The error holds the stanzas that were neither sent nor rejected.
pub(super) type Sent = Result<(), (Delivery, Blocked)>;

impl Egress {
    pub(super) fn new(tracer: Arc<Tracer>) -> Self {
        Self {
            metrics: RouterMetrics::default(),
            tracer,
            replayer: Sender::server(Arc::default(), false),
            filter_log: LogLimit::default(),
        }
    }

    /// Sends `delivery` to `target`, one of `targets`. A new s2s stream reports later failures to
    /// `returns`.
    pub(super) fn try_send(
        &self,
        (targets, target): (&Targets, &RouteTarget),
        envelope: &Envelope,
        delivery: Recorded,
        returns: &Arc<impl BounceSink>,
        rejected: &mut Rejections,
    ) -> Sent {
        let delivery = delivery.into_framed();
        match target {
            RouteTarget::Component(component) => match self.announce(targets, component) {
                Err(blocked) if !envelope.is_released => Err((delivery.into_delivery(), blocked)),
                _ => self.send_to_component(
                    component,
                    targets.set_hash,
                    envelope,
                    delivery,
                    rejected,
                ),
            },
            RouteTarget::Uplink {
                uplink,
                sink: Some(sink),
                ..
            } => self.send_to_uplink(uplink, sink, envelope, delivery.into_delivery(), rejected),
            RouteTarget::Uplink { sink: None, .. } => {
                Err((delivery.into_delivery(), Blocked::Gone))
            }
            RouteTarget::Server(federation) => self.send_to_server(
                federation,
                envelope,
                delivery.into_delivery(),
                returns,
                rejected,
            ),
        }
    }

    /// Sends `component` the announcements that it has not received.
    pub(crate) fn announce(
        &self,
        targets: &Targets,
        component: &ComponentTarget,
    ) -> Result<(), Blocked> {
        targets.announcements.iter().try_for_each(|announcements| {
            // Under `local`, each node has its own active instances, and the uplink can move to any
            // node.
            let (domain, serves_all) = (
                &announcements.domain,
                targets.selector.policy == Policy::Local,
            );
            let serves = |from: &[u8]| {
                serves_all
                    || targets
                        .serving(domain, from, domain.as_str().as_bytes())
                        .is_some_and(|it| it.connection == component.connection)
            };
            let serves = (serves_all || component.is_active).then_some(serves);
            announcements.replay(component.stream, serves, |stanza| {
                let delivery = self.announcement(stanza, 1).into();
                let envelope = Envelope {
                    needs_inspection: true,
                    ..Envelope::new(announcements.domain.clone(), 0)
                };
                let mut rejected = Vec::new();
                let sent = self.send_to_component(
                    component,
                    targets.set_hash,
                    &envelope,
                    delivery,
                    &mut rejected,
                );
                rejected
                    .iter()
                    .for_each(|(it, why)| self.discard(it, why.error().1));
                sent.map_err(|(_, blocked)| blocked)
            })
        })
    }

    /// Queues `stanzas` for an instance of this node, behind its announcements. The outbox takes
    /// them even if it is full, because nothing may overtake them. The caller bounds their size.
    pub(super) fn announce_now(
        &self,
        targets: &Targets,
        component: &ComponentTarget,
        stanzas: Bytes,
        count: u32,
    ) {
        let Some(RouteSink::Outbox(outbox)) = &component.sink else {
            return;
        };
        // The replay task retries those that do not fit.
        let _blocked = self.announce(targets, component);
        let (mut delivery, mut rejected) = (self.announcement(stanzas, count).into(), Vec::new());
        self.apply_rules(outbox, &mut delivery, &mut rejected);
        if delivery.count > 0 {
            // If the stream has ended, its successor gets them.
            let _closed = outbox.push_reply(delivery.into_delivery());
        }
    }

    /// A delivery that is never rerouted or bounced.
    pub(crate) fn announcement(&self, stanzas: Bytes, count: u32) -> Delivery {
        let sender = Arc::clone(&self.replayer);
        Delivery {
            origin: Some(Origin { sender, number: 0 }),
            ..Delivery::reply(stanzas, count)
        }
    }

    pub(super) fn is_announcement(&self, delivery: &Delivery) -> bool {
        delivery
            .origin
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(&it.sender, &self.replayer))
    }

    fn send_to_component(
        &self,
        component: &ComponentTarget,
        set_hash: InstanceSetHash,
        envelope: &Envelope,
        mut delivery: FramedDelivery,
        rejected: &mut Rejections,
    ) -> Sent {
        if component.is_internal
            && delivery
                .origin
                .as_ref()
                .is_some_and(|it| it.sender.is_outside)
        {
            rejected.push((delivery.into_delivery(), Undeliverable::UnknownDomain));
            return Ok(());
        }
        let Some(sink) = &component.sink else {
            return Err((delivery.into_delivery(), Blocked::Gone));
        };
        if envelope.needs_inspection {
            let parts =
                admission::select(&delivery, |it| filter::breaks_slixmpp(&delivery.bytes, it));
            reject(
                &mut delivery,
                &parts,
                Undeliverable::UnparsableSender,
                rejected,
            );
        }
        // For a component on another node, that node applies the listener's rules.
        if let RouteSink::Outbox(outbox) = sink {
            self.apply_rules(outbox, &mut delivery, rejected);
        }
        let push = |it| self.push(sink, set_hash, envelope, it, &self.metrics.to_local);
        let Some(instance) = &component.local else {
            return push(delivery);
        };
        let orphans = admission::orphans(&delivery, instance);
        if !orphans.is_empty() {
            let why = "the instance that sent the request has disconnected";
            self.discard(&delivery.take_out(&orphans), why);
        }
        let tagged = instance.receive(&mut delivery);
        instance
            .deliver(delivery, push)
            .map_err(|(mut delivery, blocked)| {
                // The next attempt routes by the tags again.
                delivery.bytes = tagged.unwrap_or(delivery.bytes);
                (delivery, blocked)
            })
    }

    /// Removes the stanzas that the listener of `outbox` denies or filters.
    pub(super) fn apply_rules(
        &self,
        outbox: &Outbox,
        delivery: &mut FramedDelivery,
        rejected: &mut Rejections,
    ) {
        reject(
            delivery,
            &denied(outbox, delivery),
            Undeliverable::Denied,
            rejected,
        );
        reject(
            delivery,
            &self.filtered(outbox, delivery),
            Undeliverable::Filtered,
            rejected,
        );
    }

    fn send_to_uplink(
        &self,
        uplink: &Uplink,
        sink: &RouteSink,
        envelope: &Envelope,
        mut delivery: Delivery,
        rejected: &mut Rejections,
    ) -> Sent {
        let may_differ = envelope.needs_inspection || uplink.spelling != uplink.domain.as_str();
        if may_differ && envelope.from.as_ref() == Some(&uplink.domain) {
            delivery.bytes = rewrite_addresses(
                &delivery.bytes,
                |from| canonical_sender(from, &uplink.spelling),
                |_| None,
            );
        }
        rejected.extend(
            delivery
                .take_longer(uplink.max_stanza_size)
                .map(|long| (long, Undeliverable::RemoteTooLong)),
        );
        self.push(
            sink,
            InstanceSetHash::default(),
            envelope,
            delivery.into(),
            &self.metrics.to_remote,
        )
    }

    fn send_to_server(
        &self,
        federation: &Arc<Federation>,
        envelope: &Envelope,
        mut delivery: Delivery,
        returns: &Arc<impl BounceSink>,
        rejected: &mut Rejections,
    ) -> Sent {
        let to = &envelope.to;
        let Some(from) = envelope
            .from
            .as_ref()
            .filter(|from| federation.admits_pair(from, to))
        else {
            rejected.push((delivery, Undeliverable::RemoteDenied));
            return Ok(());
        };
        let outbox = match federation.outbox(from, to, returns) {
            Ok(outbox) => outbox,
            Err(failure) => {
                rejected.push((delivery, failure.into()));
                return Ok(());
            }
        };
        let bytes = delivery.bytes.clone();
        if envelope.needs_inspection {
            delivery.bytes = respell_for_stream(&bytes, from, to);
        }
        delivery.bytes = for_servers(&delivery.bytes).unwrap_or(delivery.bytes);
        self.push_to_outbox(&outbox, envelope, delivery.into(), &self.metrics.to_remote)
            .map_err(|(delivery, blocked)| {
                let blocked = if let Blocked::Gone = blocked {
                    Blocked::Reopening(outbox)
                } else {
                    blocked
                };
                // The next attempt may go to a component, which needs the original bytes.
                (Delivery { bytes, ..delivery }, blocked)
            })
    }

    /// `local` counts the stanzas if the sink is on this node.
    fn push(
        &self,
        sink: &RouteSink,
        set_hash: InstanceSetHash,
        envelope: &Envelope,
        delivery: FramedDelivery,
        local: &Count,
    ) -> Sent {
        let (link, destination) = match sink {
            _ if delivery.count == 0 => return Ok(()),
            RouteSink::Outbox(outbox) => {
                return self.push_to_outbox(outbox, envelope, delivery, local);
            }
            RouteSink::Link(link, destination) => (link, destination),
        };
        let (count, attempt) = (delivery.count, self.attempt(&delivery));
        match link.try_send(LinkBatch::new(
            destination.clone(),
            envelope.to.clone(),
            set_hash,
            delivery.into_delivery(),
        )) {
            Ok(()) => {
                attempt.record(|| {
                    TraceEvent::new(
                        TraceAction::Forwarded,
                        format!("to node {}", link.peer().name),
                    )
                });
                self.metrics.to_peer.add(count.into());
                Ok(())
            }
            Err(SendError::Full(batch)) => {
                Err((batch.delivery, Blocked::Full(Box::new(sink.clone()))))
            }
            Err(SendError::Unreachable(batch)) => Err((batch.delivery, Blocked::Gone)),
        }
    }

    fn attempt(&self, delivery: &FramedDelivery) -> PendingStep<'_> {
        self.tracer.attempt(delivery, delivery.known_stanzas())
    }

    fn push_to_outbox(
        &self,
        outbox: &Arc<Outbox>,
        envelope: &Envelope,
        delivery: FramedDelivery,
        counter: &Count,
    ) -> Sent {
        let (count, attempt) = (delivery.count, self.attempt(&delivery));
        let pushed = match envelope.is_released {
            true => outbox
                .push_reply(delivery.into_delivery())
                .map_err(PushError::Closed),
            false => outbox.push_framed(delivery),
        };
        match pushed {
            Ok(()) => {
                attempt.record(|| queued_event(outbox));
                counter.add(count.into());
                Ok(())
            }
            Err(PushError::Full(delivery)) => Err((
                delivery,
                Blocked::Full(Box::new(RouteSink::Outbox(Arc::clone(outbox)))),
            )),
            Err(PushError::Closed(delivery)) => Err((delivery, Blocked::Gone)),
        }
    }

    /// Queues a delivery from another node. That node bounces the stanzas which the listener's
    /// rules reject, and drops the orphaned responses.
    pub(super) fn accept_from_peer(
        &self,
        instance: &LocalInstance,
        delivery: Recorded,
    ) -> DeliveryOutcome {
        let (outbox, mut delivery) = (&*instance.outbox, delivery.into_framed());
        for outcome in [DeliveryOutcome::Denied, DeliveryOutcome::Filtered] {
            let is_filter = outcome == DeliveryOutcome::Filtered;
            let parts = if is_filter {
                self.filtered(outbox, &delivery)
            } else {
                denied_or_orphaned(instance, &delivery)
            };
            if parts.is_empty() {
                continue;
            }
            drop(delivery.take_out(&parts));
            match &delivery.receipt {
                _ if delivery.count == 0 => {
                    delivery.into_delivery().refuse();
                    return outcome;
                }
                Some(receipt) if is_filter => receipt.filtered(&parts),
                Some(receipt) => receipt.denied(&parts),
                None => {}
            }
        }
        let (count, attempt) = (delivery.count, self.attempt(&delivery));
        instance.receive(&mut delivery);
        let pushed = match Uplink::domain_in(&instance.name) {
            Some(_) => outbox.push_framed_from_peer(delivery),
            None => instance.deliver(delivery, |it| outbox.push_framed_from_peer(it)),
        };
        let (delivery, outcome) = match pushed {
            Ok(()) => {
                attempt.record(|| queued_event(outbox));
                self.metrics.from_peer.add(count.into());
                return if outbox.is_congested() {
                    DeliveryOutcome::Congested
                } else {
                    DeliveryOutcome::Accepted
                };
            }
            Err(PushError::Full(delivery)) => (delivery, DeliveryOutcome::Overloaded),
            Err(PushError::Closed(delivery)) => (delivery, DeliveryOutcome::NotHere),
        };
        delivery.refuse();
        outcome
    }

    /// Queues replies for the connection that caused them. Its access rule applies (contract L2).
    ///
    /// # Errors
    ///
    /// Returns the replies if the connection has ended.
    pub(super) fn reply_to(
        &self,
        outbox: &Outbox,
        mut replies: FramedDelivery,
    ) -> Result<(), Delivery> {
        let parts = denied(outbox, &replies);
        if !parts.is_empty() {
            self.discard(
                &replies.take_out(&parts),
                "the access rule denies the reply",
            );
        }
        if replies.count == 0 {
            return Ok(());
        }
        outbox.push_reply(replies.into_delivery())
    }

    /// Counts stanzas that are neither delivered nor bounced.
    pub(crate) fn discard(&self, delivery: &Delivery, why: &str) {
        self.metrics.dropped.add(delivery.count.into());
        self.tracer.record(&delivery.bytes, delivery.count, || {
            TraceEvent::new(TraceAction::Dropped, why)
        });
    }

    /// The stanzas that a `strict` listener filters. Counts and logs them.
    fn filtered(&self, outbox: &Outbox, delivery: &FramedDelivery) -> Vec<DeliveryPart> {
        if !outbox.is_strict() {
            return Vec::new();
        }
        admission::select(delivery, |stanza| {
            let Err(fault) = filter::check_strict(&delivery.bytes, stanza) else {
                return false;
            };
            self.metrics.filtered.add(1);
            if let Some(suppressed) = self.filter_log.admit() {
                let from = String::from_utf8_lossy(stanza.sender_in(&delivery.bytes));
                tracing::warn!(
                    event = "stanza_filtered",
                    domain = outbox.meter().name(), %from, reason = %fault, suppressed,
                    "Strict listener filtered a stanza"
                );
            }
            true
        })
    }
}

fn reject(
    delivery: &mut FramedDelivery,
    parts: &[DeliveryPart],
    why: Undeliverable,
    rejected: &mut Rejections,
) {
    if !parts.is_empty() {
        rejected.push((delivery.take_out(parts), why));
    }
}

fn denied(outbox: &Outbox, delivery: &FramedDelivery) -> Vec<DeliveryPart> {
    outbox
        .access()
        .map_or_else(Vec::new, |rule| admission::denied(delivery, &rule))
}

fn denied_or_orphaned(instance: &LocalInstance, delivery: &FramedDelivery) -> Vec<DeliveryPart> {
    let denied = denied(&instance.outbox, delivery);
    let orphans = admission::orphans(delivery, instance);
    if denied.is_empty() || orphans.is_empty() {
        return [denied, orphans].concat();
    }
    let covers = |it: &DeliveryPart, at| (it.offset..it.offset + it.size.bytes).contains(&at);
    admission::select(delivery, |stanza| {
        let mut parts = denied.iter().chain(&orphans);
        parts.any(|it| covers(it, stanza.span.start as usize))
    })
}

/// The trace event for stanzas that `outbox` has accepted.
fn queued_event(outbox: &Outbox) -> TraceEvent {
    const MIN_REPORTED_BYTES: u64 = 64 * 1024;
    let detail = match (outbox.meter().endpoint(), outbox.queued_bytes() as u64) {
        (None, _) => "for a server that is being dialled".to_owned(),
        (Some(to), ..MIN_REPORTED_BYTES) => format!("for {}", to.address),
        (Some(to), bytes) => format!("for {}, where {} wait", to.address, units::bytes(bytes)),
    };
    TraceEvent::new(TraceAction::Queued, detail)
}

/// Spells the domains in `stanzas` as their s2s stream does. Servers end a stream when a domain
/// differs from the authenticated one in more than ASCII case (contract U3, F9).
fn respell_for_stream(stanzas: &Bytes, from: &Domain, to: &Domain) -> Bytes {
    let differs = |address: &[u8], domain: &Domain| {
        !domain_of(address).eq_ignore_ascii_case(domain.as_str().as_bytes())
    };
    rewrite_addresses(
        stanzas,
        |it| {
            canonical_sender(it, from.as_str())
                .filter(|_| differs(it, from) || jid::check(it).is_err())
        },
        |it| jid::with_domain(it, to.as_str()).filter(|_| differs(it, to)),
    )
}

/// What the router did with the stanzas of this node's components. Each stanza has exactly one
/// outcome (contract D1), which the peer counts once a link has accepted it.
#[derive(Debug, Default)]
pub(crate) struct RouterMetrics {
    /// Handed to a component on this node.
    pub(crate) to_local: Count,
    /// Handed to the link of another node.
    pub(crate) to_peer: Count,
    /// Handed to an s2s stream or an uplink of this node.
    pub(crate) to_remote: Count,
    /// Handed to a component on this node by another node.
    pub(crate) from_peer: Count,
    /// Handled by the router's own entity.
    pub(crate) to_entity: Count,
    bounced: [Count; Undeliverable::VARIANTS.len()],
    /// Neither delivered nor bounced: errors, iq results, and stanzas whose sender has gone.
    pub(crate) dropped: Count,
    /// Withheld from components of this node by `strict` listeners.
    pub(crate) filtered: Count,
    /// Quorum reads that confirmed a table miss before a bounce or a remote route (contract R7).
    pub(crate) confirmations: Count,
}

impl RouterMetrics {
    /// Counts bounced stanzas.
    pub(crate) fn bounced(&self, why: Undeliverable, stanzas: u64) {
        if let Some(count) = self.bounced.get(why as usize) {
            count.add(stanzas);
        }
    }

    /// The number of bounced stanzas, by reason.
    pub(crate) fn bounces(&self) -> impl Iterator<Item = (Undeliverable, u64)> {
        Undeliverable::VARIANTS
            .iter()
            .copied()
            .zip(self.bounced.iter().map(Count::get))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_f9_domains_are_spelled_as_the_stream_has_them() {
        let [from, to] = ["bücher.example", "b.example"].map(|it| Domain::prepare(it).unwrap());
        for (sent, expected) in [
            (
                "to='u@b。example' from='A@xn--bcher-kva.example/r'",
                "to='u@b.example' from='A@bücher.example/r'",
            ),
            (
                "from='a@bücher.example/' to='B.example'",
                "from='bücher.example' to='B.example'",
            ),
        ] {
            assert_eq!(
                respell_for_stream(&format!("<iq {sent}/>").into(), &from, &to),
                format!("<iq {expected}/>")
            );
        }
    }
}
