//! Routes the stanzas that the server of an uplink sends, and stores its announcements for
//! instances that connect later (contract U5).

mod announcer;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use switchyard_listener::jid::{self, domain_of};
use switchyard_listener::system::HashMap;
use switchyard_listener::{
    Delivery, Domain, HostRouter, LogLimit, Outbox, Probes, RouteSession, Sender, ServerType,
    Stanza, StanzaBatch, StanzaCondition, StanzaKind, error_reply, may_bounce,
};
use switchyard_registry::{DomainKey, UplinkRecord, UplinkTopic};
use tokio::time::Instant;

use self::announcer::Announcer;
use super::announcements::{Announcement, Announcements, Repetition};
use super::context::{UplinkContext, UplinkRouter};
use super::overlap::{self, ConnectionOverlap, QueryGate};
use super::rows;
use super::table::Uplink;
use crate::stanzas::{canonical_sender, rewrite_addresses};
use crate::telemetry::meters::BounceReason;
use crate::telemetry::trace::{TraceAction, TraceEvent};
use crate::undeliverable::Undeliverable;

pub(super) struct HostSession<R: UplinkRouter> {
    cx: UplinkContext,
    router: Arc<R>,
    uplink: Arc<Uplink>,
    outbox: Arc<Outbox>,
    session: R::Session,
    server: ServerType,
    hosts: ServerHosts,
    probes: Arc<Probes>,
    announced: HashMap<Domain, Arc<Announcements>>,
    /// Its late input announces nothing.
    is_replaced: bool,
    overlap: Arc<ConnectionOverlap>,
    queries: QueryGate,
    log: LogLimit,
    /// The connection has carried a stanza for another domain.
    has_siblings: AtomicBool,
}

/// What to do with a stanza from the server.
enum StanzaAction {
    Route,
    /// A presence on a replaced connection, which newer ones can have overtaken.
    LatePresence,
    Announce(Domain, Announcement),
    TrackPresence(Arc<Announcements>),
    /// The cluster has no uplink to this server for the recipient's domain.
    Unroutable,
    /// The sender's domain belongs to this cluster.
    Forged,
    /// The sender's domain is away, and the server may take it (contract P3).
    Shadowed(Domain),
}

impl<R: UplinkRouter> HostSession<R> {
    pub(super) fn new(
        cx: &UplinkContext,
        router: &Arc<R>,
        uplink: &Arc<Uplink>,
        server: ServerType,
        outbox: &Arc<Outbox>,
        overlap: &Arc<ConnectionOverlap>,
        probes: &Arc<Probes>,
    ) -> Self {
        Self {
            cx: cx.clone(),
            router: Arc::clone(router),
            uplink: Arc::clone(uplink),
            outbox: Arc::clone(outbox),
            session: router.server_session(Arc::clone(outbox.meter())),
            server,
            hosts: ServerHosts::new(Instant::now()),
            probes: Arc::clone(probes),
            announced: HashMap::default(),
            is_replaced: false,
            overlap: Arc::clone(overlap),
            queries: QueryGate::new(cx),
            log: LogLimit::default(),
            has_siblings: AtomicBool::new(false),
        }
    }

    pub(super) fn origin(&self) -> Arc<Outbox> {
        self.router.origin_of(&self.session)
    }

