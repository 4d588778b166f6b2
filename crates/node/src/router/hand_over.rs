//! Handing a run of stanzas to what is to deliver it, without waiting.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Delivery, Domain, Outbox, PushError};
use switchyard_registry::Registration;
use tokio::time::timeout;

use super::admission::{Admission, is_from_outside, may_enter};
use super::places::{Place, by_preference};
use super::shared::Shared;
use super::undeliverable::Undeliverable;
use crate::peer::{Destination, Lineup, Link, Parcel, Peer, SendError};
use crate::trace::{Event, Step};
use crate::units;
use crate::waiting::{Awaited, SlowInstance};

/// A delivery that was not taken.
pub(super) struct Refused {
    /// What was not taken.
    pub(super) delivery: Delivery,
    /// Why.
    pub(super) reason: Reason,
}

/// Why a delivery was not taken.
pub(super) enum Reason {
    /// No room now.
    Full(Box<Room>),
    /// The one of several instances that serves the conversation has no room now, or older ones wait for it.
    Slow(SlowInstance),
    /// The component is no longer there, there is no way to its node, or something older has to go first.
    Gone,
}

/// What must have room before a delivery can be tried again.
pub(super) enum Room {
    /// A component on this node, for so many bytes.
    Outbox(Arc<Outbox>, usize),
    /// A component on another node, or the link to that node.
    Link(Arc<Link>, Destination),
}

impl Refused {
    pub(super) fn gone(delivery: Delivery) -> Self {
        Self {
            delivery,
            reason: Reason::Gone,
        }
    }
}

impl Reason {
    /// For whom a delivery to `domain` waits then.
    pub(super) fn awaited(&self, domain: Domain) -> Awaited {
        let slow = match self {
            Self::Slow(slow) => Some(*slow),
            Self::Full(_) | Self::Gone => None,
        };
        Awaited { domain, slow }
    }
}

fn full(room: Room) -> Reason {
    Reason::Full(Box::new(room))
}

/// What a trace says of stanzas that `outbox` has taken.
pub(super) fn queued(outbox: &Outbox) -> Event {
    const WORTH_SAYING: u64 = 64 * 1024;
    let detail = match (outbox.meter().endpoint(), outbox.queued_bytes() as u64) {
        (None, _) => "for a server that is being dialled".to_owned(),
        (Some(to), ..WORTH_SAYING) => format!("for {}", to.address),
        (Some(to), bytes) => format!("for {}, where {} wait", to.address, units::bytes(bytes)),
    };
    Event::new(Step::Queued, detail)
}

impl Room {
    /// Waits until it is worth trying again, for `patience` at most. False: time was up.
    pub(super) async fn wait(&self, patience: Duration) -> bool {
        let room = async {
            match self {
                Self::Outbox(outbox, bytes) => outbox.wait_for_room(*bytes).await,
                Self::Link(link, destination) => link.wait_for_room(destination).await,
            }
        };
        timeout(patience, room).await.is_ok()
    }

    /// Changes whenever the component has taken something.
    pub(super) fn progress(&self) -> u64 {
        match self {
            Self::Outbox(outbox, _) => outbox.meter().bytes_out(),
            Self::Link(link, destination) => link.progress(destination),
        }
    }
}

impl Shared {
    /// Hands `delivery`, sent by `from`, to a component at `place`, or to the stream to another server. Which of several
    /// instances that is, the sender's prepared bare JID decides (contract R2); which stream, his domain. Whatever is
    /// neither counts as gone.
    pub(super) fn try_hand_over(
        self: &Arc<Self>,
        place: &Place,
        delivery: Delivery,
        from: &[u8],
    ) -> Result<(), Refused> {
        match place {
            Place::Entity(_) | Place::Waiting(_) => Err(Refused::gone(delivery)),
            Place::Remote(domain) => self.try_remote(domain, delivery, from),
            Place::Local(outbox) => self.try_outbox(outbox, delivery),
            Place::Instances {
                domain,
                routes,
                lineup,
            } => match &routes[..] {
                [only] => self.try_instance(domain, only, *lineup, delivery),
                several => match by_preference(several, from, domain).first() {
                    Some(first) => self.try_one_of_several(domain, first, *lineup, delivery),
                    None => Err(Refused::gone(delivery)),
                },
            },
        }
    }

