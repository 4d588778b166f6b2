//! Tells tasks which domains have changed, so that one domain's change causes no work for others.
//!
//! A domain changes with its local instances, and with the rows of its instances, lease and
//! uplinks. Any other change, such as that of a node, a link or the configuration, concerns all.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use parking_lot::Mutex;
use switchyard_listener::Domain;
use switchyard_registry::{Delta, DomainKey, RecordKey, UplinkTopic};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::process::ShardedMap;
use crate::signal::Signal;

/// Passes each change to the tasks that it concerns.
#[derive(Debug, Default)]
pub(crate) struct DomainChanges {
    /// `general.hosts`.
    hosts: Arc<[Domain]>,
    all: Signal,
    /// Each with the number of its watches.
    watched: ShardedMap<DomainKey, (Arc<Signal>, usize)>,
    feeds: Mutex<Vec<Weak<Unread>>>,
}

/// The domains that need another look.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Changed {
    All,
    /// With each domain comes the prefix that can stand for it (contract R4).
    Only(BTreeSet<DomainKey>),
}

/// The subscription of a task that works for one domain or prefix.
pub(crate) struct DomainWatch<'a> {
    changes: &'a DomainChanges,
    domain: DomainKey,
    own: Arc<Signal>,
    own_seen: u64,
    all_seen: u64,
}

/// The subscription of a task that works for many domains. It starts with [`Changed::All`].
pub(crate) struct DomainFeed {
    unread: Arc<Unread>,
    reminders: BTreeSet<(Instant, DomainKey)>,
}

struct Unread {
    is_wanted: Box<dyn Fn(&str) -> bool + Send + Sync>,
    changed: Mutex<Option<Changed>>,
    added: Notify,
}

// === impl DomainChanges ===

impl DomainChanges {
    pub(super) fn new(hosts: Arc<[Domain]>) -> Self {
        Self {
            hosts,
            ..Self::default()
        }
    }

    pub(crate) fn watch(&self, domain: DomainKey) -> DomainWatch<'_> {
        let mut entry = self.watched.entry(domain.clone()).or_default();
        let (own, watches) = &mut *entry;
        *watches += 1;
        DomainWatch {
            changes: self,
            domain,
            own: Arc::clone(own),
            own_seen: own.count(),
            all_seen: self.all.count(),
        }
    }

    /// `is_wanted` runs with each change, and must not block. A domain that becomes wanted needs a
    /// change of its own, or of all domains.
    pub(crate) fn feed(
        &self,
        is_wanted: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> DomainFeed {
        let unread = Arc::new(Unread {
            is_wanted: Box::new(is_wanted),
            changed: Mutex::new(Some(Changed::All)),
            added: Notify::new(),
        });
        self.feeds.lock().push(Arc::downgrade(&unread));
        DomainFeed {
            unread,
            reminders: BTreeSet::new(),
        }
    }

    pub(super) fn raise_all(&self) {
        self.all.raise();
        for unread in self.feeds.lock().iter().filter_map(Weak::upgrade) {
            *unread.changed.lock() = Some(Changed::All);
            unread.added.notify_one();
        }
    }

    pub(super) fn raise_rows(&self, delta: &Delta) {
        for change in &delta.changes {
            match change.row() {
                Some(row) => self.raise(&row.registration.name.domain, &row.domains()),
                None => self.raise_all(),
            }
        }
    }

    /// Reports a change of the domain, prefix or record `key`, which is reached at `domains`.
    pub(super) fn raise(&self, key: &DomainKey, domains: &[DomainKey]) {
        match RecordKey::decode(key) {
            // The other uplinks to that server read it too.
            Some(RecordKey::Uplink(UplinkTopic::Privileged, _)) => self.raise_all(),
            Some(RecordKey::Uplink(_, uplink)) => self.raise_domain(uplink.domain),
            Some(RecordKey::Lease(domain)) => self.raise_domain(domain),
            Some(_) => self.raise_all(),
            None => self.raise_domain(key.as_str()),
        }
        for domain in domains.iter().filter(|domain| *domain != key) {
            self.raise_domain(domain.as_str());
        }
    }

    fn raise_domain(&self, domain: &str) {
        let prefix = |host: &Domain| domain.strip_suffix(host.as_str())?.strip_suffix('.');
        let names = self.hosts.iter().filter_map(prefix).chain([domain]);
        for name in names {
            if let Some(watched) = self.watched.get(name) {
                watched.0.raise();
            }
            for unread in self.feeds.lock().iter().filter_map(Weak::upgrade) {
                if (unread.is_wanted)(name)
                    && let Some(name) = DomainKey::read(name)
                {
                    unread.add(name);
                    unread.added.notify_one();
                }
            }
        }
    }
}

