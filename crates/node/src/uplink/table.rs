//! The configured uplinks, and the state that their connections share with the router.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dashmap::DashSet;
use parking_lot::Mutex;
use switchyard_listener::system::{HashMap, HashSet};
use switchyard_listener::{Delivery, Domain, LogLimit, ProbeId, Probes};
use switchyard_registry::{Name, RecordKey, RegistrationId, UplinkKey, UplinkTopic};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::announcements::Announcements;
use super::holder_watch::HolderWatch;
use crate::config::{self, DEFAULT_MAX_STANZA_SIZE};
use crate::instances::Changed;
use crate::peer::{ConnectionRef, DeliveryOutcome};
use crate::process::ShardedMap;
use crate::stanzas::stanzas_in;
use crate::timers::UPLINK_HOLD;

/// The shortest time between two looks of a queue at a silent connection.
const MIN_RECHECK: Duration = Duration::from_millis(250);

/// The id of [`Uplink::reconnect_request`] starts with this.
const RECONNECT_ID: &str = "switchyard-reconnect-";

/// Further names without an uplink share one limit for their warnings.
const MAX_WARNED_NAMES: usize = 64;

/// A server to which the cluster connects as the component for one domain.
#[derive(Debug)]
pub(crate) struct Uplink {
    pub(crate) domain: Domain,
    /// The domain as the server writes it. Prosody compares it byte by byte.
    pub(crate) spelling: String,
    /// `HOST:PORT`
    pub(crate) server: String,
    pub(crate) max_stanza_size: usize,
    /// Whether the connection carries only stanzas from `domain`.
    pub(crate) check_from: bool,
    /// How long stanzas wait for the server.
    pub(crate) hold: Duration,
    /// Whether the domain's components need the connection (contract U8).
    pub(crate) required: bool,
    /// Whether they must leave a node that is cut off from it.
    pub(crate) needs_cluster: bool,
    /// See [`config::UplinkSection::reset_components`].
    pub(crate) reset_components: Option<bool>,
    /// False if this node knows it only from the table, and never connects it (contract U14).
    pub(crate) is_configured: bool,
    /// The name of the connection in the component table.
    pub(crate) name: Name,
}

/// The uplinks of one domain in the order of the configuration, and then those of other nodes.
pub(crate) struct UplinkGroup {
    pub(crate) all: Vec<Arc<Uplink>>,
    /// The connection that this node last sent on.
    pub(crate) in_use: Mutex<Option<ConnectionRef>>,
    pub(crate) outage: Arc<Mutex<Outage>>,
}

/// What the groups are built from.
#[derive(Default)]
struct UplinkSources {
    configured: Vec<Arc<Uplink>>,
    configured_names: HashSet<Name>,
    /// The uplinks that some node has, or recently had, a connection for.
    listed: HashSet<Name>,
}

/// The configured uplinks, and what their servers announced to this node.
#[derive(Default)]
pub(crate) struct Uplinks {
    groups: ArcSwap<HashMap<Domain, Arc<UplinkGroup>>>,
    /// The uplinks of `groups`, by their server.
    by_server: ArcSwap<HashMap<String, Arc<[Arc<Uplink>]>>>,
    sources: Mutex<UplinkSources>,
    pub(super) holders: HolderWatch,
    announced: ShardedMap<Domain, Vec<Arc<Announcements>>>,
    /// The handovers in which this node waits for the previous holder, by the name of the
    /// [`UplinkTopic::Successor`] row.
    reports: ShardedMap<Name, oneshot::Sender<Bytes>>,
    /// Asks for the replacement of this node's connections, by their open rows.
    reconnects: Mutex<BTreeMap<RegistrationId, oneshot::Sender<()>>>,
    /// The probes of this node's connections, by [`ProbeId::connection`].
    probes: ShardedMap<u64, Weak<Probes>>,
    /// The servers that have sent one domain's stanzas on another's connection.
    mixing: DashSet<String>,
    /// The limit of the warning about a missing uplink, for each name.
    missing: Mutex<HashMap<Option<Name>, LogLimit>>,
}

impl Uplink {
    pub(crate) fn new(domain: Domain, spelling: String, settings: &config::UplinkSection) -> Self {
        let server = settings.server.to_string().to_ascii_lowercase();
        let key = UplinkKey {
            server: &server,
            domain: domain.as_str(),
        };
        let name = key.name();
        Self {
            domain,
            spelling,
            server,
            max_stanza_size: settings.max_stanza_size,
            check_from: settings.check_from,
            hold: settings.hold,
            required: settings.required,
            needs_cluster: settings.required || settings.is_declared,
            reset_components: settings.reset_components,
            is_configured: true,
            name,
        }
    }