    fn try_one_of_several(
        self: &Arc<Self>,
        domain: &Domain,
        route: &Registration,
        lineup: Lineup,
        delivery: Delivery,
    ) -> Result<(), Refused> {
        let slow = Reason::Slow(SlowInstance {
            instance: (route.incarnation, route.id),
            lineup,
        });
        if self.waiting.holds(&slow.awaited(domain.clone())) {
            let reason = slow;
            return Err(Refused { delivery, reason });
        }
        self.try_instance(domain, route, lineup, delivery)
            .map_err(|refused| match refused.reason {
                Reason::Full(_) => Refused {
                    reason: slow,
                    ..refused
                },
                _ => refused,
            })
    }

    pub(super) fn is_connected(&self, route: &Registration) -> bool {
        route.node == self.own_node() || self.link(route).is_some_and(|link| link.is_open())
    }

    pub(super) fn try_instance(
        self: &Arc<Self>,
        domain: &Domain,
        route: &Registration,
        lineup: Lineup,
        delivery: Delivery,
    ) -> Result<(), Refused> {
        if route.node == self.own_node() {
            return match self.locals.at(domain.as_str()) {
                Some(local) => self.try_outbox(&local.outbox, delivery),
                None => Err(Refused::gone(delivery)),
            };
        }
        if route.internal && is_from_outside(&delivery) {
            self.answer(delivery, Undeliverable::UnknownDomain);
            return Ok(());
        }
        match self.link(route) {
            Some(link) => {
                let parcel = Parcel::new(Destination::of(route), domain.clone(), lineup, delivery);
                self.try_link(link, parcel)
            }
            None => Err(Refused::gone(delivery)),
        }
    }

    /// The link to the node of `route`. The table may name a node a moment before its link has been
    /// made, and what is sent in that moment must not be lost (contract R7).
    pub(super) fn link(&self, route: &Registration) -> Option<Arc<Link>> {
        let peers = self.peers.get()?;
        peers.link(route.node, route.incarnation).or_else(|| {
            let node = self.registry.routes().node(route.node)?;
            if node.incarnation != route.incarnation {
                return None;
            }
            peers.node_joined(Peer::new(route.node, &node), node.address.to_string());
            peers.link(route.node, route.incarnation)
        })
    }

    /// Hands on what the access rule of the component's listener lets in, and answers the rest
    /// (contract L2): a stanza that one instance denies is not offered to another.
    fn try_outbox(
        self: &Arc<Self>,
        outbox: &Arc<Outbox>,
        mut delivery: Delivery,
    ) -> Result<(), Refused> {
        if !may_enter(outbox, &delivery) {
            self.answer(delivery, Undeliverable::UnknownDomain);
            return Ok(());
        }
        let Some(rule) = outbox.access() else {
            return self.push(outbox, delivery);
        };
        match Admission::of(&delivery, &rule) {
            Admission::All => self.push(outbox, delivery),
            Admission::None => {
                self.answer(delivery, Undeliverable::Denied);
                Ok(())
            }
            Admission::AllBut(denied) => {
                let denied = delivery.take_out(&denied);
                self.answer(denied, Undeliverable::Denied);
                self.push(outbox, delivery)
            }
        }
    }

    pub(super) fn push(&self, outbox: &Arc<Outbox>, delivery: Delivery) -> Result<(), Refused> {
        let count = u64::from(delivery.count);
        let attempt = self.tracer.attempt(&delivery);
        match outbox.push(delivery) {
            Ok(()) => {
                attempt.note(|| queued(outbox));
                self.metrics.to_local.add(count);
                Ok(())
            }
            Err(PushError::Full(delivery)) => Err(Refused {
                reason: full(Room::Outbox(Arc::clone(outbox), delivery.bytes.len())),
                delivery,
            }),
            Err(PushError::Closed(delivery)) => Err(Refused::gone(delivery)),
        }
    }

    pub(super) fn try_link(&self, link: Arc<Link>, parcel: Parcel) -> Result<(), Refused> {
        let count = u64::from(parcel.delivery.count);
        let attempt = self.tracer.attempt(&parcel.delivery);
        match link.try_send(parcel) {
            Ok(()) => {
                attempt
                    .note(|| Event::new(Step::Forwarded, format!("to node {}", link.peer().name)));
                self.metrics.to_peer.add(count);
                Ok(())
            }
            Err(SendError::Full(parcel)) => Err(Refused {
                delivery: parcel.delivery,
                reason: full(Room::Link(link, parcel.to)),
            }),
            Err(SendError::Unreachable(parcel)) => Err(Refused::gone(parcel.delivery)),
        }
    }
}
