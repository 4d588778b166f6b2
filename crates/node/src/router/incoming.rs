//! What comes into the router by other ways than from a component that sends: stanzas that links bring, and
//! those that components and links give back.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use switchyard_listener::{Delivery, Domain, Origin, Outbox, PushError, Receipt, jid};
use switchyard_registry::Incarnation;

use super::admission::Admission;
use super::hand_over::queued;
use super::shared::Shared;
use super::switch::Switch;
use super::undeliverable::Undeliverable;
use crate::peer::{Destination, LocalDelivery, Outcome, Parcel, Peer, ReturnReason, Returns};
use crate::stanzas::first_stanza_in;
use crate::trace::{Event, Step};
use crate::waiting::{Awaited, Instance};

impl LocalDelivery for Switch {
    fn deliver(&self, to: &Destination, mut delivery: Delivery) -> Outcome {
        let Some(outbox) = self.shared.locals.outbox(to) else {
            delivery.refuse();
            return Outcome::NotHere;
        };
        let admission = outbox
            .access()
            .map_or(Admission::All, |rule| Admission::of(&delivery, &rule));
        match admission {
            Admission::All => self.shared.push_from_peer(&outbox, delivery),
            Admission::None => {
                delivery.refuse();
                Outcome::Denied
            }
            Admission::AllBut(denied) if to.is_from_version_1() => {
                // The sender cannot read a partial reject, so this node takes over the delivery and its bounces.
                let denied = delivery.take_out(&denied);
                let receipt = delivery.receipt.take();
                delivery.origin = Some(self.shared.departed());
                let outcome = self.shared.push_from_peer(&outbox, delivery);
                if matches!(outcome, Outcome::Accepted | Outcome::Congested) {
                    if let Some(receipt) = receipt {
                        receipt.written();
                    }
                    self.shared.answer(denied, Undeliverable::Denied);
                } else {
                    Delivery { receipt, ..denied }.refuse();
                }
                outcome
            }
            Admission::AllBut(denied) => {
                if let Some(receipt) = &delivery.receipt {
                    receipt.denied(&denied);
                }
                drop(delivery.take_out(&denied));
                self.shared.push_from_peer(&outbox, delivery)
            }
        }
    }

    fn is_alive(&self, life: Incarnation) -> bool {
        // The lease is exact after the process was stopped, the life may need a moment to follow.
        // A life that has ended is never shown again, and before the lease of the next begins, none
        // is shown.
        self.shared.registry.lease_runs() && *self.shared.life.borrow() == Some(life)
    }

    fn relieved(&self, to: &Destination) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let outbox: Option<Arc<Outbox>> = self.shared.locals.outbox(to);
        Box::pin(async move {
            if let Some(outbox) = outbox {
                outbox.wait_for_room(0).await;
            }
        })
    }
}

impl Returns for Switch {
    fn returned(&self, peer: &Peer, parcels: Vec<Parcel>, reason: ReturnReason) {
        let goes_on = |parcel: &Parcel| match reason {
            ReturnReason::Lost | ReturnReason::NotHere | ReturnReason::Unreachable => {
                !parcel.is_overtaken
            }
            ReturnReason::Denied | ReturnReason::Overloaded | ReturnReason::PeerGone => false,
        };
        let (again, answered): (Vec<_>, Vec<_>) = parcels.into_iter().partition(goes_on);
        for parcel in again {
            let Delivery { bytes, count, .. } = &parcel.delivery;
            let returned = || {
                Event::new(
                    Step::Returned,
                    format!("by the link to node {}: {reason}", peer.name),
                )
            };
            self.shared.tracer.note(bytes, *count, returned);
            // Who could not be reached may be there still.
            let is_over = reason != ReturnReason::Unreachable;
            let refusal = is_over.then_some((peer.incarnation, parcel.to.registration));
            self.shared
                .take_back(&parcel.domain, parcel.delivery, refusal);
        }
        if !answered.is_empty() {
            let shared = Arc::clone(&self.shared);
            // A whole window may have come back: that must not hold up the link.
            tokio::spawn(async move {
                for parcel in answered {
                    shared.answer_slowly(parcel.delivery, reason.into()).await;
                }
            });
        }
    }
}

impl Shared {
    /// Lets what a component of this node has not been written wait for its return.
    pub(super) fn undelivered(self: &Arc<Self>, mut delivery: Delivery) {
        let returned = || Event::new(Step::Returned, "the connection ended before it was written");
        self.tracer.note(&delivery.bytes, delivery.count, returned);
        match delivery.receipt.take().map(Receipt::lost) {
            // The node that sent it has it still.
            Some(true) => return,
            Some(false) => delivery.origin = Some(self.departed()),
            None => {}
        }
        match destination(&delivery) {
            Some(domain) => self.take_back(&domain, delivery, None),
            None => self.answer(delivery, Undeliverable::ComponentLost),
        }
    }

    /// The sender of what came from a node that is gone: this one answers for it.
    fn departed(&self) -> Origin {
        Origin {
            sender: Arc::clone(&self.departed),
            number: self.orphans.fetch_add(Origin::STEP, Ordering::Relaxed) + Origin::STEP,
        }
    }

