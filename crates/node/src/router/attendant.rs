use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, Progress, jid};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::hand_over::{Reason, Refused, Room};
use super::places::{Generation, Place};
use super::shared::Shared;
use super::undeliverable::Undeliverable;
use crate::stanzas::stanzas_in;
use crate::trace::{self, Event};
use crate::waiting::Awaited;

/// Attends to what waits for one domain: sends it on, in order, as soon as its component takes it, or answers it
/// when nobody can be expected any more (contract P2). Ends with the queue.
pub(super) struct Attendant {
    shared: Arc<Shared>,
    domain: Domain,
    /// Whoever holds it.
    awaited: Awaited,
    /// Since when nobody takes anything.
    absent_since: Option<Instant>,
    /// When a former connection of its component, which had said goodbye, was last seen being written to.
    seen_leaving: Option<Instant>,
    /// Whether somebody was there at the last look.
    was_there: bool,
    /// The registry has confirmed since then that nobody is there (contract R7).
    is_confirmed: bool,
    pause: Duration,
}

/// What to do next.
enum Step {
    /// The component is there, as long as nothing changes.
    Send(Place, Generation),
    /// It is not, or something is still on its way back.
    Wait,
    /// Nobody is expected.
    Answer(Undeliverable),
}

/// How often to look whether a slow component takes anything at all, and is still the one to wait for.
pub(super) const LOOK_AGAIN: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// How long replies wait for their askers: longer than whatever may hold these up, since nobody answers for a
/// reply.
const REPLY_PATIENCE: Duration = Duration::from_secs(60);
/// So many runs are answered before the next look whether the component is back: its senders may write as fast as
/// they are answered.
const ANSWERED_AT_ONCE: usize = 256;

impl Shared {
    /// Lets a run wait behind what is waiting already.
    ///
    /// # Errors
    ///
    /// Gives it back if there is no room.
    pub(super) fn put_apart(
        self: &Arc<Self>,
        awaited: &Awaited,
        delivery: Delivery,
    ) -> Result<(), Delivery> {
        let attempt = self.tracer.attempt(&delivery);
        if self.waiting.add(awaited, delivery)? {
            self.attend(awaited.clone());
        }
        attempt.note(|| Event::new(trace::Step::Waiting, self.why_waiting(&awaited.domain)));
        Ok(())
    }

    fn why_waiting(&self, domain: &Domain) -> String {
        let why = match self.resolve(domain, &[]) {
            None if self.absence(domain, Instant::now()).is_some() => "is away",
            None if !self.leads_out(domain) => "is being looked for",
            Some(Place::Instances { routes, .. })
                if !routes.iter().any(|it| self.is_connected(it)) =>
            {
                "is on a node out of reach"
            }
            _ => "has not taken what was sent before",
        };
        format!("{domain} {why}")
    }

    /// Sees to a queue that has just begun.
    pub(super) fn attend(self: &Arc<Self>, awaited: Awaited) {
        let shared = Arc::clone(self);
        if let Some(slow) = awaited.slow {
            tokio::spawn(shared.attend_to_instance(awaited, slow));
            return;
        }
        let attendant = Attendant {
            shared,
            domain: awaited.domain.clone(),
            awaited,
            absent_since: None,
            seen_leaving: None,
            was_there: true,
            is_confirmed: false,
            pause: SHORTEST_PAUSE,
        };
        tokio::spawn(attendant.run());
    }

    /// Waits for `room`, for so long at most.
    pub(super) async fn wait_for_room(&self, awaited: &Awaited, room: &Room, most: Duration) {
        let progress = room.progress();
        if !room.wait(most).await && room.progress() != progress {
            self.waiting.note_progress(awaited);
        }
    }
}

impl Attendant {
    async fn run(mut self) {
        while !self.shared.waiting.end(&self.awaited) {
            match self.next_step().await {
                Step::Send(place, seen) => self.send(&place, seen).await,
                Step::Wait => self.rest().await,
                Step::Answer(why) => self.answer(why).await,
            }
        }
    }

    async fn rest(&mut self) {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
    }