impl Changed {
    pub(crate) fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Only(own), Self::Only(other)) => Self::Only(&own | &other),
            _ => Self::All,
        }
    }

    pub(crate) fn contains(&self, domain: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(domains) => domains.contains(domain),
        }
    }
}

// === impl DomainWatch ===

impl DomainWatch<'_> {
    /// Waits for a change since this last returned. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        tokio::select! {
            biased;
            () = self.own.changed(self.own_seen) => {}
            () = self.changes.all.changed(self.all_seen) => {}
        }
        (self.own_seen, self.all_seen) = (self.own.count(), self.changes.all.count());
    }

    /// Like [`Self::changed`], without the changes that concern all domains. It can miss the removal
    /// of a domain's last row, but of no other.
    pub(super) async fn rows_changed(&mut self) {
        self.own.changed(self.own_seen).await;
        self.own_seen = self.own.count();
    }
}

impl Drop for DomainWatch<'_> {
    fn drop(&mut self) {
        self.changes
            .watched
            .remove_if_mut(&self.domain, |_, (_, watches)| {
                *watches -= 1;
                *watches == 0
            });
    }
}

// === impl DomainFeed ===

impl DomainFeed {
    /// Waits for the domains that have changed since this last returned, or are due. Cancel safe.
    pub(crate) async fn next(&mut self) -> Changed {
        loop {
            while self
                .reminders
                .first()
                .is_some_and(|(at, _)| *at <= Instant::now())
                && let Some((_, domain)) = self.reminders.pop_first()
            {
                self.unread.add(domain);
            }
            if let Some(changed) = self.unread.changed.lock().take() {
                return changed;
            }
            let due = self.reminders.first().map(|(at, _)| *at);
            tokio::select! {
                biased;
                () = self.unread.added.notified() => {}
                Some(()) = async { sleep_until(due?).map(Some).await } => {}
            }
        }
    }

    /// Makes `domain` due `at` this time.
    pub(crate) fn remind(&mut self, domain: &Domain, at: Instant) {
        self.reminders
            .insert((at, DomainKey::prepared(domain.clone())));
    }
}

impl Unread {
    fn add(&self, domain: DomainKey) {
        let mut changed = self.changed.lock();
        if let Changed::Only(domains) = changed.get_or_insert(Changed::Only(BTreeSet::new())) {
            domains.insert(domain);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use switchyard_registry::UplinkKey;

    use super::*;

    const NAMES: [&str; 3] = ["irc.host", "irc", "sms.test"];

    fn only(names: &[&str]) -> Changed {
        Changed::Only(names.iter().copied().map(DomainKey::prepared).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_reaches_exactly_the_domains_that_it_concerns() {
        let changes = DomainChanges::new([Domain::prepare("host").unwrap()].into());
        let mut watches = NAMES.map(|name| changes.watch(DomainKey::prepared(name)));
        drop(changes.watch(DomainKey::prepared("sms.test")));
        let (mut feed, mut narrow) = (changes.feed(|_| true), changes.feed(|it| it == "sms.test"));
        assert_eq!(feed.next().await, Changed::All);
        assert_eq!(narrow.next().await, Changed::All);
        let uplink = UplinkKey {
            server: "server:1",
            domain: "sms.test",
        };
        let of_uplink = |topic| RecordKey::Uplink(topic, uplink).name().domain;
        for (key, expected) in [
            (DomainKey::prepared("other.test"), only(&["other.test"])),
            (DomainKey::prepared("irc.host"), only(&["irc.host", "irc"])),
            (
                RecordKey::Lease("sms.test").name().domain,
                only(&["sms.test"]),
            ),
            (of_uplink(UplinkTopic::Offer), only(&["sms.test"])),
            (of_uplink(UplinkTopic::Privileged), Changed::All),
            (RecordKey::Stopping.name().domain, Changed::All),
        ] {
            changes.raise(&key, &[]);
            let woken = watches
                .each_mut()
                .map(|watch| watch.changed().now_or_never().is_some());
            assert_eq!(woken, NAMES.map(|name| expected.contains(name)), "{key}");
            let wanted = expected.contains("sms.test").then(|| expected.clone());
            assert_eq!(narrow.next().now_or_never(), wanted, "{key}");
            assert_eq!(feed.next().now_or_never(), Some(expected));
        }
        let due = Instant::now() + Duration::from_secs(5);
        feed.remind(&Domain::prepare("sms.test").unwrap(), due);
        assert_eq!(
            (feed.next().await, Instant::now()),
            (only(&["sms.test"]), due)
        );
        drop(watches);
        assert!(changes.watched.is_empty());
    }
}