    /// The uplink of `domain` that another node has registered as `name`. It gets the settings of
    /// the `configured` one, if there is any.
    fn of_other_node(name: &Name, domain: Domain, configured: Option<&Arc<Self>>) -> Self {
        let server = UplinkTopic::Holder
            .uplink_in(name)
            .map_or("", |key| key.server);
        Self {
            spelling: configured.map_or_else(|| domain.to_string(), |own| own.spelling.clone()),
            domain,
            server: server.to_owned(),
            max_stanza_size: configured.map_or(DEFAULT_MAX_STANZA_SIZE, |own| own.max_stanza_size),
            check_from: configured.is_none_or(|own| own.check_from),
            hold: configured.map_or(UPLINK_HOLD, |own| own.hold),
            required: false,
            needs_cluster: false,
            reset_components: configured.and_then(|own| own.reset_components),
            is_configured: false,
            name: name.clone(),
        }
    }

    /// The name of the uplink's row about `topic`.
    pub(crate) fn row_name(&self, topic: UplinkTopic) -> Name {
        topic.name_for(&self.name)
    }

    /// What another node sends to the holder, to make it replace the connection of `row`.
    pub(super) fn reconnect_request(&self, RegistrationId(row): RegistrationId) -> Bytes {
        let domain = &self.spelling;
        format!("<message type='headline' id='{RECONNECT_ID}{row}' from='{domain}' to='{domain}'/>")
            .into()
    }

    /// The domain in `name`, if that is the name of an uplink.
    pub(crate) fn domain_in(name: &Name) -> Option<&str> {
        UplinkTopic::Holder.uplink_in(name).map(|key| key.domain)
    }
}

impl UplinkGroup {
    /// How long stanzas wait for any of the servers.
    pub(crate) fn hold(&self) -> Duration {
        self.all.iter().map(|it| it.hold).max().unwrap_or_default()
    }

    /// The hold, if the domain's components need an open uplink.
    pub(crate) fn required_hold(&self) -> Option<Duration> {
        self.all.iter().any(|it| it.required).then(|| self.hold())
    }
}

impl Uplinks {
    /// Replaces the configured uplinks.
    pub(crate) fn set(&self, uplinks: &[Arc<Uplink>]) {
        let mut sources = self.sources.lock();
        sources.configured = uplinks.to_vec();
        sources.configured_names = uplinks.iter().map(|uplink| uplink.name.clone()).collect();
        self.rebuild(&sources);
    }

    /// The index of `uplink` among the configured ones.
    pub(super) fn position(&self, uplink: &Arc<Uplink>) -> Option<usize> {
        let sources = self.sources.lock();
        (sources.configured.iter()).position(|it| Arc::ptr_eq(it, uplink))
    }

    pub(super) fn listed(&self) -> HashSet<Name> {
        self.sources.lock().listed.clone()
    }

    /// Adds and removes uplinks that the table lists. True if that has changed a group.
    pub(super) fn update_listed(&self, connected: Vec<Name>, gone: &[Name]) -> bool {
        let (mut sources, mut has_changed) = (self.sources.lock(), false);
        for name in gone {
            has_changed |= sources.listed.remove(name) && !sources.configured_names.contains(name);
        }
        for name in connected {
            let is_configured = sources.configured_names.contains(&name);
            has_changed |= sources.listed.insert(name) && !is_configured;
        }
        if has_changed {
            self.rebuild(&sources);
        }
        has_changed
    }

    fn rebuild(&self, sources: &UplinkSources) {
        let mut by_domain = HashMap::<_, Vec<_>>::default();
        for uplink in &sources.configured {
            by_domain
                .entry(uplink.domain.clone())
                .or_default()
                .push(Arc::clone(uplink));
        }
        for name in sources.listed.difference(&sources.configured_names) {
            if let Some(Ok(domain)) = Uplink::domain_in(name).map(Domain::prepare) {
                let all = by_domain.entry(domain.clone()).or_default();
                all.push(Arc::new(Uplink::of_other_node(name, domain, all.first())));
            }
        }
        self.index_servers(by_domain.values().flatten());
        let groups = by_domain.into_iter().map(|(domain, all)| {
            let former = self.group_of(&domain);
            let in_use = Mutex::new(former.as_ref().and_then(|it| *it.in_use.lock()));
            let outage = former.map(|it| Arc::clone(&it.outage)).unwrap_or_default();
            (
                domain,
                Arc::new(UplinkGroup {
                    all,
                    in_use,
                    outage,
                }),
            )
        });
        self.groups.store(Arc::new(groups.collect()));
    }

