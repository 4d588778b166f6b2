use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{
    Delivery, Domain, HeldUp, Holdup, Origin, RouteSession, Sender, Stanza, StanzaBatch, Timestamp,
    jid,
};
use tokio::task::coop::consume_budget;
use tokio::time::timeout;

use super::focus::Focus;
use super::hand_over::{Reason, Room};
use super::places::{Generation, Place, PlaceCache};
use super::shared::Shared;
use super::undeliverable::Undeliverable;
use crate::waiting::Awaited;

/// Who takes nothing for so long holds nobody up. What a slow component has read shows in steps, of a megabyte or
/// more: the system's buffers.
const STANDSTILL: Duration = Duration::from_secs(3);

/// Routes what one connection sends.
pub(crate) struct Session {
    shared: Arc<Shared>,
    /// The connection.
    sender: Arc<Sender>,
    /// The number of the last run that it has sent, see [`Origin`].
    sent: u64,
    /// When the batch was read that is being routed.
    read_at: Timestamp,
    focus: Focus,
    cache: PlaceCache,
    /// What the registry said when it was asked after the batch had been read: a domain that is
    /// unknown since then was unknown after the batch was sent (contract R7).
    confirmed: Option<Confirmed>,
    /// There was no room for this domain, and nothing of it was taken for as long as this waited. None: there has
    /// been room since.
    waited_in_vain: Option<Domain>,
}

/// What the registry says; `None`: nothing for a moment. Without quorum that takes seconds, in which others are written to.
type Confirmed = Option<Result<(), Undeliverable>>;

/// Longer than a majority takes to answer.
const MOMENT: Duration = Duration::from_millis(100);

/// Neighbours in a batch that travel together.
#[derive(Debug, Clone, Copy)]
struct Run<'a> {
    stanzas: &'a [Stanza],
    to: &'a [u8],
    from: &'a [u8],
}

impl Session {
    /// Starts routing for a connection.
    pub(super) fn new(shared: Arc<Shared>, sender: Arc<Sender>) -> Self {
        Self {
            shared,
            sender,
            sent: 0,
            read_at: Timestamp::now(),
            focus: Focus::default(),
            cache: PlaceCache::default(),
            confirmed: None,
            waited_in_vain: None,
        }
    }

    /// Routes the run at the front of `stanzas` and returns its length.
    async fn route_run(&mut self, batch: StanzaBatch<'_>, mut stanzas: &[Stanza]) -> usize {
        let to = destination(batch.bytes, stanzas);
        // An s2s stream that was opened for one local domain can carry stanzas for any other.
        if self.sender.is_outside && self.shared.federation.has_policy_per_host() {
            let run = Run::at_front(batch.bytes, stanzas, to, Alike::Domain);
            stanzas = run.stanzas;
            if let (Ok(local), Ok(remote)) =
                (jid::prepared_domain(to), jid::prepared_domain(run.from))
                && !self.shared.federation.admits_pair(&local, &remote)
            {
                let delivery = self.delivery(batch, stanzas);
                self.shared.answer(delivery, Undeliverable::RemoteDenied);
                return stanzas.len();
            }
        }
        let place = self.place(to).await;
        let run = Run::at_front(batch.bytes, stanzas, to, Alike::for_place(&place));
        let place = match place {
            // What came from a server goes to no other (contract F3).
            Ok(Place::Remote(_)) if self.sender.is_outside => {
                let delivery = self.delivery(batch, run.stanzas);
                self.shared.answer(delivery, Undeliverable::UnknownDomain);
                return run.stanzas.len();
            }
            Ok(Place::Entity(host)) => {
                self.ask_entity(&host, batch.bytes, run.stanzas).await;
                return run.stanzas.len();
            }
            Ok(place) => place,
            Err(why) => {
                let delivery = self.delivery(batch, run.stanzas);
                self.shared.answer(delivery, why);
                return run.stanzas.len();
            }
        };
        let delivery = self.delivery(batch, run.stanzas);
        self.focus.note(to, delivery.bytes.len());
        match place {
            Place::Waiting(domain) => self.put_apart(domain.into(), delivery).await,
            place => self.hand_over(&place, delivery, run).await,
        }
        run.stanzas.len()
    }

    fn delivery(&mut self, batch: StanzaBatch<'_>, stanzas: &[Stanza]) -> Delivery {
        let (start, end) = match stanzas {
            [first, .., last] => (first.span.start, last.span.end),
            [only] => (only.span.start, only.span.end),
            [] => (0, 0),
        };
        self.sent += Origin::STEP;
        Delivery {
            bytes: batch.bytes.slice(start as usize..end as usize),
            count: u32::try_from(stanzas.len()).unwrap_or(u32::MAX),
            origin: Some(Origin {
                sender: Arc::clone(&self.sender),
                number: self.sent,
            }),
            receipt: None,
            since: self.read_at,
        }
    }