    /// `checked` is the last sender domain that was found to be remote.
    fn classify<'a>(
        &self,
        bytes: &'a [u8],
        stanza: &Stanza,
        checked: &mut &'a [u8],
    ) -> StanzaAction {
        let (from, to) = (
            domain_of(stanza.sender_in(bytes)),
            stanza.recipient_in(bytes),
        );
        let sibling;
        let mut domain = &self.uplink.domain;
        if domain_of(to) != self.uplink.spelling.as_bytes() {
            // With `global_routes`, ejabberd uses any connection of a listener for all of its
            // domains.
            let shares_server = |to: &Domain| {
                self.cx
                    .table
                    .group_of(to)
                    .is_some_and(|it| it.all.iter().any(|it| it.server == self.uplink.server))
            };
            let Some(found) = jid::prepared_domain(to)
                .ok()
                .filter(|to| to == domain || shares_server(to))
            else {
                return StanzaAction::Unroutable;
            };
            self.warn_if_mixed(&found);
            sibling = found;
            domain = &sibling;
        }
        if from != *checked {
            let Ok(remote) = jid::prepared_domain(from) else {
                return StanzaAction::Forged;
            };
            // A server also sends errors from domains that it cannot reach.
            let is_evidence = stanza.type_in(bytes) != "error";
            if self.router.is_local(&remote) {
                return match is_evidence && self.router.is_abandoned(&remote) {
                    true => StanzaAction::Shadowed(remote),
                    false => StanzaAction::Forged,
                };
            }
            self.router.mark_remote(&remote);
            if is_evidence {
                let claims = self.cx.registry.claims();
                claims.add_sender(DomainKey::prepared(remote));
                *checked = from;
            }
        }
        if self.is_replaced {
            return match stanza.kind {
                StanzaKind::Presence => StanzaAction::LatePresence,
                _ => StanzaAction::Route,
            };
        }
        if stanza.kind != StanzaKind::Presence {
            return Announcement::parse(bytes, stanza).map_or(StanzaAction::Route, |it| {
                StanzaAction::Announce(domain.clone(), it)
            });
        }
        let is_tracked = |it: &&Arc<Announcements>| {
            jid::is_domain(to)
                && matches!(&*stanza.type_in(bytes), "" | "unavailable")
                && it.tracks_presence()
        };
        self.announced
            .get(domain)
            .filter(is_tracked)
            .cloned()
            .map_or(StanzaAction::Route, StanzaAction::TrackPresence)
    }

    /// Warns once per server that it spreads a domain's stanzas over the connections of other
    /// domains.
    fn warn_if_mixed(&self, other: &Domain) {
        let Uplink { server, domain, .. } = &*self.uplink;
        if other != domain
            && !self.has_siblings.swap(true, Ordering::Relaxed)
            && self.cx.table.mark_mixing(server)
        {
            tracing::warn!(
                event = "uplink_order_not_guaranteed",
                %server, %domain, %other,
                "Uplink server mixes domains, which reorders stanzas; set global_routes: false in ejabberd"
            );
        }
    }

    /// Whether the server itself sent an announcement to `domain`, and not a remote domain.
    fn is_from_host(&mut self, from: &[u8], domain: &Domain) -> bool {
        let (cx, own, now) = (&self.cx, &self.uplink, Instant::now());
        let is_connecting = |it: &Arc<Uplink>| {
            let is_dialling = rows::find(cx, &it.name)
                .is_some_and(|row| !UplinkRecord::is_open(&row))
                && rows::find(cx, &it.row_name(UplinkTopic::Unreachable)).is_none();
            let group = cx.table.group_of(&it.domain);
            let opened_at = group.and_then(|it| cx.observe_uplinks(&it, now).opened_at);
            it.name != own.name
                && (is_dialling || opened_at.is_some_and(|at| now < at + GREETING_PERIOD))
        };
        let greets_sibling = || cx.table.at_server(&own.server).iter().any(is_connecting);
        let has_replied = self.probes.has_replied();
        self.hosts
            .contains((from, domain.as_str()), has_replied, greets_sibling, now)
    }

    /// Executes `action`. True if that consumed the stanza, false if it must still be routed.
    fn intercept(
        &mut self,
        action: StanzaAction,
        is_trusted: bool,
        bytes: &[u8],
        stanza: &Stanza,
    ) -> bool {
        let is_stored = match action {
            StanzaAction::Route => false,
            StanzaAction::LatePresence => return self.router.bounce_late_join(bytes, stanza),
            StanzaAction::Announce(..)
                if is_trusted && self.overlap.capture(stanza.span.of(bytes)) =>
            {
                true
            }
            // A stored query can cause a reconnect.
            StanzaAction::Announce(_, announcement) if !is_trusted && announcement.is_query() => {
                false
            }
            StanzaAction::Announce(domain, announcement) => {
                if is_trusted && self.server.grants_per_connection() && announcement.is_privilege()
                {
                    self.overlap.privileged.cancel();
                }
                for earlier in self.cx.table.announcements(domain.as_str()) {
                    earlier.supersede(&announcement);
                }
                self.announcements(domain)
                    .store(announcement, stanza.span.of(bytes))
            }
            StanzaAction::TrackPresence(announcements) => {
                self.track_presence(&announcements, bytes, stanza)
            }
            StanzaAction::Unroutable => {
                let (condition, text) = Undeliverable::UnknownDomain.error();
                self.refuse(bytes, stanza, condition, text);
                return true;
            }
            StanzaAction::Forged
                if self.overlap.started.is_cancelled() && overlap::is_marker(bytes, stanza) =>
            {
                self.probes.acknowledge_all();
                self.overlap.flushed.cancel();
                return true;
            }
            StanzaAction::Forged | StanzaAction::Shadowed(_) => {
                self.refuse(
                    bytes,
                    stanza,
                    StanzaCondition::NotAllowed,
                    "the sender's domain belongs to the component router",
                );
                return true;
            }
        };
        if is_stored {
            let stored =
                || TraceEvent::new(TraceAction::Handled, "stored for the component's instances");
            self.cx
                .meters
                .tracer()
                .record_framed(bytes, std::slice::from_ref(stanza), stored);
        }
        is_stored
    }

    fn announcements(&mut self, domain: Domain) -> &Announcements {
        self.announced.entry(domain).or_insert_with_key(|domain| {
            let reconnect = &self.overlap.reconnect;
            let repetition = match self.server.grants_per_connection() {
                false => Repetition::Never,
                true if *domain == self.uplink.domain => Repetition::Reconnect(reconnect.clone()),
                true => Repetition::Request,
            };
            let announcements = Arc::new(Announcements::new(domain.clone(), repetition));
            let announcer = Announcer {
                cx: self.cx.clone(),
                router: Arc::clone(&self.router),
                announcements: Arc::clone(&announcements),
                server: self.uplink.server.clone(),
                reconnect: reconnect.clone(),
            };
            announcer.start();
            announcements
        })
    }

    /// Stores a user's presence. True if no instance is connected, so that the next one gets the
    /// stored copy.
    fn track_presence(&self, announcements: &Announcements, bytes: &[u8], stanza: &Stanza) -> bool {
        let domain = &announcements.domain;
        // Instances take their snapshot first, or they would get this stanza twice. The replay task
        // retries a full one.
        let had_instances = self.router.announce(domain).is_some();
        let is_stored = announcements.store_presence(bytes, stanza);
        if !is_stored && let Some(suppressed) = self.log.admit() {
            tracing::warn!(
                event = "uplink_presence_cache_full",
                %domain, suppressed,
                "Uplink presence cache is full"
            );
        }
        is_stored
            && !had_instances
            && self.router.streams(domain).is_empty()
            && !self.router.has_backlog(domain)
    }

    /// ejabberd accepts each domain that it routes to a connection. Prosody ends the stream for any
    /// but its own.
    fn with_accepted_senders(&self, stanzas: &Bytes) -> Bytes {
        let sender = |from: &[u8]| {
            canonical_sender(from, &self.uplink.spelling)
                .filter(|_| !self.server.accepts_routed_domains())
        };
        rewrite_addresses(stanzas, sender, |_| None)
    }

    /// Bounces a stanza on this connection. Routing the bounce by its addresses would not reach the
    /// server.
    fn refuse(&self, bytes: &[u8], stanza: &Stanza, condition: StanzaCondition, text: &str) {
        self.outbox.meter().count_refused("invalid", 1);
        let reason = BounceReason {
            label: "invalid",
            condition,
            text,
            is_dropped: !may_bounce(bytes, stanza),
        };
        (self.cx.meters).note_bounce(bytes, stanza, reason, |it| self.router.is_local(it));
        self.cx
            .meters
            .tracer()
            .record_framed(bytes, std::slice::from_ref(stanza), || {
                TraceEvent::refused(condition, text)
            });
        if let Some(suppressed) = self.log.admit() {
            let [from, to] =
                [stanza.sender_in(bytes), stanza.recipient_in(bytes)].map(String::from_utf8_lossy);
            tracing::warn!(
                event = "uplink_stanza_unroutable",
                domain = %self.uplink.domain, %from, %to, reason = text, suppressed,
                "Uplink server sent an unroutable stanza"
            );
        }
        let mut bounce = BytesMut::new();
        error_reply(bytes, stanza, condition, Some(text), &mut bounce);
        let bounce = self.with_accepted_senders(&bounce.freeze());
        if (1..=self.uplink.max_stanza_size).contains(&bounce.len())
            && self.outbox.push_reply(Delivery::reply(bounce, 1)).is_ok()
        {
            let is_forged = condition == StanzaCondition::NotAllowed;
            self.router.count_refused(Some(match is_forged {
                true => Undeliverable::Denied,
                false => Undeliverable::UnknownDomain,
            }));
        } else {
            self.router.count_refused(None);
        }
    }
}

