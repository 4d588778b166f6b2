//! The state of one instance on its current connection. No I/O: events and time are inputs.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::xml::unescape_attribute;
use switchyard_listener::{Delivery, Domain, Stanza, StanzaKind, Timestamp};
use switchyard_registry::InstanceId;
use tokio::time::Instant;

use super::overlap::{InstanceOverlap, OpenIds};
use super::tag::Tag;
use super::unanswered::{UnansweredRequests, digest};
use crate::stanzas::{FramedDelivery, StanzaBuffer, is_request, is_response, stanzas_in};

/// Only a drain needs the list of open requests. Responses are routed by their tags, so this limit
/// and [`EXPIRY`] lose none.
const MAX_REQUESTS: usize = 1024;
const EXPIRY: Duration = Duration::from_secs(120);
/// How long the requests of an earlier connection count as outstanding.
const UNTRACKED_PERIOD: Duration = Duration::from_secs(10);
/// Time for the other nodes to learn of a drain, and for the instance to respond to its last
/// stanzas.
const DRAIN_GRACE: Duration = Duration::from_secs(2);
/// How long a draining instance must be idle, because its last response may make it send more.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// Timestamps wrap around, so older ones are not compared.
const MAX_AGE: Duration = Duration::from_secs(12 * 3600);

/// The instances that take new traffic, with their hash seeds.
pub(crate) type ActiveSet = Arc<[(InstanceId, u64)]>;

/// Owns an instance's iq requests and their tags (contract B2), its drain (B5), and its loss of
/// traffic (D2).
#[derive(Debug, Default)]
pub(crate) struct InstanceState {
    phase: Phase,
    /// The active instances when a stanza was last routed here.
    active: ActiveSet,
    /// When another instance last took over conversations that had stanzas in this one's outbox.
    overtaken: Option<(Timestamp, Instant)>,
    /// Its tag for each domain whose responses can carry one.
    tags: Vec<Tag>,
    /// When a response with one of them last arrived.
    last_tagged: Option<(Timestamp, Instant)>,
    /// The hash of the original id of each open request, with its expiry, oldest first.
    open: VecDeque<(u64, Instant)>,
    /// The number of open requests that did not fit into the list, and the expiry of the newest.
    unlisted: Option<(usize, Instant)>,
    untracked_until: Option<Instant>,
    /// Present for a limited time if the instance connected while an older one existed.
    overlap: Option<Box<InstanceOverlap>>,
    unanswered: UnansweredRequests,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Active or standby, as [`InstanceState::active`] says.
    #[default]
    Serving,
    Draining {
        deadline: Instant,
        /// When the instance may close if it stays idle. `None` until the table lists the drain.
        quiet_at: Option<Instant>,
    },
    Closing,
}

/// How the sender of a request relates to the instance.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Requester {
    /// The request comes from a domain that the instance does not serve.
    Foreign,
    /// It is the only instance, so it uses its tag only for an id that a departed one has left
    /// open, or that looks tagged.
    Sole(Tag),
    Tagged(Tag),
}

/// What a drain does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DrainStep {
    /// Poll again at this time, or when the table changes.
    Wait(Instant),
    Close,
    /// Close, although the instance is not idle.
    TimedOut,
}

impl InstanceState {
    /// Registers `tags`, so that responses for their domains get their original ids back, whichever
    /// connection of the instance sent the request.
    pub(crate) fn expect_tags(&mut self, tags: impl IntoIterator<Item = Tag>) {
        for tag in tags {
            match self.tags.iter_mut().find(|it| it.has_domain_of(tag)) {
                Some(known) => *known = tag,
                None => self.tags.push(tag),
            }
        }
    }

    /// Records a resumption: an earlier connection of the instance may have open requests.
    pub(crate) fn continued(&mut self, now: Instant) {
        self.untracked_until = Some(now + UNTRACKED_PERIOD);
    }

