//! Answering for stanzas that cannot be delivered (contract D1, V5, V6).

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{
    Delivery, Domain, Outbox, Sender, Stanza, StanzaCondition, StanzaKind, error_reply, jid,
};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout};

use super::admission::Admission;
use super::hand_over::Refused;
use super::outside::sender_of;
use super::places::Place;
use super::shared::Shared;
use super::undeliverable::Undeliverable;
use crate::entity::{Answer, Request};
use crate::stanzas::{first_stanza_in, stanzas_in};
use crate::trace::{Event, Step};
use crate::waiting::Awaited;

/// Error replies to one asker's domain, adjacent.
struct Replies<'a> {
    /// The first asker's JID as written.
    asker: &'a [u8],
    bytes: BytesMut,
    count: u32,
}

impl Shared {
    /// Answers every stanza of `delivery` with an error, or counts it as dropped if it must not be
    /// answered.
    pub(super) fn answer(self: &Arc<Self>, delivery: Delivery, why: Undeliverable) {
        let origin = delivery.origin.as_ref().map(|origin| &origin.sender.outbox);
        let stanzas = stanzas_in(&delivery.bytes);
        let to = stanzas
            .first()
            .and_then(|first| jid::prepared_domain(first.to?.of(&delivery.bytes)).ok());
        self.meters.count_refused(&delivery, to, why.into());
        for replies in self.error_replies(&delivery.bytes, &stanzas, why) {
            let Replies {
                asker,
                bytes,
                count,
            } = replies;
            self.send_reply(origin, asker, reply(bytes, count));
        }
    }

    /// Does so when others have had their turn: there may be much to answer.
    pub(super) async fn answer_slowly(self: &Arc<Self>, delivery: Delivery, why: Undeliverable) {
        consume_budget().await;
        self.answer(delivery, why);
    }