    async fn next_step(&mut self) -> Step {
        let refusals = self.shared.waiting.refusals(&self.awaited);
        let seen = self.shared.generation();
        let place = self.shared.resolve(&self.domain, &refusals);
        let was_there = std::mem::replace(&mut self.was_there, place.is_some());
        if place.is_some() && !was_there {
            // It has come back.
            (self.absent_since, self.is_confirmed) = (None, false);
        }
        match place {
            // The entity takes nothing that comes back.
            Some(Place::Entity(_) | Place::Waiting(_)) => {
                return Step::Answer(Undeliverable::UnknownDomain);
            }
            Some(_) if !self.shared.make_way(&self.domain, &refusals) => {
                return match self.is_closing() {
                    true => Step::Answer(Undeliverable::PeerUnreachable),
                    false => Step::Wait,
                };
            }
            Some(place) => return Step::Send(place, seen),
            None if self.shared.leads_out(&self.domain) => return self.send_out(seen).await,
            None if self.is_closing() => return Step::Answer(Undeliverable::Away),
            None if self.shared.is_leaving(&self.domain) => {
                self.seen_leaving = Some(Instant::now());
                return Step::Wait;
            }
            None => {}
        }
        self.absent_since.get_or_insert_with(Instant::now);
        if !self.is_over() || self.has_patient_replies_alone() {
            return Step::Wait;
        }
        if !self.is_confirmed {
            if let Err(why) = self.shared.confirm().await {
                return Step::Answer(why);
            }
            self.is_confirmed = true;
            return Step::Wait;
        }
        match self.shared.last_resort(self.domain.clone()) {
            // Whoever is still expected has been waited for.
            Ok(Place::Waiting(_)) => Step::Answer(Undeliverable::Away),
            Ok(place) => Step::Send(place, seen),
            Err(why) => Step::Answer(why),
        }
    }

    /// What waits for the server of another domain goes there once it is sure that nobody here has that.
    async fn send_out(&mut self, seen: Generation) -> Step {
        if !self.is_confirmed {
            if let Err(why) = self.shared.confirm().await {
                return Step::Answer(why);
            }
            self.is_confirmed = true;
            return Step::Wait;
        }
        Step::Send(Place::Remote(self.domain.clone()), seen)
    }

    /// Whether the component has been away for as long as its senders wait for it.
    fn is_over(&self) -> bool {
        let is_over = |since: Instant| match self.shared.absence(&self.domain, since) {
            Some((since, hold)) => self.seen_leaving.unwrap_or(since).max(since).elapsed() >= hold,
            None => true,
        };
        self.is_closing() || self.absent_since.is_some_and(is_over)
    }

    /// Hands over what `place` takes, and waits if that is not all. Ends when it may be another place than was
    /// `seen`.
    async fn send(&mut self, place: &Place, seen: Generation) {
        let mut refused_in_row = 0;
        while let Some(delivery) = self.shared.waiting.next(&self.awaited) {
            consume_budget().await;
            // Looked at after it was taken out: whatever has to go before it has changed this already.
            if self.shared.generation() != seen {
                return self.shared.waiting.put_back(&self.awaited, delivery);
            }
            let handed_over = match place {
                Place::Instances { routes, .. } if routes.len() > 1 => {
                    self.distribute(place, delivery)
                }
                Place::Remote(_) => self.distribute(place, delivery),
                _ => self.shared.try_hand_over(place, delivery, &[]),
            };
            let Err(refused) = handed_over else {
                self.note_presence();
                refused_in_row = 0;
                continue;
            };
            let waiting = &self.shared.waiting;
            waiting.put_back(&self.awaited, refused.delivery);
            refused_in_row += 1;
            // Each domain of ours has its own way to one of elsewhere: who is next in turn may get through.
            if matches!(place, Place::Remote(_))
                && !self.is_closing()
                && refused_in_row < waiting.senders(&self.awaited)
            {
                continue;
            }
            return match refused.reason {
                Reason::Full(_) if self.is_closing() => {
                    self.answer(Undeliverable::Overloaded).await;
                }
                Reason::Full(room) => {
                    self.note_presence();
                    let most = match place {
                        // One of the others may have room sooner.
                        Place::Remote(_) => LONGEST_PAUSE,
                        _ => LOOK_AGAIN,
                    };
                    let room = self.shared.wait_for_room(&self.awaited, &room, most);
                    room.await;
                }
                // The stream has ended, and a new one follows at once.
                Reason::Gone if matches!(place, Place::Remote(_)) && !self.is_closing() => {
                    self.rest().await;
                }
                Reason::Gone | Reason::Slow(_) => {
                    self.absent_since.get_or_insert_with(Instant::now);
                    match self.is_over() {
                        true => self.answer(Undeliverable::PeerUnreachable).await,
                        false => self.rest().await,
                    }
                }
            };
        }
    }