    fn index_servers<'a>(&self, uplinks: impl Iterator<Item = &'a Arc<Uplink>>) {
        let mut by_server = HashMap::<_, Vec<_>>::default();
        for uplink in uplinks {
            let siblings = by_server.entry(uplink.server.clone()).or_default();
            siblings.push(Arc::clone(uplink));
        }
        let shared = by_server
            .into_iter()
            .map(|(server, all)| (server, all.into()));
        self.by_server.store(Arc::new(shared.collect()));
    }

    pub(crate) fn group_of(&self, domain: &Domain) -> Option<Arc<UplinkGroup>> {
        self.groups.load().get(domain).cloned()
    }

    pub(crate) fn has_domain(&self, domain: &str) -> bool {
        self.groups.load().contains_key(domain)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.load().is_empty()
    }

    pub(crate) fn groups(&self) -> Vec<Arc<UplinkGroup>> {
        self.groups.load().values().cloned().collect()
    }

    /// The groups of the domains that have `changed`.
    pub(super) fn groups_of(&self, changed: &Changed) -> Vec<(Domain, Arc<UplinkGroup>)> {
        let groups = self.groups.load();
        let owned =
            |(domain, group): (&Domain, &Arc<UplinkGroup>)| (domain.clone(), Arc::clone(group));
        match changed {
            Changed::All => groups.iter().map(owned).collect(),
            Changed::Only(domains) => domains
                .iter()
                .filter_map(|domain| groups.get_key_value(domain.as_str()))
                .map(owned)
                .collect(),
        }
    }

    /// True the first time that `server` is seen to send one domain's stanzas on another's
    /// connection.
    pub(crate) fn mark_mixing(&self, server: &str) -> bool {
        self.mixing.insert(server.to_owned())
    }

    /// [`LogLimit::admit`] for the warning that `name` has no uplink.
    pub(crate) fn admit_missing(&self, name: &Name) -> Option<u64> {
        let (mut limits, name) = (self.missing.lock(), Some(name.clone()));
        let has_own = limits.len() < MAX_WARNED_NAMES || limits.contains_key(&name);
        limits.entry(name.filter(|_| has_own)).or_default().admit()
    }

    /// Lets `probes` receive those that return on another connection.
    pub(crate) fn add_probes(&self, probes: &Arc<Probes>) {
        self.probes.retain(|_, it| it.strong_count() > 0);
        self.probes
            .insert(probes.connection(), Arc::downgrade(probes));
    }

    /// True if a connection of this node sent one of the probes in `stanzas`.
    pub(crate) fn accept_probes(&self, stanzas: &[u8]) -> bool {
        let accept = |id: ProbeId| {
            self.probes.get(&id.connection)?.upgrade()?.receive(id);
            Some(())
        };
        let found = stanzas_in(stanzas);
        let ids = found.iter().filter_map(|it| ProbeId::of(stanzas, it));
        ids.filter_map(accept).count() > 0
    }

    pub(crate) fn at_server(&self, server: &str) -> Arc<[Arc<Uplink>]> {
        self.by_server
            .load()
            .get(server)
            .cloned()
            .unwrap_or_default()
    }

    /// Receives the next batch that a peer sends to `name`.
    pub(crate) fn expect_report(&self, name: Name) -> oneshot::Receiver<Bytes> {
        let (sender, receiver) = oneshot::channel();
        self.reports.insert(name, sender);
        receiver
    }

    /// Receives the first request to replace the connection that `row` lists as open.
    pub(super) fn expect_reconnect(&self, row: RegistrationId) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut reconnects = self.reconnects.lock();
        reconnects.retain(|_, it| !it.is_closed());
        reconnects.insert(row, sender);
        receiver
    }

    pub(super) fn request_reconnect(&self, row: RegistrationId) {
        if let Some(sender) = self.reconnects.lock().remove(&row) {
            // The connection may have been replaced already.
            let _ = sender.send(());
        }
    }

    /// Accepts a peer's batch if it is meant for a connection or a handover expects it, and
    /// otherwise refuses it.
    pub(crate) fn accept_report(&self, name: &Name, delivery: Delivery) -> DeliveryOutcome {
        if RecordKey::decode(&name.domain) == Some(RecordKey::Probes) {
            self.accept_probes(&delivery.bytes);
            for stanza in stanzas_in(&delivery.bytes) {
                if let Some(row) = stanza
                    .id
                    .and_then(|id| row_to_reconnect(id.of(&delivery.bytes)))
                {
                    self.request_reconnect(row);
                }
            }
        } else if let Some((_, sender)) = self.reports.remove(name) {
            // The successor may have timed out.
            let _ = sender.send(delivery.bytes);
        } else {
            delivery.refuse();
            return DeliveryOutcome::NotHere;
        }
        if let Some(receipt) = delivery.receipt {
            receipt.written();
        }
        DeliveryOutcome::Accepted
    }

    pub(crate) fn announcements(&self, domain: &str) -> Vec<Arc<Announcements>> {
        self.announced
            .get(domain)
            .map(|it| it.clone())
            .unwrap_or_default()
    }

    pub(crate) fn add_announcements(&self, announcements: &Arc<Announcements>) {
        self.announced
            .entry(announcements.domain.clone())
            .or_default()
            .push(Arc::clone(announcements));
    }

    pub(crate) fn remove_announcements(&self, announcements: &Arc<Announcements>) {
        self.announced
            .remove_if_mut(&announcements.domain, |_, all| {
                all.retain(|it| !Arc::ptr_eq(it, announcements));
                all.is_empty()
            });
    }

    /// Looks for responses to the server's queries in `stanzas`, which `domain` sends on its
    /// uplink.
    pub(crate) fn record_sent(&self, domain: &str, stanzas: &[u8]) {
        for announcements in self.announcements(domain) {
            announcements.record_responses(stanzas);
        }
    }
}