    /// Starts an overlap with an older instance, which may have open requests without a tag.
    pub(crate) fn overlaps(&mut self, now: Instant) {
        self.overlap = Some(Box::new(InstanceOverlap::new(now)));
    }

    /// The ids that other instances must not use without a tag once this one has left, if there are
    /// any.
    pub(crate) fn open_ids(&mut self, now: Instant) -> Option<OpenIds> {
        self.expire(now);
        match self.unlisted {
            Some(_) => Some(OpenIds::Any),
            None if self.open.is_empty() => None,
            None => Some(OpenIds::Known(self.open.iter().map(|it| it.0).collect())),
        }
    }

    /// Takes the [`Self::open_ids`] of another instance.
    pub(crate) fn avoid_ids(&mut self, ids: &OpenIds) {
        if let Some(overlap) = &mut self.overlap {
            overlap.avoid(ids);
        }
    }

    /// A quick test. False if no stanza in `delivery` can be [stray](Self::is_stray).
    pub(crate) fn may_have_strays(
        &mut self,
        delivery: &FramedDelivery,
        now: impl Fn() -> Instant,
    ) -> bool {
        if self.overlap.is_none() || delivery.iqs().next().is_none() {
            return false;
        }
        self.expire(now());
        self.overlap.is_some()
    }

    /// Whether `stanza` responds to a request of an instance that has left. Must precede
    /// [`Self::receive`].
    pub(crate) fn is_stray(&self, bytes: &[u8], stanza: &Stanza) -> bool {
        is_response(bytes, stanza)
            && !self.has_own_tag(bytes, stanza)
            && (self.overlap.as_ref().zip(stanza.id))
                .is_some_and(|(overlap, id)| overlap.is_foreign(digest(id.of(bytes))))
    }

    /// Records `requests`, which the instance's outbox has accepted.
    pub(crate) fn record_requests(&mut self, bytes: &[u8], requests: &[Stanza], now: Instant) {
        for request in requests {
            self.unanswered.insert(bytes, request, now);
        }
    }

    /// Forgets `stanza` if it is a request, because it bounces or is rerouted. True if the drain
    /// has already bounced it.
    pub(crate) fn withdraw_request(&mut self, bytes: &[u8], stanza: &Stanza) -> bool {
        is_request(bytes, stanza)
            && self
                .unanswered
                .remove(bytes, stanza, stanza.sender_in(bytes))
    }

    /// The requests that it has not responded to, for the caller to bounce. Later responses to them
    /// are dropped.
    pub(crate) fn fail_requests(&mut self) -> Delivery {
        self.unanswered.fail()
    }

    /// Records the iqs among `stanzas`. Returns all `stanzas` rewritten, if a request needs a tag
    /// or a response is too late.
    pub(crate) fn send(
        &mut self,
        bytes: &[u8],
        stanzas: &[Stanza],
        mut requester: impl FnMut(&Stanza) -> Requester,
        now: Instant,
    ) -> Option<StanzaBuffer> {
        self.expire(now);
        let (mut out, mut written) = (StanzaBuffer::default(), 0);
        let copy = |stanzas: &[Stanza], out: &mut StanzaBuffer| {
            for run in stanzas.chunk_by(|a, b| a.span.end == b.span.start) {
                out.extend(bytes, run);
            }
        };
        let iqs = stanzas.iter().enumerate();
        for (index, stanza) in iqs.filter(|(_, it)| it.kind == StanzaKind::Iq) {
            if !is_request(bytes, stanza) {
                if self
                    .unanswered
                    .remove(bytes, stanza, stanza.recipient_in(bytes))
                {
                    copy(&stanzas[written..index], &mut out);
                    written = index + 1;
                }
                continue;
            }
            let Some(id) = stanza.id.map(|it| digest(it.of(bytes))) else {
                continue;
            };
            match requester(stanza) {
                Requester::Foreign => continue,
                Requester::Sole(tag)
                    if !self.looks_tagged(tag, bytes, stanza)
                        && self.overlap.as_mut().is_none_or(|it| it.claim(id)) => {}
                Requester::Sole(tag) | Requester::Tagged(tag) => {
                    self.expect_tags([tag]);
                    copy(&stanzas[written..index], &mut out);
                    tag.write(bytes, stanza, &mut out);
                    written = index + 1;
                }
            }
            if self.open.len() < MAX_REQUESTS {
                self.open.push_back((id, now + EXPIRY));
            } else {
                self.unlisted = Some((self.unlisted.map_or(0, |it| it.0) + 1, now + EXPIRY));
            }
        }
        (written > 0).then(|| {
            copy(&stanzas[written..], &mut out);
            out
        })
    }