    fn note_presence(&mut self) {
        self.absent_since = None;
        self.is_confirmed = false;
        self.pause = SHORTEST_PAUSE;
    }

    /// Hands each conversation in `rest` to its own instance (contract R2). What is for one that is slow waits for
    /// that one, and the others go on.
    fn distribute(&self, place: &Place, mut rest: Delivery) -> Result<(), Refused> {
        let by_domain = matches!(place, Place::Remote(_));
        for (from, size) in conversations(&rest.bytes, by_domain) {
            let first = rest.take_first(size);
            let tried = self.shared.try_hand_over(place, first, from.as_bytes());
            let Err(refused) = tried else {
                continue;
            };
            if let Reason::Slow(_) = refused.reason {
                if self.is_closing() {
                    self.shared
                        .answer(refused.delivery, Undeliverable::Overloaded);
                    continue;
                }
                let awaited = refused.reason.awaited(self.domain.clone());
                if !self.shared.waiting.hand_on(&awaited, refused.delivery) {
                    continue;
                }
                self.shared.attend(awaited);
                // That one may be gone again, and give back what is older than the rest.
                self.put_back_rest(rest);
                return Ok(());
            }
            self.put_back_rest(rest);
            return Err(refused);
        }
        Ok(())
    }

    fn put_back_rest(&self, rest: Delivery) {
        if rest.count > 0 {
            self.shared.waiting.put_back(&self.awaited, rest);
        }
    }

    /// Answers everything but replies, which wait for longer.
    async fn answer(&mut self, why: Undeliverable) {
        self.absent_since.get_or_insert_with(Instant::now);
        // Whoever is written to after this has to be looked for anew.
        self.is_confirmed = false;
        if self.has_patient_replies_alone() {
            return self.rest().await;
        }
        let are_patient = self.are_replies_patient();
        let mut replies = Vec::new();
        for _ in 0..ANSWERED_AT_ONCE {
            let Some(delivery) = self.shared.waiting.next(&self.awaited) else {
                break;
            };
            consume_budget().await;
            match are_patient && delivery.is_reply() {
                true => replies.push(delivery),
                false => self.shared.answer_slowly(delivery, why).await,
            }
        }
        for reply in replies.into_iter().rev() {
            self.shared.waiting.put_back(&self.awaited, reply);
        }
    }

    fn has_patient_replies_alone(&self) -> bool {
        self.are_replies_patient() && self.shared.waiting.has_replies_alone(&self.awaited)
    }

    fn are_replies_patient(&self) -> bool {
        let is_recent = |since: Instant| since.elapsed() < REPLY_PATIENCE;
        self.absent_since.is_none_or(is_recent)
    }

    /// The node is about to end: what its component does not take now is answered.
    fn is_closing(&self) -> bool {
        self.shared.closing.load(Ordering::Relaxed)
    }
}

/// The bare senders in a run, prepared, or their domains, with what each has sent in a row.
fn conversations(stanzas: &Bytes, by_domain: bool) -> Vec<(String, Progress)> {
    let mut conversations: Vec<(String, Progress)> = Vec::new();
    for stanza in stanzas_in(stanzas) {
        let from = stanza.from.map_or(&[][..], |from| from.of(stanzas));
        let from = match by_domain {
            true => jid::prepared_domain(from)
                .map(|it| it.to_string())
                .unwrap_or_default(),
            false => jid::bare_prepared(from).unwrap_or_default().into_owned(),
        };
        let bytes = stanza.span.end as usize - stanza.span.start as usize;
        match conversations.last_mut() {
            Some((last, size)) if *last == from => {
                size.stanzas += 1;
                size.bytes += bytes;
            }
            _ => conversations.push((from, Progress { stanzas: 1, bytes })),
        }
    }
    conversations
}