impl<R: UplinkRouter> RouteSession for HostSession<R> {
    async fn route(&mut self, batch: StanzaBatch<'_>) {
        self.feed(batch).await;
        self.flush().await;
    }

    async fn feed(&mut self, StanzaBatch { bytes, stanzas }: StanzaBatch<'_>) {
        self.overlap.wait_until_resumed().await;
        let (mut start, mut checked) = (0, &[][..]);
        for (index, stanza) in stanzas.iter().enumerate() {
            let mut action = self.classify(bytes, stanza, &mut checked);
            if let StanzaAction::Shadowed(domain) = action {
                // First, so that every node sends a response to the server.
                let claims = self.cx.registry.claims();
                claims.add_sender(DomainKey::prepared(domain));
                self.cx.cluster.invalidate();
                claims.flush().await;
                action = self.classify(bytes, stanza, &mut checked);
            }
            if !matches!(action, StanzaAction::Route) {
                self.session
                    .route(StanzaBatch {
                        bytes,
                        stanzas: &stanzas[start..index],
                    })
                    .await;
                let mut is_trusted = true;
                if let StanzaAction::Announce(domain, announcement) = &action
                    && self.server.grants_per_connection()
                {
                    is_trusted = self.is_from_host(stanza.sender_in(bytes), domain);
                    if is_trusted && announcement.is_query() {
                        let gate = self.queries.wait(&self.uplink.server);
                        self.overlap.started.run_until_cancelled(gate).await;
                    }
                }
                start = index + usize::from(self.intercept(action, is_trusted, bytes, stanza));
            }
        }
        self.session
            .feed(StanzaBatch {
                bytes,
                stanzas: &stanzas[start..],
            })
            .await;
    }