    /// Closes the requests that `delivery` responds to, and restores their ids. Returns its former
    /// bytes, if any id had a tag.
    pub(crate) fn receive(
        &mut self,
        delivery: &mut FramedDelivery,
        now: impl Fn() -> Instant,
    ) -> Option<Bytes> {
        // Routing has chosen this instance by the rest of the tag.
        let is_tagged =
            |bytes: &[u8], it: &Stanza| is_response(bytes, it) && self.has_own_tag(bytes, it);
        let tagged = match self.tags.is_empty() {
            true => None,
            false => delivery.remove_id_prefixes(Tag::LEN as u32, is_tagged),
        };
        if tagged.is_some() {
            self.last_tagged = Some((Timestamp::now(), now()));
        }
        if self.has_open_requests() {
            let (bytes, now) = (&delivery.bytes, now());
            self.expire(now);
            let responses = delivery.iqs().filter(|it| is_response(bytes, it));
            for id in responses.filter_map(|it| Some(digest(it.id?.of(bytes)))) {
                if let Some(index) = self.open.iter().position(|(open, _)| *open == id) {
                    self.open.remove(index);
                } else if let Some((count, expiry)) = self.unlisted {
                    self.unlisted = (count > 1).then_some((count - 1, expiry));
                } else {
                    continue;
                }
                self.stay_open_until(now + QUIET_PERIOD);
            }
        }
        tagged
    }

    /// Undoes [`Self::receive`] for stanzas that were not written, so that only this instance can
    /// get the responses. Those that arrived after the last tagged one stay without a tag.
    pub(crate) fn retag(&self, delivery: &mut Delivery, domain: &Domain, now: Instant) {
        let tag = self.tags.iter().find(|it| it.is_for(domain));
        let Some(tag) = tag.filter(|_| precedes(delivery.since, self.last_tagged, now)) else {
            return;
        };
        let (bytes, mut tagged) = (&delivery.bytes, StanzaBuffer::default());
        for stanza in stanzas_in(bytes) {
            match is_response(bytes, &stanza) {
                true => tag.write(bytes, &stanza, &mut tagged),
                false => tagged.extend_bytes(bytes, &[stanza]),
            }
        }
        delivery.bytes = tagged.into_parts().0;
    }

    /// Undoes [`Self::send`] for stanzas that return to the client.
    pub(crate) fn untag(&self, delivery: &mut FramedDelivery) {
        delivery.remove_id_prefixes(Tag::LEN as u32, |bytes, it| {
            is_request(bytes, it) && Tag::of(bytes, it).is_some_and(|it| self.tags.contains(&it))
        });
    }

    /// Records that new traffic now goes to `active`. This instance is `own`.
    pub(crate) fn record_active(
        &mut self,
        own: InstanceId,
        active: &ActiveSet,
        has_backlog: impl FnOnce() -> bool,
        now: (Timestamp, Instant),
    ) {
        if Arc::ptr_eq(&self.active, active) {
            return;
        }
        let before = std::mem::replace(&mut self.active, Arc::clone(active));
        if before == *active || !has_backlog() {
            return;
        }
        let is_shared = active.iter().any(|(it, _)| *it != own);
        let is_own_inactive = active.iter().all(|(it, _)| *it != own);
        let before = BTreeSet::from_iter(before.iter());
        if is_own_inactive || is_shared && active.iter().any(|it| !before.contains(it)) {
            self.overtaken = Some(now);
        }
    }

