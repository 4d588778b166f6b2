use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dashmap::DashMap;
use parking_lot::Mutex;
use switchyard_listener::{Delivery, Domain};
use switchyard_registry::{DomainKey, Name};
use tokio::sync::oneshot;

use super::announcements::Announcements;
use crate::config;
use crate::peer::{ConnectionRef, Outcome};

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
    /// The name of the connection in the component table.
    pub(crate) name: Name,
}

/// The uplinks of one domain, in the order of the configuration.
pub(crate) struct UplinkGroup {
    pub(crate) all: Vec<Arc<Uplink>>,
    /// The connection that this node last sent on.
    pub(crate) in_use: Mutex<Option<ConnectionRef>>,
}

/// The configured uplinks, and what their servers announced to this node.
#[derive(Default)]
pub(crate) struct Uplinks {
    groups: ArcSwap<HashMap<Domain, Arc<UplinkGroup>>>,
    announced: DashMap<Domain, Vec<Arc<Announcements>>>,
    /// The handovers in which this node waits for the previous holder, by [`Uplink::successor_name`].
    reports: DashMap<Name, oneshot::Sender<Bytes>>,
}

impl Uplink {
    pub(crate) fn new(domain: Domain, spelling: String, settings: &config::Uplink) -> Self {
        let server = settings.server.to_string().to_ascii_lowercase();
        // No domain has a slash, so components can neither register nor address this name.
        let name = Name::of_domain(DomainKey::prepared(format!("uplink/{server}/{domain}")));
        Self {
            domain,
            spelling,
            server,
            max_stanza_size: settings.max_stanza_size,
            check_from: settings.check_from,
            name,
        }
    }

    /// The name that the holder registers while its connection is being replaced.
    pub(crate) fn offer_name(&self) -> Name {
        Name::of_domain(DomainKey::prepared(format!("offer/{}", self.name)))
    }

    /// The name that elects the node which takes the uplink from its holder.
    pub(crate) fn successor_name(&self) -> Name {
        Name::of_domain(DomainKey::prepared(format!("successor/{}", self.name)))
    }

    /// The name that the holder registers when ejabberd grants privileges on its connection.
    pub(crate) fn privileged_name(&self) -> Name {
        Name::of_domain(DomainKey::prepared(format!("privileged/{}", self.name)))
    }

    /// The domain in `name`, if that is the name of an uplink.
    pub(crate) fn domain_in(name: &Name) -> Option<&str> {
        name.domain
            .as_str()
            .strip_prefix("uplink/")?
            .rsplit('/')
            .next()
    }
}

impl Uplinks {
    /// Replaces the configured uplinks.
    pub(crate) fn set(&self, uplinks: &[Arc<Uplink>]) {
        let mut by_domain = HashMap::<_, Vec<_>>::new();
        for uplink in uplinks {
            by_domain
                .entry(uplink.domain.clone())
                .or_default()
                .push(Arc::clone(uplink));
        }
        let groups = by_domain.into_iter().map(|(domain, all)| {
            let in_use = Mutex::new(self.of(&domain).and_then(|former| *former.in_use.lock()));
            (domain, Arc::new(UplinkGroup { all, in_use }))
        });
        self.groups.store(Arc::new(groups.collect()));
    }

    pub(crate) fn of(&self, domain: &Domain) -> Option<Arc<UplinkGroup>> {
        self.groups.load().get(domain).cloned()
    }

    pub(crate) fn at_server(&self, server: &str) -> Vec<Arc<Uplink>> {
        let groups = self.groups.load();
        let all = groups.values().flat_map(|group| &group.all);
        all.filter(|it| it.server == server).cloned().collect()
    }

    /// Receives the next batch that a peer sends to `name`.
    pub(crate) fn expect_report(&self, name: Name) -> oneshot::Receiver<Bytes> {
        let (sender, receiver) = oneshot::channel();
        self.reports.insert(name, sender);
        receiver
    }

    /// Accepts a peer's batch if a handover expects it, and otherwise refuses it.
    pub(crate) fn accept_report(&self, name: &Name, delivery: Delivery) -> Outcome {
        let Some((_, sender)) = self.reports.remove(name) else {
            delivery.refuse();
            return Outcome::NotHere;
        };
        // The successor may have timed out.
        let _ = sender.send(delivery.bytes);
        if let Some(receipt) = delivery.receipt {
            receipt.written();
        }
        Outcome::Accepted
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

    /// Looks for responses to the server's queries in `stanzas`, which `domain` sends on its uplink.
    pub(crate) fn note_sent(&self, domain: &str, stanzas: &[u8]) {
        for announcements in self.announcements(domain) {
            announcements.note_responses(stanzas);
        }
    }
}
