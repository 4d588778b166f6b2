//! Holds the state of all domains, and passes each change of the record on to its domain.

use std::collections::BTreeSet;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_listener::system::{HashMap, HashSet};
use switchyard_registry::NodeId;

use super::context::{Context, TICK, Time};
use super::service::{SLOW_TICK, Service};
use crate::config::DEFAULT_JOIN_BYTES;
use crate::instances::InstanceStreamId;
use crate::rooms::record::JoinEvent;
use crate::rooms::view::DomainView;

/// The record counts as full with less than this part of its limit free.
const FULL_PART: usize = 100;

/// The room joins that this node knows. Set the time in `cx` before each input, and call [`Self::settle`]
/// after it.
#[derive(Default)]
pub(crate) struct Rooms {
    pub(crate) cx: Context,
    /// `node.max_join_bytes`
    pub(crate) limit: usize,
    /// When [`Self::tick`] is due.
    pub(crate) due: Option<Time>,
    pub(super) services: HashMap<Domain, Service>,
    /// The domains that need a view.
    unviewed: BTreeSet<Domain>,
    /// The domains that have changed since the last [`Self::settle`].
    changed: BTreeSet<Domain>,
    /// Hashes of the latest private messages from rooms, to tell their bounces from others.
    pub(super) private_messages: HashSet<u64>,
}

impl Rooms {
    pub(crate) fn new(own: NodeId) -> Self {
        let mut rooms = Self::default();
        (rooms.cx.own, rooms.limit) = (own.0, DEFAULT_JOIN_BYTES);
        rooms
    }

    /// The bytes that count against the limit, and whether new joins are about to evict others.
    pub(crate) const fn usage(&self) -> (usize, bool) {
        let (recorded, margin) = (self.cx.record.usage.bytes, self.limit / FULL_PART);
        let bytes = recorded + self.cx.requests.usage.bytes;
        (
            bytes,
            bytes + margin > self.limit || recorded + margin > self.record_limit(),
        )
    }

    /// Requests get the remaining space, and never evict a recorded join.
    const fn record_limit(&self) -> usize {
        self.limit / 8 * 7
    }

    /// Whether `stream` has all joins of `domain` in its rooms, so that no stanza for it waits.
    pub(crate) fn is_steady(&self, domain: &Domain, stream: InstanceStreamId) -> bool {
        let service = self.services.get(domain);
        let local = service.and_then(|service| service.streams.get(&stream));
        self.cx.record.streams(domain).all(|it| *it == stream)
            && local.is_none_or(|it| it.is_steady())
    }

    /// Whether `stream` has got a user's join, and has sent no presence since.
    pub(crate) fn owes_response(&self, stream: InstanceStreamId) -> bool {
        self.cx.requests.silent.contains(&stream)
    }

    /// This node has started, and has filled its record from its own file or from another node.
    pub(crate) fn note_start(&mut self, is_from_file: bool) {
        for service in self.services.values_mut() {
            (service.sessions.has_gap, service.sessions.is_restored) = (true, is_from_file);
        }
        self.outdate_views();
    }

    /// The notices that tell users that they have left, and have not been sent.
    pub(crate) fn unsent_notices(&self) -> Vec<Bytes> {
        let notices = self.cx.notices.values().flatten();
        let notices = notices.filter(|(_, _, is_inside, _)| !is_inside);
        notices.map(|(_, stanza, ..)| stanza.clone()).collect()
    }

    /// Whether a change of the routes can matter.
    pub(crate) fn has_views(&self) -> bool {
        !self.services.is_empty()
    }

    /// The routes have changed.
    pub(crate) fn outdate_views(&mut self) {
        self.unviewed.extend(self.services.keys().cloned());
    }

    /// Runs the timers. `is_clear` tells whether the route between two domains can take notices.
    pub(crate) fn tick(&mut self, is_clear: impl Fn(&Domain, &Domain) -> bool) {
        let now = self.cx.now;
        if self.due.take_if(|due| *due <= now).is_some() {
            let busy = self.services.iter().filter(|it| it.1.interval().is_some());
            self.unviewed.extend(busy.map(|(domain, _)| domain.clone()));
            self.cx.leaves.retain(|_, (until, _)| now < *until);
            self.cx.send_notices(is_clear);
        }
    }

    /// Draws all consequences of the inputs so far. `view` gives the present view of a domain.
    pub(crate) fn settle(&mut self, view: impl Fn(&Domain) -> DomainView) {
        self.trim();
        loop {
            self.apply_events();
            if let Some(domain) = self.unviewed.pop_first() {
                let (service, cx) = self.service(&domain);
                service.observe(cx, view(&domain));
            } else if let Some(domain) = self.changed.pop_first()
                && let Some(service) = self.services.get_mut(&domain)
            {
                service.advance(&mut self.cx);
                let (interval, cx) = (service.interval(), &self.cx);
                if service.is_unused(cx) && cx.record.events.is_empty() {
                    self.services.remove(&domain);
                }
                self.wake_after(interval);
            } else {
                break;
            }
        }
        self.wake_after((!self.cx.notices.is_empty()).then_some(TICK));
        let expires = self.cx.requests.usage.bytes + self.cx.leaves.len() > 0;
        self.wake_after(expires.then_some(SLOW_TICK * 4));
    }

    fn wake_after(&mut self, interval: Option<Time>) {
        let due = interval.map(|interval| self.cx.now + interval);
        self.due = self.due.into_iter().chain(due).min();
    }

    /// Applies the changes of the record so far, unless a domain needs its view first.
    pub(super) fn apply_events(&mut self) {
        while let Some((join, event)) = self.cx.record.events.pop_front() {
            let has_view = self.unviewed.is_empty() && self.services.contains_key(&join.domain);
            let (service, cx) = self.service(&join.domain);
            match event {
                _ if !has_view => return cx.record.events.push_front((join, event)),
                JoinEvent::Placed => service.add(cx, &join),
                JoinEvent::Left(exempt) => service.left(cx, join, exempt),
                JoinEvent::Owed => service.leaves.add_owed(cx, join, &service.view),
            }
        }
    }

    /// An evicted join ends on every node, because a copy that kept it would miss the user's leave.
    fn trim(&mut self) {
        let (limit, cx) = (self.record_limit(), &mut self.cx);
        while let Some(id) = cx.record.usage.newest_over(limit)
            && let Some(join) = cx.record.get(id).cloned()
        {
            match join.place.is_confirmed {
                true => cx.record.end(id, join.place.stream),
                false => cx.end(&join),
            }
            cx.out.unrecorded += 1;
        }
        let rest = self.limit.saturating_sub(cx.record.usage.bytes);
        cx.out.unrecorded += cx.requests.trim(rest, cx.now);
    }

    /// The state of `domain`, in order to change it.
    pub(super) fn service(&mut self, domain: &Domain) -> (&mut Service, &mut Context) {
        self.changed.insert(domain.clone());
        let service = self.services.entry(domain.clone()).or_insert_with(|| {
            self.unviewed.insert(domain.clone());
            Service::new(domain.clone())
        });
        (service, &mut self.cx)
    }
}
