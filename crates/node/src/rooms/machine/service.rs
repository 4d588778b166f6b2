//! Moves the joins of one domain to the instances that take their traffic, and ends those that no
//! instance takes (contract J2, J4).
//!
//! Only the node of the new instance moves a join, because only it can put its questions ahead of other
//! stanzas.

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{NodeId, Policy};

use super::context::{Context, TICK, Time};
use super::doubt::SessionChecks;
use super::leaves::Leaves;
use super::stream::LocalStream;
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId, NO_STREAM, Place};
use crate::rooms::view::{DomainView, RoomInstance};

/// How often the view is renewed while it could change without a change of the routes.
pub(super) const SLOW_TICK: Duration = Duration::from_millis(250);
/// One node ends the joins that no instance takes, so that each user gets one notice. The others wait
/// for multiples of this, in case it does not.
const STAGGER: Duration = Duration::from_secs(10);

pub(super) struct Service {
    domain: Domain,
    pub(super) view: DomainView,
    /// Only those at which something is under way.
    pub(super) streams: BTreeMap<InstanceStreamId, LocalStream>,
    /// The joins that would move here if this node's table were newer.
    deferred: Vec<JoinId>,
    pub(super) leaves: Leaves,
    /// Since when an instance could have connected, and none has.
    vacant_since: Option<Time>,
    pub(super) sessions: SessionChecks,
}

impl Service {
    pub(super) fn new(domain: Domain) -> Self {
        Self {
            domain,
            view: DomainView::default(),
            streams: BTreeMap::new(),
            deferred: Vec::new(),
            leaves: Leaves::default(),
            vacant_since: None,
            sessions: SessionChecks::default(),
        }
    }

    /// `None` unless `stream` is connected to this node.
    pub(super) fn stream(&mut self, stream: InstanceStreamId) -> Option<&mut LocalStream> {
        if !self.streams.contains_key(&stream) {
            let member = self.view.member(stream).filter(|it| it.is_local)?;
            let mut new = LocalStream {
                recipient: (self.domain.clone(), stream),
                connection: member.connection,
                takeover: Default::default(),
                waiting: Default::default(),
                shutdowns: BTreeMap::new(),
            };
            new.takeover.is_starting = member.is_starting;
            self.streams.insert(stream, new);
        }
        self.streams.get_mut(&stream)
    }

    /// Takes a new view, and runs the timers.
    pub(super) fn observe(&mut self, cx: &mut Context, view: DomainView) {
        let old = std::mem::replace(&mut self.view, view);
        let view = &self.view;
        for (id, mut stream) in std::mem::take(&mut self.streams) {
            let is_same = |it: &RoomInstance| it.is_local && it.connection == stream.connection;
            if let Some(member) = view.member(id).filter(is_same) {
                stream.tick(cx, view, member);
                self.streams.insert(id, stream);
            } else {
                stream.close(cx, view);
            }
        }
        self.sessions.tick(cx, &self.domain, view);
        let mut ids = std::mem::take(&mut self.deferred);
        if (&old.members, old.is_settled) != (&view.members, view.is_settled) {
            self.leaves.observe(cx, view);
            if self.view.members.iter().any(|it| it.is_local) {
                let joins = cx.record.of_domain(&self.domain, JoinId::MIN);
                ids = joins.map(|join| join.id).collect();
            }
        }
        ids.into_iter().for_each(|id| self.place(cx, id));
        self.leaves.expire(cx);
        self.end_orphans(cx);
    }

    /// `join` is new in the record, or at its place.
    pub(super) fn add(&mut self, cx: &mut Context, join: &Join) {
        if join.place.moves == 0 {
            self.sessions.add(cx, join, &self.view);
            let request = cx.requests.get(&join.occupant);
            if request.is_some_and(|it| it.id < join.id && !it.place.is_plain()) {
                cx.withdraw_request(&join.occupant, join.place.stream);
            }
        }
        self.place(cx, join.id);
    }

    /// Moves a join here if the table says so.
    fn place(&mut self, cx: &mut Context, id: JoinId) {
        let (view, Some(join)) = (&self.view, cx.record.get(id)) else {
            return;
        };
        let is_here = |member: &RoomInstance| member.is_local && member.is_connected;
        let current = view.member(join.place.stream);
        // Under `local`, the route depends on the sender's node, so a join follows its traffic.
        let stays =
            |it: &RoomInstance| view.policy == Policy::Local && (it.is_active || !it.is_connected);
        let wanted = current
            .filter(stays)
            .or_else(|| view.target(&join.occupant));
        let moving = wanted.filter(|it| is_here(it) && Some(*it) != current && view.is_settled);
        // Nodes that do not reach each other can make different choices from the same table, and must
        // not pass a join back and forth.
        let is_undisputed = join.place.moves == 0 || current.is_some_and(|it| it.is_connected);
        let is_newer = (view.revision, is_undisputed) > (join.place.revision, false);
        // A stream can resume here in the middle of a takeover.
        let is_interrupted = |member: &RoomInstance| {
            member.connection != join.place.connection
                && (!join.place.is_confirmed || member.rejoin.is_none())
        };
        match moving.or_else(|| current.filter(|it| is_here(it) && is_interrupted(it))) {
            Some(_) if moving.is_some() && !is_newer => self.deferred.push(id),
            Some(member) => self.take(cx, join.clone(), member, view.revision),
            None => {}
        }
    }