fn row_to_reconnect(id: &[u8]) -> Option<RegistrationId> {
    let row = std::str::from_utf8(id).ok()?.strip_prefix(RECONNECT_ID)?;
    row.parse().ok().map(RegistrationId)
}

/// When a domain's uplinks had a connection, open or silent, as this node saw it. Decides how long
/// stanzas wait, and whether a domain that requires an uplink may have components (contract U8).
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Outage {
    /// When an uplink last opened while none was open.
    pub(crate) opened_at: Option<Instant>,
    down_since: Option<Instant>,
}

impl Outage {
    pub(crate) fn observe(&mut self, is_open: bool, now: Instant) {
        if !is_open {
            self.down_since.get_or_insert(now);
        } else if self.down_since.take().is_some() || self.opened_at.is_none() {
            self.opened_at = Some(now);
        }
    }

    /// When the connected components must leave.
    pub(crate) fn deadline(&self, hold: Duration) -> Option<Instant> {
        self.down_since.map(|since| since + hold)
    }

    /// Until when stanzas wait, at least. The hold starts when the last connection ends.
    pub(crate) fn waits_until(&self, hold: Duration, now: Instant) -> Option<Instant> {
        let while_connected = self.opened_at.map(|_| now + hold.max(MIN_RECHECK));
        self.deadline(hold).or(while_connected)
    }

    /// An instance that resumes has seen an uplink before this node started.
    pub(crate) fn admits(&self, is_resuming: bool, hold: Duration, now: Instant) -> bool {
        (is_resuming || self.opened_at.is_some())
            && self.deadline(hold).is_none_or(|deadline| now < deadline)
    }

    /// Since when components can connect. `None` during the outage.
    pub(crate) fn ended_at(&self) -> Option<Instant> {
        self.opened_at.filter(|_| self.down_since.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u8_components_are_admitted_if_an_uplink_was_open_within_the_hold() {
        const HOLD: usize = 5;
        let (start, hold) = (Instant::now(), Duration::from_secs(HOLD as u64));
        for seed in 0..100 {
            let (mut random, mut outage) = (fastrand::Rng::with_seed(seed), Outage::default());
            let history: Vec<_> = (0..60).map(|_| random.u8(..5) == 0).collect();
            for (second, is_open) in history.iter().enumerate() {
                let now = start + Duration::from_secs(second as u64);
                outage.observe(*is_open, now);
                let expected = history[second.saturating_sub(HOLD)..=second].contains(&true);
                let admits = [false, true].map(|it| outage.admits(it, hold, now));
                assert_eq!(
                    admits,
                    [expected, expected || second < HOLD],
                    "seed {seed}, second {second}"
                );
            }
        }
    }
}
