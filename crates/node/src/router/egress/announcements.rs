//! Replays what an instance must receive before other stanzas (contract U5, J2).

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::{Delivery, Origin};
use switchyard_registry::Policy;

use super::{Blocked, Egress};
use crate::router::batch::Envelope;
use crate::router::route::{ComponentTarget, RouteSink, Targets};

impl Egress {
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
                        .is_some_and(|chosen| chosen.connection == component.connection)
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
                    .for_each(|(delivery, why)| self.discard(delivery, why.error().1));
                sent.map_err(|(_, blocked)| blocked)
            })
        })
    }

    /// Queues `stanzas` for an instance of this node, behind its announcements. The outbox takes
    /// them even if it is full, because nothing may overtake them. The caller bounds their size.
    pub(in crate::router) fn announce_now(
        &self,
        targets: &Targets,
        component: &ComponentTarget,
        stanzas: Delivery,
    ) {
        let Some(RouteSink::Outbox(outbox)) = &component.sink else {
            return;
        };
        // The replay task retries those that do not fit.
        let _blocked = self.announce(targets, component);
        let announcement = self.announcement(stanzas.bytes, stanzas.count);
        let (mut delivery, mut rejected) = (announcement.into(), Vec::new());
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

    pub(in crate::router) fn is_announcement(&self, delivery: &Delivery) -> bool {
        // A stanza that waits for a ping's reply has a copy of its sender, with the same outbox.
        let origin = delivery.origin.as_ref();
        origin.is_some_and(|origin| Arc::ptr_eq(&origin.sender.outbox, &self.replayer.outbox))
    }
}