    fn stop_blocking(&mut self) {
        self.session.stop_blocking();
    }

    fn is_buffering(&self) -> bool {
        self.session.is_buffering()
    }

    async fn flush(&mut self) {
        self.session.flush().await;
    }

    fn checkpoints(&mut self) -> Vec<Weak<Sender>> {
        self.session.checkpoints()
    }

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        self.session.until_answered()
    }
}

impl<R: UplinkRouter> HostRouter for HostSession<R> {
    fn reply(&self, reply: Delivery) {
        self.router.reply(reply);
    }

    fn pass_probe(&self, domain: &Domain, probe: Bytes) {
        self.warn_if_mixed(domain);
        self.cx.pass_probe(&*self.router, domain, probe);
    }

    fn is_last_route(&self) -> bool {
        let group = self.cx.table.group_of(&self.uplink.domain);
        let is_configured =
            group.is_some_and(|group| group.all.iter().any(|uplink| uplink.is_configured));
        !is_configured
            || self.cx.incarnation().is_none()
            || self.overlap.has_no_successor.is_cancelled()
    }

    fn has_outstanding(&self) -> bool {
        self.router.has_outstanding(&self.session)
    }

    fn take_bounces(&mut self) -> Vec<Delivery> {
        let mut bounces = self
            .router
            .take_bounces(&mut self.session, &self.uplink.domain);
        for bounce in &mut bounces {
            bounce.bytes = self.with_accepted_senders(&bounce.bytes);
            if let Some(oversized) = bounce.take_longer(self.uplink.max_stanza_size) {
                (0..oversized.count).for_each(|_| self.router.count_refused(None));
            }
        }
        bounces
    }

    fn replaced(&mut self) {
        self.is_replaced = true;
        self.announced.values().for_each(|it| it.close());
    }
}

impl<R: UplinkRouter> Drop for HostSession<R> {
    fn drop(&mut self) {
        self.replaced();
    }
}

/// A server announces everything within this time after a connection opens.
const GREETING_PERIOD: Duration = Duration::from_secs(2);
const MAX_HOSTS: usize = 64;

/// The domains that one connection's server hosts, which XEP-0114 does not name. They distinguish
/// the server's own grants and queries from those that remote domains send through it.
struct ServerHosts {
    opened_at: Instant,
    known: Vec<Box<[u8]>>,
}

impl ServerHosts {
    const fn new(now: Instant) -> Self {
        Self {
            opened_at: now,
            known: Vec::new(),
        }
    }

    /// Whether the server sent an announcement `from` one of its hosts to the component `to`. That
    /// holds for a parent domain, and for any domain that announces something while the server
    /// greets a new connection.
    ///
    /// The greeting precedes the first returned probe. `greets_sibling`: another domain is
    /// connecting to the server, which may send that greeting here.
    fn contains(
        &mut self,
        (from, to): (&[u8], &str),
        has_replied: bool,
        greets_sibling: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        let is_parent = to
            .as_bytes()
            .strip_suffix(from)
            .is_some_and(|it| it.ends_with(b"."));
        if is_parent || self.known.iter().any(|it| **it == *from) {
            return true;
        }
        let is_greeting =
            (!has_replied && now < self.opened_at + GREETING_PERIOD) || greets_sibling();
        if is_greeting && self.known.len() < MAX_HOSTS {
            self.known.push(from.into());
        }
        is_greeting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u5_only_a_parent_domain_or_one_in_the_greeting_is_a_host() {
        let (start, later) = (Instant::now(), Instant::now() + GREETING_PERIOD);
        let mut hosts = ServerHosts::new(start);
        for (from, has_replied, greets_sibling, now, expected) in [
            ("chat.example", true, false, later, true),
            ("at.example", true, false, start, false),
            ("remote.example", false, false, later, false),
            ("users.example", false, false, start, true),
            ("users.example", true, false, later, true),
            ("other.example", true, true, later, true),
        ] {
            let addresses = (from.as_bytes(), "gateway.chat.example");
            let is_host = hosts.contains(addresses, has_replied, || greets_sibling, now);
            assert_eq!(is_host, expected, "{from}");
        }
    }
}