    /// Moves `join` to the stream at `here`, which is about to receive one of its stanzas, if that is
    /// where its traffic belongs.
    pub(super) fn follow_traffic(&mut self, cx: &mut Context, join: Join, here: &Place) {
        let view = &self.view;
        let member = match view.policy {
            Policy::Local => view.member(here.stream).filter(|it| it.is_active),
            _ => view.target(&join.occupant),
        };
        if let Some(member) = member.filter(|it| it.stream == here.stream && it.is_connected)
            && here.revision >= join.place.revision
        {
            self.take(cx, join, member, here.revision);
        }
    }

    fn take(&mut self, cx: &mut Context, mut join: Join, member: RoomInstance, revision: u64) {
        let Some(hold) = member.rejoin else {
            // Without `rejoin`, the instance's traffic would not update the record.
            return match join.place.stream == member.stream && join.place.is_confirmed {
                _ if !self.view.is_healthy => {}
                true => cx.record.end(join.id, member.stream),
                false => cx.end(&join),
            };
        };
        join.place = Place {
            moves: join.place.moves.saturating_add(1),
            revision,
            stream: member.stream,
            connection: member.connection,
            hold,
            is_confirmed: false,
        };
        cx.record.put(join.clone());
        cx.leaves.remove(&(member.stream, join.occupant.clone()));
        if let Some(stream) = self.stream(member.stream) {
            stream.takeover.begin(cx, &join);
        }
    }

    /// `join` has ended, or moved away from its stream. `exempt` needs no leave.
    pub(super) fn left(&mut self, cx: &mut Context, join: Join, exempt: InstanceStreamId) {
        let (place, view) = (join.place, &self.view);
        let current = cx.record.find(&join.occupant);
        let is_back = current.is_some_and(|it| it.place.stream == place.stream);
        if let Some(stream) = self.streams.get_mut(&place.stream)
            && !(is_back && current.is_some_and(|it| it.id == join.id))
        {
            stream.takeover.finish(join.id, cx.now);
            stream.shutdowns.remove(&join.id);
        }
        match view.member(place.stream).filter(|it| it.is_connected) {
            _ if exempt == place.stream || is_back => {}
            Some(member) if member.is_local => self.leaves.send(cx, join, member.connection),
            // Under `standby`, a stream cannot resume once another has taken its role.
            None if !place.is_plain()
                && (exempt == NO_STREAM || view.policy != Policy::Standby) =>
            {
                // Every node that sees this chooses the same id.
                let JoinId(time, NodeId(node)) = join.id;
                let node = node.wrapping_add(u64::from(place.moves) + 1);
                cx.owe_leave(JoinId(time, NodeId(node)), join);
            }
            _ => {}
        }
    }

    /// No instance can connect without a quorum or a required uplink, so that time does not count.
    fn end_orphans(&mut self, cx: &mut Context) {
        let view = &self.view;
        let counts = view.is_settled && view.is_healthy && !view.is_cut_off();
        let has_joins = cx.record.streams(&self.domain).next().is_some();
        let is_vacant = counts && has_joins && !view.members.iter().any(|it| it.is_connected);
        self.vacant_since = is_vacant.then(|| self.vacant_since.unwrap_or(cx.now));
        // An instance that is awaited keeps the joins in force.
        let Some(since) = self.vacant_since.filter(|_| view.members.is_empty()) else {
            return;
        };
        let turn = match view.holder() {
            Some(holder) => (view.node_rank + 1) * u32::from(holder.0 != cx.own),
            None => view.node_rank,
        };
        let is_over = |join: &&Join| since + join.place.hold + STAGGER * turn <= cx.now;
        let joins = cx.record.of_domain(&self.domain, JoinId::MIN);
        let joins = Vec::from_iter(joins.filter(is_over).cloned());
        joins.iter().for_each(|join| cx.end(join));
    }

    /// Lets the takeovers continue, and forgets the streams at which nothing is left to do.
    pub(super) fn advance(&mut self, cx: &mut Context) {
        self.streams.retain(|_, stream| {
            stream.takeover.advance(cx);
            !(stream.is_steady() && stream.takeover.is_idle() && stream.shutdowns.is_empty())
        });
    }

    /// How soon it needs another view, even if no route changes.
    pub(super) fn interval(&self) -> Option<Duration> {
        let is_waiting = self.vacant_since.is_some() || !self.deferred.is_empty();
        match !self.streams.is_empty() || self.sessions.pass.is_some() {
            true => Some(TICK),
            false => {
                (is_waiting || !self.view.is_settled || !self.view.is_healthy).then_some(SLOW_TICK)
            }
        }
    }

    pub(super) fn is_unused(&self, cx: &Context) -> bool {
        let has_joins = cx.record.streams(&self.domain).next().is_some();
        !has_joins && self.streams.is_empty() && self.leaves.is_empty()
    }
}