    /// The error replies to `stanzas`, neighbours whose askers have one domain together.
    fn error_replies<'a>(
        &self,
        run: &'a [u8],
        stanzas: &[Stanza],
        why: Undeliverable,
    ) -> Vec<Replies<'a>> {
        let (condition, text) = why.error();
        self.tracer
            .note_framed(run, stanzas, || Event::refused(condition, text));
        let mut all: Vec<Replies<'a>> = Vec::new();
        let mut answered = 0;
        for stanza in stanzas {
            let asker = stanza.from.map_or(&[][..], |from| from.of(run));
            let domain = jid::domain_bytes(asker);
            let is_same = |last: &&mut Replies<'a>| jid::domain_bytes(last.asker) == domain;
            let mut new = BytesMut::new();
            let last = all.last_mut().filter(is_same);
            let bytes = last.map_or(&mut new, |last| &mut last.bytes);
            if !error_reply(run, stanza, condition, Some(text), bytes) {
                self.metrics.dropped.add(1);
                continue;
            }
            answered += 1;
            match all.last_mut().filter(is_same) {
                Some(last) => last.count += 1,
                None => all.push(Replies {
                    asker,
                    bytes: new,
                    count: 1,
                }),
            }
        }
        self.metrics.bounced(why, answered);
        all
    }

    /// Sends replies to the connection that asked, if it is on this node and still there; else to whoever holds
    /// the domain of `asker`. They wait for him as other stanzas do; if that is in vain, nobody is left to be
    /// told.
    fn send_reply(
        self: &Arc<Self>,
        origin: Option<&Arc<Outbox>>,
        asker: &[u8],
        mut replies: Delivery,
    ) {
        if let Some(origin) = origin {
            replies = match self.reply_to(origin, replies) {
                Ok(()) => return,
                Err(replies) => replies,
            };
        }
        let (bytes, count) = (replies.bytes.clone(), replies.count);
        let sent = jid::prepared_domain(jid::domain_bytes(asker)).is_ok_and(|domain| {
            let awaited = Awaited::from(domain.clone());
            let place = match self.waiting.holds(&awaited) {
                true => return self.put_apart(&awaited, replies).is_ok(),
                false => self.resolve(&domain, &[]),
            };
            let place = place.or_else(|| {
                let leads_out = self.leads_out(&domain);
                leads_out.then(|| Place::Remote(domain.clone()))
            });
            let from = match &place {
                Some(Place::Remote(_)) => Cow::Borrowed(sender_of(&bytes)),
                _ => Cow::Owned(
                    jid::bare_prepared(asker)
                        .unwrap_or_default()
                        .into_owned()
                        .into_bytes(),
                ),
            };
            match place {
                Some(place) => match self.try_hand_over(&place, replies, &from) {
                    Ok(()) => true,
                    Err(Refused { delivery, reason }) => {
                        self.put_apart(&reason.awaited(domain), delivery).is_ok()
                    }
                },
                // Nobody waits for somebody who was never there.
                None => {
                    self.absence(&domain, Instant::now()).is_some()
                        && self.put_apart(&awaited, replies).is_ok()
                }
            }
        });
        if !sent {
            self.drop_replies(&bytes, count, "nobody is there to take the reply");
        }
    }

    /// Gives up the `count` replies in `run`: nobody answers for a reply.
    pub(super) fn drop_replies(&self, run: &[u8], count: u32, why: &str) {
        self.metrics.dropped.add(count.into());
        self.tracer
            .note(run, count, || Event::new(Step::Dropped, why));
    }

    /// Sends a reply that was made for somebody outside.
    pub(super) fn send_answer(self: &Arc<Self>, reply: Delivery) {
        let bytes = reply.bytes.clone();
        let asker = first_stanza_in(&bytes).and_then(|reply| reply.to);
        let asker = asker.map_or(&[][..], |to| to.of(&bytes));
        self.send_reply(None, asker, reply);
    }

    /// Replies too are subject to the access rule of who gets them, and nobody is told of those that it
    /// withholds (contract L2).
    ///
    /// # Errors
    ///
    /// Gives them back if the connection is gone.
    fn reply_to(&self, origin: &Outbox, mut replies: Delivery) -> Result<(), Delivery> {
        let Some(rule) = origin.access() else {
            return origin.push_reply(replies);
        };
        let withhold = |it: Delivery| {
            self.drop_replies(&it.bytes, it.count, "the access rule denies the reply")
        };
        match Admission::of(&replies, &rule) {
            Admission::All => {}
            Admission::None => {
                withhold(replies);
                return Ok(());
            }
            Admission::AllBut(denied) => withhold(replies.take_out(&denied)),
        }
        origin.push_reply(replies)
    }

    /// Lets the router's own entity deal with a stanza to a served host (contract H1).
    pub(super) async fn ask_entity(
        self: &Arc<Self>,
        host: &Domain,
        bytes: &Bytes,
        stanza: &Stanza,
        sender: &Sender,
    ) {
        let outbox = &sender.outbox;
        self.metrics.to_entity.add(1);
        let handled = || Event::new(Step::Handled, "by the router itself");
        self.tracer
            .note_framed(bytes, std::slice::from_ref(stanza), handled);
        let mut answer = BytesMut::new();
        let refusal = match stanza.kind {
            // Contract H1.
            StanzaKind::Presence => return,
            StanzaKind::Iq => match self.entity_answer(host, bytes, stanza, sender).await {
                None => return,
                Some(Answer::Result(result)) => {
                    let asker = stanza.from.map_or(&[][..], |from| from.of(bytes));
                    return self.send_reply(Some(outbox), asker, reply(result.into(), 1));
                }
                Some(Answer::Error(condition, text)) => (condition, text),
            },
            StanzaKind::Message | StanzaKind::Other => (
                StanzaCondition::ServiceUnavailable,
                "the router itself takes no messages",
            ),
        };
        if error_reply(bytes, stanza, refusal.0, Some(refusal.1), &mut answer) {
            let asker = stanza.from.map_or(&[][..], |from| from.of(bytes));
            self.send_reply(Some(outbox), asker, reply(answer, 1));
        }
    }

    /// `None` for results and errors, which nobody answers.
    async fn entity_answer(
        &self,
        host: &Domain,
        bytes: &Bytes,
        stanza: &Stanza,
        sender: &Sender,
    ) -> Option<Answer> {
        let kind = stanza.kind_attribute.map(|span| span.of(bytes));
        let kind = kind.map(unescape_attribute).unwrap_or_default();
        let is_get = match &*kind {
            "get" => true,
            "set" => false,
            _ => return None,
        };
        let to = stanza.to.map_or(&[][..], |to| to.of(bytes));
        let from = stanza.from.map_or(&[][..], |from| from.of(bytes));
        let request = Request {
            host,
            stanza: stanza.span.of(bytes),
            is_get,
            to_bare_host: jid::is_domain(to),
            from_user: jid::has_local(from) || sender.is_outside,
            from_outside: sender.is_outside,
        };
        let routes = self.registry.routes();
        let answer = self.entity.answer(request, routes, &sender.outbox);
        let answer = timeout(self.patience(), answer).await;
        Some(answer.unwrap_or(Answer::Error(
            StanzaCondition::ResourceConstraint,
            "there is no room for the answer: ask again later",
        )))
    }
}

fn reply(bytes: BytesMut, count: u32) -> Delivery {
    Delivery::reply(bytes.freeze(), count)
}
