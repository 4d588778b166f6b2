//! Holds the state of all domains, and passes each change of the record on to its domain.

use std::collections::BTreeSet;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_listener::internal::system::{HashMap, RandomState};
use switchyard_registry::NodeId;
use tokio::time::Instant;

use super::context::{Context, Output, TICK};
use super::leaves::Leaves;
use super::notices::Notices;
use super::requests::Requests;
use super::service::Service;
use crate::config::DEFAULT_JOIN_BYTES;
use crate::instances::InstanceStreamId;
use crate::rooms::join::JoinChange;
use crate::rooms::record::{Record, RecordEvent};
use crate::rooms::view::DomainView;
use crate::rooms::xml::Occupant;
use crate::stanzas::stanzas_in;

/// The record counts as full with less than this part of its limit free.
const FULL_PART: usize = 100;
const PRIVATE_MESSAGES: usize = 1024;

/// The room joins that this node knows. Call [`Self::set_time`] before each input, and [`Self::settle`]
/// after it.
pub(in crate::rooms) struct Rooms {
    pub(super) cx: Context,
    pub(super) services: HashMap<Domain, Service>,
    /// `node.max_join_bytes`
    pub(in crate::rooms) limit: usize,
    /// The wall clock, in microseconds since 1970.
    pub(super) clock: u64,
    /// The domains that need a view.
    unviewed: BTreeSet<Domain>,
    /// The domains that have changed since the last [`Self::settle`].
    changed: BTreeSet<Domain>,
    /// The users whose waiting stanzas need a check.
    pub(super) touched: Vec<(Domain, Occupant)>,
    /// Hashes of the latest private messages from rooms, to tell their bounces from others.
    pub(super) private_messages: Vec<u64>,
    due: Option<Instant>,
}

impl Rooms {
    pub(in crate::rooms) fn new(own: NodeId, now: Instant) -> Self {
        Self {
            cx: Context {
                own,
                now,
                record: Record::default(),
                requests: Requests::default(),
                leaves: Leaves::default(),
                notices: Notices::default(),
                waiting_bytes: 0,
                hasher: RandomState::default(),
                out: Output::default(),
            },
            services: HashMap::default(),
            limit: DEFAULT_JOIN_BYTES,
            clock: 0,
            unviewed: BTreeSet::new(),
            changed: BTreeSet::new(),
            touched: Vec::new(),
            private_messages: vec![0; PRIVATE_MESSAGES],
            due: None,
        }
    }

    pub(in crate::rooms) const fn set_time(&mut self, now: Instant, clock: u64) {
        (self.cx.now, self.clock) = (now, clock);
    }

    pub(in crate::rooms) const fn record(&self) -> &Record {
        &self.cx.record
    }

    /// When [`Self::tick`] is due.
    pub(in crate::rooms) const fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(in crate::rooms) const fn output(&mut self) -> &mut Output {
        &mut self.cx.out
    }

    /// The bytes that count against the limit.
    pub(in crate::rooms) const fn bytes(&self) -> usize {
        self.cx.record.usage.bytes() + self.cx.requests.usage.bytes()
    }

    /// Whether new joins are about to evict others, or already do.
    pub(in crate::rooms) const fn is_full(&self) -> bool {
        let margin = self.limit / FULL_PART;
        self.bytes() + margin > self.limit
            || self.cx.record.usage.bytes() + margin > self.record_limit()
    }

    /// Requests get the remaining space, and never evict a recorded join.
    const fn record_limit(&self) -> usize {
        self.limit / 8 * 7
    }

    /// Whether `stream` has all joins of `domain` in its rooms, so that no stanza for it waits.
    pub(in crate::rooms) fn is_steady(&self, domain: &Domain, stream: InstanceStreamId) -> bool {
        let local = self
            .services
            .get(domain)
            .and_then(|it| it.streams.get(&stream));
        self.cx.record.is_all_at(domain, stream) && local.is_none_or(|it| it.takeover.is_finished())
    }

    /// Applies a change from another node or a file.
    pub(in crate::rooms) fn merge(&mut self, change: JoinChange) {
        self.cx.record.merge(change);
    }

    /// This node has started, and has filled its record from its own file or from another node.
    pub(in crate::rooms) fn note_start(&mut self, is_from_file: bool) {
        for domain in Vec::from_iter(self.cx.record.domains().map(|(it, _)| it.clone())) {
            let sessions = &mut self.service(&domain).0.sessions;
            (sessions.has_gap, sessions.is_restored) = (true, is_from_file);
        }
        self.outdate_views();
    }