    /// The set of the last [`Self::record_active`].
    pub(crate) fn active(&self) -> ActiveSet {
        Arc::clone(&self.active)
    }

    /// Whether newer stanzas may have reached another instance than those that were read at
    /// `since`.
    pub(crate) fn is_overtaken(&self, since: Timestamp, now: Instant) -> bool {
        precedes(since, self.overtaken, now)
    }

    /// Starts a drain that ends by `deadline`, or brings the end of a running one forward.
    pub(crate) fn drain(&mut self, deadline: Instant) {
        match &mut self.phase {
            Phase::Serving => {
                let quiet_at = None;
                self.phase = Phase::Draining { deadline, quiet_at };
            }
            Phase::Draining {
                deadline: current, ..
            } => *current = deadline.min(*current),
            Phase::Closing => {}
        }
    }

    /// Advances the drain. `is_listed`: the table lists the instance as draining.
    pub(crate) fn poll_drain(
        &mut self,
        is_listed: bool,
        has_backlog: bool,
        now: Instant,
    ) -> DrainStep {
        self.expire(now);
        let is_waiting = self.has_open_requests() || self.untracked_until > Some(now);
        if has_backlog || is_waiting || !self.unanswered.is_empty(now) {
            self.stay_open_until(now + QUIET_PERIOD);
        }
        let Phase::Draining { deadline, quiet_at } = &mut self.phase else {
            return DrainStep::Close;
        };
        if is_listed {
            quiet_at.get_or_insert(now + DRAIN_GRACE);
        }
        let step = if quiet_at.is_some_and(|at| at <= now) {
            DrainStep::Close
        } else if *deadline <= now {
            DrainStep::TimedOut
        } else {
            return DrainStep::Wait(quiet_at.map_or(*deadline, |at| at.min(*deadline)));
        };
        self.phase = Phase::Closing;
        step
    }

    /// Whether the instance has received a request, and has not responded to it.
    pub(crate) fn owes_responses(&mut self, now: Instant) -> bool {
        !self.unanswered.is_empty(now)
    }

    fn has_open_requests(&self) -> bool {
        !self.open.is_empty() || self.unlisted.is_some()
    }

    fn stay_open_until(&mut self, until: Instant) {
        if let Phase::Draining {
            quiet_at: Some(at), ..
        } = &mut self.phase
        {
            *at = until.max(*at);
        }
    }

    /// Whether the response to `request` would be taken for a tagged one. A room forwards the ids
    /// that its users choose.
    fn looks_tagged(&self, own: Tag, bytes: &[u8], request: &Stanza) -> bool {
        let id = request.id.map(|it| unescape_attribute(it.of(bytes)));
        id.and_then(|it| Tag::in_id(it.as_bytes()))
            .is_some_and(|tag| {
                self.tags
                    .iter()
                    .chain([&own])
                    .any(|it| it.has_domain_of(tag))
            })
    }

    fn has_own_tag(&self, bytes: &[u8], stanza: &Stanza) -> bool {
        Tag::of(bytes, stanza).is_some_and(|tag| self.tags.iter().any(|it| it.has_domain_of(tag)))
    }

    fn expire(&mut self, now: Instant) {
        while self.open.pop_front_if(|(_, at)| *at <= now).is_some() {}
        self.unlisted.take_if(|(_, at)| *at <= now);
        self.overlap.take_if(|it| it.is_over(now));
    }
}

/// Whether stanzas that were read at `since` are not newer than `event`.
fn precedes(since: Timestamp, event: Option<(Timestamp, Instant)>, now: Instant) -> bool {
    event.is_some_and(|(stamp, at)| now < at + MAX_AGE && since.earlier(stamp) == since)
}