    /// Lets what has come back wait for whoever holds `domain`. Replies do while there is room for them.
    pub(super) fn take_back(
        self: &Arc<Self>,
        domain: &Domain,
        delivery: Delivery,
        refusal: Option<Instance>,
    ) {
        if delivery.is_reply() && !self.waiting.takes_reply(&delivery) {
            return self.drop_replies(&delivery.bytes, delivery.count, "too many replies wait");
        }
        let awaited = Awaited::from(domain.clone());
        if self.waiting.take_back(&awaited, delivery, refusal) {
            self.attend(awaited);
        }
    }

    fn push_from_peer(&self, outbox: &Outbox, delivery: Delivery) -> Outcome {
        let count = u64::from(delivery.count);
        let attempt = self.tracer.attempt(&delivery);
        match outbox.push_from_peer(delivery) {
            Ok(()) => {
                attempt.note(|| queued(outbox));
                self.metrics.from_peer.add(count);
                if outbox.is_congested() {
                    Outcome::Congested
                } else {
                    Outcome::Accepted
                }
            }
            Err(PushError::Full(delivery)) => {
                delivery.refuse();
                Outcome::Overloaded
            }
            Err(PushError::Closed(delivery)) => {
                delivery.refuse();
                Outcome::NotHere
            }
        }
    }
}

/// The domain that a run is addressed to.
fn destination(delivery: &Delivery) -> Option<Domain> {
    let first = first_stanza_in(&delivery.bytes)?;
    let to = first.to?.of(&delivery.bytes);
    jid::prepared_domain(jid::domain_bytes(to)).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use switchyard_listener::{OutboxLimits, Sender};
    use switchyard_registry::{
        Config, DEFAULT_VOTERS, DomainKey, Name, NodeId, OnNoQuorum, RegistrationId, Registry,
        TcpDialer, Timings,
    };
    use tokio::task::yield_now;

    use super::*;
    use crate::config::Disco;
    use crate::entity::Entity;
    use crate::federation::{Federation, Keys};
    use crate::peer::Lineup;
    use crate::router::{Chain, SwitchConfig};
    use crate::waiting::WaitingLimits;

    /// One without components and links.
    pub(in crate::router) async fn switch(
        dir: &tempfile::TempDir,
        patience: Duration,
        waiting: WaitingLimits,
    ) -> Switch {
        let config = Config {
            cluster: "test".to_owned(),
            node: "n1".to_owned(),
            advertise: "127.0.0.1:1".to_owned(),
            hosts: BTreeSet::new(),
            secret: Default::default(),
            members: Vec::new(),
            seeds: None,
            voters: DEFAULT_VOTERS,
            data_dir: dir.path().to_owned(),
            timings: Timings::default(),
            dialer: Arc::new(TcpDialer),
            on_no_quorum: OnNoQuorum::Refuse,
        };
        let (registry, _) = Registry::open(config).await.unwrap();
        let keys = Keys::new(registry.clone());
        let config = SwitchConfig {
            federation: Federation::new(None, keys, 0, Arc::default()),
            meters: Arc::default(),
            route_subdomains: false,
            hosts: Arc::default(),
            chain: Chain::new(Vec::new()),
            patience,
            waiting,
        };
        Switch::new(config, registry, Entity::new(Disco::default()))
    }

    /// On one thread: what is answered, is answered between.
    #[tokio::test]
    async fn contract_d4_a_window_that_comes_back_holds_up_no_link() {
        const PARCELS: u64 = 2000;
        let dir = tempfile::tempdir().unwrap();
        let switch = switch(&dir, Duration::ZERO, WaitingLimits::default()).await;
        let domain = Domain::prepare("bot.example").unwrap();
        let name = Name::of_domain(DomainKey::prepared(domain.clone()));
        let asker = Sender::new(Arc::new(Outbox::new(OutboxLimits::default())));
        let parcel = |number| {
            let to = Destination {
                name: name.clone(),
                registration: RegistrationId(1),
            };
            let delivery = Delivery {
                bytes: "<message from='a.example' to='bot.example'/>".into(),
                count: 1,
                origin: Some(Origin {
                    sender: Arc::clone(&asker),
                    number,
                }),
                receipt: None,
                since: switchyard_listener::Timestamp::now(),
            };
            Parcel::new(to, domain.clone(), Lineup::default(), delivery)
        };
        let peer = Peer {
            node: NodeId(2),
            incarnation: Incarnation(2),
            name: "n2".to_owned(),
        };
        let answered = || {
            switch
                .metrics()
                .bounces()
                .map(|(_, count)| count)
                .sum::<u64>()
        };
        switch.returned(
            &peer,
            (0..PARCELS).map(parcel).collect(),
            ReturnReason::PeerGone,
        );
        assert_eq!(answered(), 0, "on the task of the link");
        yield_now().await;
        assert!(answered() < PARCELS, "in one go");
        while answered() < PARCELS {
            yield_now().await;
        }
    }
}