    /// Where stanzas for the raw domain `to` go. Before it says that nobody holds it, the registry
    /// has confirmed that (contract R7).
    async fn place(&mut self, to: &[u8]) -> Result<Place, Undeliverable> {
        let generation = self.shared.generation();
        if let Some(place) = self.cache.get(to, generation) {
            return Ok(place.clone());
        }
        let domain = jid::prepared_domain(to).map_err(|_| Undeliverable::UnknownDomain)?;
        let place = match self.shared.waiting.holds(&domain.clone().into()) {
            true => Place::Waiting(domain),
            false => self.place_of(domain, to, generation).await?,
        };
        self.cache.put(to, generation, &place);
        Ok(place)
    }

    /// Where stanzas for `domain` go, none of which wait: to whom this node knows there, else to whom the registry
    /// confirms, else to the last resort.
    async fn place_of(
        &mut self,
        domain: Domain,
        to: &[u8],
        generation: Generation,
    ) -> Result<Place, Undeliverable> {
        let mut place = self.shared.resolve(&domain, &[]);
        if place.is_none() && self.shared.chain.reaches_other_nodes() {
            let Some(confirmed) = self.confirm().await else {
                return Ok(Place::Waiting(domain));
            };
            confirmed?;
            place = self.shared.resolve(&domain, &[]);
        }
        let Some(place) = place else {
            return self.shared.last_resort(domain);
        };
        let former = self.cache.former(to, generation);
        if former.is_some_and(|former| former.is_that_of(&place)) {
            return Ok(place);
        }
        let is_free = self.shared.make_way(&domain, &[]);
        // What came back meanwhile waits already.
        match is_free && !self.shared.waiting.holds(&domain.clone().into()) {
            true => Ok(place),
            false => Ok(Place::Waiting(domain)),
        }
    }

    /// Asks the registry, once for a batch.
    async fn confirm(&mut self) -> Confirmed {
        if let Some(confirmed) = self.confirmed {
            return confirmed;
        }
        let confirmed = timeout(MOMENT, self.shared.confirm()).await.ok();
        self.confirmed = Some(confirmed);
        confirmed
    }

    /// Hands a run over. What cannot be taken now waits apart. Who writes to nobody else is held up first, for as
    /// long as the component takes anything (contract D4).
    async fn hand_over(&mut self, place: &Place, delivery: Delivery, run: Run<'_>) {
        let from = match place {
            Place::Instances { routes, .. } if routes.len() > 1 => {
                match jid::bare_prepared(run.from).unwrap_or_default() {
                    Cow::Borrowed(from) => Cow::Borrowed(from.as_bytes()),
                    Cow::Owned(from) => Cow::Owned(from.into_bytes()),
                }
            }
            _ => Cow::Borrowed(run.from),
        };
        let from = &*from;
        let Err(mut refused) = self.shared.try_hand_over(place, delivery, from) else {
            return;
        };
        let Ok(domain) = jid::prepared_domain(run.to) else {
            return self
                .shared
                .answer(refused.delivery, Undeliverable::UnknownDomain);
        };
        while let Reason::Full(room) = &refused.reason
            && self.is_on_one()
            && self.wait_for_room(&domain, room).await
        {
            match self.shared.try_hand_over(place, refused.delivery, from) {
                Ok(()) => return,
                Err(again) => refused = again,
            }
        }
        let awaited = refused.reason.awaited(domain);
        self.put_apart(awaited, refused.delivery).await;
    }

    fn held_up_by(&self, domain: &Domain) -> HeldUp {
        self.sender.meter.hold_up(Holdup::Receiver(domain.clone()))
    }

    /// False: the component takes nothing.
    async fn wait_for_room(&self, domain: &Domain, room: &Room) -> bool {
        let _held = self.held_up_by(domain);
        while !self.shared.stopping.load(Ordering::Relaxed) {
            let progress = room.progress();
            if room.wait(STANDSTILL).await {
                return true;
            }
            if room.progress() == progress {
                break;
            }
        }
        false
    }

    /// Lets a run wait behind those that wait already. If there is no room, whoever writes to nobody else waits
    /// for it as long as the component takes anything at all, and others are told.
    async fn put_apart(&mut self, mut awaited: Awaited, mut delivery: Delivery) {
        loop {
            let progress = self.shared.waiting.progress(&awaited);
            delivery = match self.shared.put_apart(&awaited, delivery) {
                Ok(()) => {
                    self.waited_in_vain.take_if(|it| *it == awaited.domain);
                    return;
                }
                Err(delivery) => delivery,
            };
            if !self.is_on_one() || self.waited_in_vain.as_ref() == Some(&awaited.domain) {
                return self.shared.answer(delivery, Undeliverable::Overloaded);
            }
            let _held = self.held_up_by(&awaited.domain);
            let room = self.shared.waiting.wait_for_room(&awaited, &delivery);
            if timeout(self.shared.patience(), room).await.is_ok() {
                // Another instance may have this conversation by now.
                awaited.slow = None;
            } else if progress == self.shared.waiting.progress(&awaited) {
                self.waited_in_vain = Some(awaited.domain.clone());
            }
        }
    }

    /// Whether holding it up would hold up nobody but who is written to now.
    fn is_on_one(&self) -> bool {
        self.focus
            .is_on_one(self.shared.waiting.limits().sender / 2)
    }