    /// The notices that have not been sent.
    pub(in crate::rooms) fn unsent_notices(&self) -> Vec<Bytes> {
        let notices = self.cx.notices.iter().filter(|it| !it.is_inside);
        notices.map(|notice| notice.stanza.clone()).collect()
    }

    /// Takes over a notice that a stopping node has not sent.
    pub(in crate::rooms) fn restore_notice(&mut self, notice: Bytes) {
        if let [stanza] = stanzas_in(&notice)[..]
            && let Some(occupant) = Occupant::receiving(&notice, &stanza)
        {
            self.cx.notices.add(&occupant, notice, false, self.cx.now);
        }
    }

    /// The routes have changed.
    pub(in crate::rooms) fn outdate_views(&mut self) {
        self.unviewed.extend(self.services.keys().cloned());
    }

    /// Runs the timers. `is_clear` tells whether the route between two domains can take notices.
    pub(in crate::rooms) fn tick(&mut self, is_clear: impl Fn(&Domain, &Domain) -> bool) {
        let (now, cx) = (self.cx.now, &mut self.cx);
        if self.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        for (domain, service) in &mut self.services {
            if service.due.take_if(|due| *due <= now).is_some() {
                self.unviewed.insert(domain.clone());
            }
            self.due = self.due.into_iter().chain(service.due).min();
        }
        cx.leaves.expire(now);
        for notice in cx.notices.take(is_clear, now) {
            // The user may have joined or left since.
            if notice.is_inside == cx.knows(&notice.occupant) {
                cx.out.to_users.push(notice.stanza);
            }
        }
    }

    /// Draws all consequences of the inputs so far. `view` gives the present view of a domain.
    pub(in crate::rooms) fn settle(&mut self, view: impl Fn(&Domain) -> DomainView) {
        self.trim();
        loop {
            if let Some(domain) = self.unviewed.pop_first() {
                let (service, cx) = self.service(&domain);
                service.observe(cx, view(&domain));
                self.unviewed.remove(&domain);
            } else if !self.cx.record.events.is_empty() {
                self.apply_events();
            } else if let Some((domain, occupant)) = self.touched.pop() {
                let (service, cx) = self.service(&domain);
                for stream in service.streams.values_mut() {
                    stream.check_waiting(cx, service.view.policy, occupant.bare_user());
                }
            } else if let Some(domain) = self.changed.pop_first() {
                self.advance(domain);
            } else {
                break;
            }
        }
        let cx = &self.cx;
        let expiry = [cx.requests.next_expiry(), cx.leaves.next_expiry()];
        let expiry = expiry.into_iter().flatten().map(|at| at + TICK);
        let notices = (!cx.notices.is_empty()).then(|| cx.now + TICK);
        self.due = self.due.into_iter().chain(expiry).chain(notices).min();
    }

    /// Applies the changes of the record so far, unless a domain needs its view first.
    pub(super) fn apply_events(&mut self) {
        while self.unviewed.is_empty()
            && let Some(event) = self.cx.record.events.pop_front()
        {
            self.apply(event);
        }
    }

    fn apply(&mut self, event: RecordEvent) {
        let join = match &event {
            RecordEvent::Left(join, _) => Some(join),
            RecordEvent::Placed(id) => self.cx.record.get(*id),
        };
        let Some((domain, occupant)) = join.map(|it| (it.domain.clone(), it.occupant.clone()))
        else {
            return;
        };
        if !self.services.contains_key(&domain) {
            // The event needs a view of the domain.
            self.service(&domain);
            return self.cx.record.events.push_front(event);
        }
        let (service, cx) = self.service(&domain);
        match event {
            RecordEvent::Left(join, exempt) => service.left(cx, join, exempt),
            RecordEvent::Placed(id) => service.place(cx, id),
        }
        if cx.waiting_bytes > 0 {
            self.touched.push((domain, occupant));
        }
    }

    fn advance(&mut self, domain: Domain) {
        let (cx, Some(service)) = (&mut self.cx, self.services.get_mut(&domain)) else {
            return;
        };
        for stream in service.streams.values_mut() {
            stream.takeover.advance(cx);
        }
        if !cx.record.events.is_empty() {
            self.changed.insert(domain);
        } else if service.schedule(cx) {
            self.due = self.due.into_iter().chain(service.due).min();
        } else {
            self.services.remove(&domain);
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
        let rest = self.limit.saturating_sub(cx.record.usage.bytes());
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