    /// An answer can be much longer than its question: who does not read them is not heard. It also
    /// takes longer than to pass a stanza on: whoever asks much lets others go first.
    async fn ask_entity(&self, host: &Domain, bytes: &Bytes, stanzas: &[Stanza]) {
        let outbox = &self.sender.outbox;
        for stanza in stanzas {
            consume_budget().await;
            outbox.wait_for_room(0).await;
            let asked = self.shared.ask_entity(host, bytes, stanza, &self.sender);
            // On the heap: connections that ask nothing keep no room for it.
            Box::pin(asked).await;
        }
    }
}

impl RouteSession for Session {
    async fn route(&mut self, batch: StanzaBatch<'_>) {
        (self.confirmed, self.read_at) = (None, Timestamp::now());
        let mut rest = batch.stanzas;
        while !rest.is_empty() {
            let routed = self.route_run(batch, rest).await;
            rest = rest.get(routed..).unwrap_or_default();
        }
    }

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        let is_last = self.shared.is_last_node();
        is_last.then(|| self.sender.until_answered())
    }
}

impl<'a> Run<'a> {
    /// The longest run at the front of `stanzas`: all for `to`, the raw domain of the first, no gap between
    /// them, and senders that are `alike`.
    fn at_front(bytes: &'a [u8], stanzas: &'a [Stanza], to: &'a [u8], alike: Alike) -> Self {
        let address = |stanza: &Stanza| stanza.to.map(|to| to.of(bytes));
        let from = stanzas
            .first()
            .map_or(&[][..], |first| alike.part(bytes, first));
        let continues = |pair: &&'a [Stanza]| match pair {
            [before, stanza] => {
                stanza.span.start == before.span.end
                    && (address(stanza) == address(before)
                        || destination(bytes, std::slice::from_ref(stanza)) == to)
                    && (alike == Alike::Anyhow || alike.part(bytes, stanza) == from)
            }
            _ => false,
        };
        let length = 1 + stanzas.windows(2).take_while(continues).count();
        Self {
            stanzas: stanzas.get(..length).unwrap_or(stanzas),
            to,
            from,
        }
    }
}

/// What the senders of one run have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Alike {
    Anyhow,
    /// Their bare JIDs, by which one of several instances is chosen.
    BareJid,
    /// Their domains, each of which has a stream of its own to a remote one.
    Domain,
}

impl Alike {
    fn for_place(place: &Result<Place, Undeliverable>) -> Self {
        match place {
            Ok(Place::Instances { routes, .. }) if routes.len() > 1 => Self::BareJid,
            Ok(Place::Remote(_)) => Self::Domain,
            _ => Self::Anyhow,
        }
    }

    /// That part of the sender's address, as written.
    fn part<'a>(self, bytes: &'a [u8], stanza: &Stanza) -> &'a [u8] {
        let from = stanza.from.map_or(&[][..], |from| from.of(bytes));
        match self {
            Self::Domain => jid::domain_bytes(from),
            _ => from.split(|byte| *byte == b'/').next().unwrap_or_default(),
        }
    }
}

/// The domain, as written, that the first of `stanzas` is addressed to.
fn destination<'a>(bytes: &'a [u8], stanzas: &[Stanza]) -> &'a [u8] {
    let to = stanzas.first().and_then(|first| first.to);
    to.map_or(&[][..], |to| jid::domain_bytes(to.of(bytes)))
}

#[cfg(test)]
mod tests {
    use switchyard_listener::{Outbox, OutboxLimits};
    use tokio::time::Instant;

    use super::*;
    use crate::router::incoming::tests::switch;
    use crate::waiting::WaitingLimits;

    /// Whoever has waited in vain for one component does not do so again for having written to another.
    #[tokio::test]
    async fn contract_d4_a_hung_component_is_waited_for_once() {
        const PATIENCE: Duration = Duration::from_millis(500);
        let dir = tempfile::tempdir().unwrap();
        let limits = WaitingLimits {
            domain: 100,
            ..WaitingLimits::default()
        };
        let switch = switch(&dir, PATIENCE, limits).await;
        let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
        let mut session = Session::new(Arc::clone(&switch.shared), Sender::new(outbox));
        let sender = Arc::clone(&session.sender);
        let run = |number| Delivery {
            bytes: vec![b'x'; 100].into(),
            count: 1,
            origin: Some(Origin {
                sender: Arc::clone(&sender),
                number,
            }),
            receipt: None,
            since: Timestamp::now(),
        };
        let [hung, other] = ["hung", "other"].map(|it| Awaited::from(Domain::prepare(it).unwrap()));
        // Nobody attends to it.
        assert!(switch.shared.waiting.add(&hung, run(1)).is_ok());
        for (number, is_patient) in [(2, true), (4, false)] {
            session.focus.note(b"hung", usize::MAX);
            let start = Instant::now();
            session.put_apart(hung.clone(), run(number)).await;
            assert_eq!(start.elapsed() >= PATIENCE, is_patient);
            session.put_apart(other.clone(), run(number + 1)).await;
        }
    }
}
