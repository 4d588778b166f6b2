//! Gives a late or restarted component the stanzas that a server sends only once per connection:
//! grants, delegation queries and initial presence (contract U5).
//!
//! Prosody sends its queries once per process, waits for ever, and sends the presence of online
//! users on each connection. ejabberd sends its queries on each connection, waits 32 s, and sends
//! no initial presence.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;
use parking_lot::Mutex;
use switchyard_listener::system::{HashMap, HashSet};
use switchyard_listener::{Domain, Stanza, StanzaKind, Tree, jid};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::instances::StreamKey;
use crate::stanzas::stanzas_in;

/// Bounds on the grants and queries kept for one domain and connection.
const MAX_ENTRIES: usize = 1024;
const MAX_ENTRY_BYTES: usize = 1024 * 1024;
/// Bound on the stored presence, with `PRESENCE_OVERHEAD` counted for each stanza.
const MAX_PRESENCE_BYTES: usize = 32 * 1024 * 1024;
const PRESENCE_OVERHEAD: usize = 160;
/// The age at which a query counts as expired, shortly before ejabberd stops waiting for it.
const QUERY_TIMEOUT: Duration = Duration::from_secs(25);
const PRIVILEGE: &str = "urn:xmpp:privilege:";
const DELEGATION: &str = "urn:xmpp:delegation:";
const DISCO_INFO: &str = "http://jabber.org/protocol/disco#info";
/// Longer stanzas are routed like any other.
const MAX_SIZE: usize = 64 * 1024;

/// What a server announced to one domain on one connection.
pub(crate) struct Announcements {
    pub(crate) domain: Domain,
    /// Notified when there is something new to send.
    pub(crate) changed: Notify,
    repetition: Repetition,
    state: Mutex<State>,
}

/// How the server is made to repeat its queries.
pub(crate) enum Repetition {
    /// It asks once, and waits for ever.
    Never,
    /// The token is cancelled to replace this connection.
    Reconnect(CancellationToken),
    /// This connection belongs to another domain, so the responses do not pass through it. A second
    /// instance therefore needs [`Announcements::take_request`].
    Request,
}

#[derive(Default)]
struct State {
    /// Senders closest to the component's domain first, then in order of arrival.
    entries: Vec<Entry>,
    /// The last available presence, by full JID.
    presence: HashMap<Box<[u8]>, Bytes>,
    presence_bytes: usize,
    /// The stanzas that each known instance has yet to receive.
    unsent: HashMap<StreamKey, VecDeque<Bytes>>,
    /// The instances that have been given the stored presence.
    primed: HashSet<StreamKey>,
    needs_queries: bool,
    is_closed: bool,
}

struct Entry {
    announcement: Announcement,
    stanza: Bytes,
    received_at: Instant,
    /// The instance that the query was sent to, and when.
    sent_to: Option<(StreamKey, Instant)>,
    /// Some instance has got the query.
    was_sent: bool,
    /// A hash of the first response to the query.
    response: Option<u64>,
}

impl Entry {
    fn is_query(&self) -> bool {
        self.announcement.is_query()
    }

    fn awaits_instance(&self) -> bool {
        self.is_query() && self.sent_to.is_none()
    }

    fn has_expired(&self) -> bool {
        self.received_at.elapsed() > QUERY_TIMEOUT
    }
}

impl Announcements {
    pub(crate) fn new(domain: Domain, repetition: Repetition) -> Self {
        Self {
            domain,
            changed: Notify::new(),
            repetition,
            state: Mutex::default(),
        }
    }

    /// Stores a grant or a query. False if there is no room.
    ///
    /// Any remote domain can send such stanzas through the server, so the senders closest to the
    /// component's domain win.
    pub(crate) fn store(&self, announcement: Announcement, stanza: &[u8]) -> bool {
        let State {
            entries, unsent, ..
        } = &mut *self.state.lock();
        let rank = |it: &Announcement| closeness(&it.from, self.domain.as_str());
        let same = entries.iter().position(|it| {
            (&it.announcement.from, &it.announcement.subject)
                == (&announcement.from, &announcement.subject)
        });
        let mut removed: Vec<_> = same
            .map(|index| entries.remove(index))
            .into_iter()
            .collect();
        let index = same.unwrap_or_else(|| {
            entries.partition_point(|it| rank(&it.announcement) >= rank(&announcement))
        });
        let stanza = Bytes::copy_from_slice(stanza);
        entries.insert(
            index,
            Entry {
                announcement,
                stanza,
                received_at: Instant::now(),
                sent_to: None,
                was_sent: false,
                response: None,
            },
        );
        while entries.len() > MAX_ENTRIES
            || entries.iter().map(|it| it.stanza.len()).sum::<usize>() > MAX_ENTRY_BYTES
        {
            removed.extend(entries.pop());
        }
        for stanzas in unsent.values_mut() {
            stanzas.retain(|it| removed.iter().all(|removed| removed.stanza != *it));
            stanzas.extend(
                entries
                    .get(index)
                    .filter(|it| !it.is_query())
                    .map(|it| it.stanza.clone()),
            );
        }
        self.changed.notify_one();
        index < entries.len()
    }

    /// Whether the server sends the presence of online users to a component that connects.
    pub(crate) fn tracks_presence(&self) -> bool {
        let granted = AnnouncementKind::Grant {
            includes_presence: true,
        };
        matches!(self.repetition, Repetition::Never)
            && self
                .state
                .lock()
                .entries
                .iter()
                .any(|it| it.announcement.kind == granted)
    }

    /// Stores an available presence, or forgets its sender for an unavailable one. False if there
    /// is no room.
    pub(crate) fn store_presence(&self, buffer: &[u8], stanza: &Stanza) -> bool {
        let (from, xml) = (stanza.sender_in(buffer), stanza.span.of(buffer));
        let mut state = self.state.lock();
        if let Some(former) = state.presence.remove(from) {
            state.presence_bytes -= former.len() + PRESENCE_OVERHEAD;
        }
        if stanza.kind_attribute.is_some() {
            return true;
        }
        let bytes = state.presence_bytes + xml.len() + PRESENCE_OVERHEAD;
        if bytes <= MAX_PRESENCE_BYTES {
            state.presence_bytes = bytes;
            state
                .presence
                .insert(from.into(), Bytes::copy_from_slice(xml));
        }
        bytes <= MAX_PRESENCE_BYTES
    }

    /// Passes to `send` each stanza that `instance` has not received, until `send` fails. `serves`
    /// selects the users whose presence it gets. A standby has no such filter, and gets the
    /// presence when it is promoted.
    pub(crate) fn replay<E>(
        &self,
        instance: StreamKey,
        serves: Option<impl Fn(&[u8]) -> bool>,
        mut send: impl FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let State {
            entries,
            unsent,
            presence,
            primed,
            needs_queries,
            ..
        } = &mut *self.state.lock();
        let stanzas = unsent.entry(instance).or_insert_with(|| {
            let grants = entries
                .iter()
                .filter(|it| !it.is_query())
                .map(|it| &it.stanza);
            grants.cloned().collect()
        });
        if let Some(serves) = serves
            && primed.insert(instance)
        {
            stanzas.extend(
                presence
                    .iter()
                    .filter(|(from, _)| serves(from))
                    .map(|(_, it)| it.clone()),
            );
        }
        while let Some(stanza) = stanzas.front() {
            send(stanza.clone())?;
            stanzas.pop_front();
        }
        stanzas.shrink_to_fit();
        let is_outdated = |it: &Entry| it.awaits_instance() && (it.was_sent || it.has_expired());
        if matches!(self.repetition, Repetition::Request) && entries.iter().any(is_outdated) {
            // The server may still wait for a response. If it has asked for a connection that is not
            // listed yet, there is none to replace, and it will not ask again.
            for query in entries.iter().filter(|it| it.awaits_instance()) {
                if !query.has_expired() {
                    send(query.stanza.clone())?;
                }
            }
            entries.retain(|it| !it.is_query());
            *needs_queries = true;
            self.changed.notify_one();
        }
        for query in entries.iter_mut().filter(|it| it.awaits_instance()) {
            match (&self.repetition, query.response) {
                (Repetition::Never, Some(_)) => {}
                (Repetition::Reconnect(reconnect), None) if query.has_expired() => {
                    reconnect.cancel()
                }
                _ => {
                    send(query.stanza.clone())?;
                    query.sent_to = Some((instance, Instant::now()));
                    query.was_sent = true;
                }
            }
        }
        Ok(())
    }

    /// True once each time that the domain's own connection must be replaced.
    pub(super) fn take_request(&self) -> bool {
        std::mem::take(&mut self.state.lock().needs_queries)
    }

    /// Forgets the instances that `is_known` rejects. Their queries go to another instance.
    pub(crate) fn retain(&self, is_known: impl Fn(StreamKey) -> bool) {
        let State {
            entries,
            unsent,
            primed,
            ..
        } = &mut *self.state.lock();
        unsent.retain(|instance, _| is_known(*instance));
        primed.retain(|it| unsent.contains_key(it));
        for entry in entries {
            entry
                .sent_to
                .take_if(|(instance, _)| !unsent.contains_key(instance));
        }
    }

    /// Records the responses in `stanzas`. The server ignores a second response, so a changed one
    /// needs a new connection.
    pub(super) fn record_responses(&self, stanzas: &[u8]) {
        let mut state = self.state.lock();
        let is_recent = |it: &Entry| {
            it.sent_to
                .is_some_and(|(_, at)| at.elapsed() < QUERY_TIMEOUT)
        };
        if !state.entries.iter().any(is_recent) {
            return;
        }
        for stanza in stanzas_in(stanzas)
            .iter()
            .filter(|it| it.kind == StanzaKind::Iq)
        {
            let id = stanza.id.map(|id| id.of(stanzas));
            let is_its_query = |it: &&mut Entry| matches!(&it.announcement.kind, AnnouncementKind::Query { id: query_id } if Some(query_id.as_bytes()) == id);
            if let Some(query) = state.entries.iter_mut().find(is_its_query) {
                let response = hash_features(stanza.span.of(stanzas));
                if *query.response.get_or_insert(response) != response
                    && let Repetition::Reconnect(reconnect) = &self.repetition
                {
                    reconnect.cancel();
                }
                self.changed.notify_one();
            }
        }
    }

    /// The connection has ended. Only queries that the server will not repeat are kept.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        let mut entries = std::mem::take(&mut state.entries);
        entries.retain(|it| {
            matches!(self.repetition, Repetition::Never)
                && it.awaits_instance()
                && it.response.is_none()
        });
        *state = State {
            entries,
            is_closed: true,
            ..State::default()
        };
        self.changed.notify_one();
    }

    /// Whether the connection has ended and nothing is left to send.
    pub(crate) fn is_finished(&self) -> bool {
        let state = self.state.lock();
        state.is_closed && state.entries.iter().all(|it| it.sent_to.is_some())
    }

    /// Drops the queries left from an ended connection, because the server has restarted and asks
    /// again.
    pub(crate) fn supersede(&self, newer: &Announcement) {
        let mut state = self.state.lock();
        if state.is_closed && newer.is_query() {
            let rank = |it: &Announcement| closeness(&it.from, self.domain.as_str());
            state
                .entries
                .retain(|it| rank(&it.announcement) > rank(newer));
            self.changed.notify_one();
        }
    }
}

/// The number of trailing labels that two domains share below the top level.
fn closeness(a: &str, b: &str) -> usize {
    let pairs = a.rsplit('.').zip(b.rsplit('.'));
    pairs
        .take_while(|(a, b)| a.eq_ignore_ascii_case(b))
        .count()
        .saturating_sub(1)
}

/// Hashes the items of a disco response, in any order.
fn hash_features(response: &[u8]) -> u64 {
    let response = Tree::read(response).unwrap_or_default();
    let items = response.children.iter().flat_map(|query| &query.children);
    let mut items: Vec<_> = items
        .map(|it| {
            (
                it.name(),
                ["var", "category", "type"].map(|key| it.attribute(key)),
            )
        })
        .collect();
    items.sort_unstable();
    let mut hasher = DefaultHasher::new();
    items.hash(&mut hasher);
    hasher.finish()
}

/// A grant or a query. A later one with the same sender and subject replaces it.
#[derive(Debug)]
pub(crate) struct Announcement {
    from: String,
    subject: String,
    kind: AnnouncementKind,
}

#[derive(Debug, PartialEq, Eq)]
enum AnnouncementKind {
    /// XEP-0356 §4 or XEP-0355 §4.
    Grant { includes_presence: bool },
    /// A disco query for a delegated namespace (XEP-0355 §7.2).
    Query { id: String },
}

impl Announcement {
    pub(crate) fn is_query(&self) -> bool {
        matches!(self.kind, AnnouncementKind::Query { .. })
    }

    pub(crate) fn is_privilege(&self) -> bool {
        !self.is_query() && self.subject.contains(PRIVILEGE)
    }

    pub(crate) fn parse(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        let (from, xml) = (stanza.sender_in(buffer), stanza.span.of(buffer));
        let mentions = |namespace: &str| memmem::find(xml, namespace.as_bytes()).is_some();
        if from.contains(&b'@')
            || xml.len() > MAX_SIZE
            || !jid::is_domain(from)
            || !(mentions(PRIVILEGE) || mentions(DELEGATION))
        {
            return None;
        }
        let (subject, kind) = match (stanza.kind, &*stanza.type_in(buffer)) {
            (StanzaKind::Message, "" | "normal" | "headline") => grant(&Tree::read(xml)?)?,
            (StanzaKind::Iq, "get") => query(&Tree::read(xml)?)?,
            _ => return None,
        };
        Some(Self {
            from: String::from_utf8_lossy(from).into_owned(),
            subject,
            kind,
        })
    }
}

fn grant(message: &Tree) -> Option<(String, AnnouncementKind)> {
    let is_grant = |child: &&Tree| {
        let (namespace, item) = match child.name() {
            "privilege" => (PRIVILEGE, "perm"),
            "delegation" => (DELEGATION, "delegated"),
            _ => return false,
        };
        child.namespace().starts_with(namespace)
            && child.children.iter().any(|it| it.name() == item)
    };
    let grant = message.children.iter().find(is_grant)?;
    // ejabberd sends one message per delegated namespace.
    let mut subject: Vec<_> = grant
        .children
        .iter()
        .filter_map(|it| it.attribute("namespace"))
        .collect();
    subject.sort_unstable();
    subject.push(grant.namespace());
    let includes_presence = grant.children.iter().any(|it| {
        it.attribute("access") == Some("presence") && it.attribute("type") != Some("none")
    });
    Some((
        subject.join(" "),
        AnnouncementKind::Grant { includes_presence },
    ))
}

fn query(iq: &Tree) -> Option<(String, AnnouncementKind)> {
    let node = iq
        .child("query", DISCO_INFO)?
        .attribute("node")
        .filter(|node| node.starts_with(DELEGATION))?;
    Some((
        node.to_owned(),
        AnnouncementKind::Query {
            id: iq.attribute("id")?.to_owned(),
        },
    ))
}

#[cfg(test)]
mod tests {
    use switchyard_registry::{Incarnation, RegistrationId};

    use super::*;

    const QUERY: &str = "<iq type='get' id='q' from='host.test'>\
        <query xmlns='http://jabber.org/protocol/disco#info' node='urn:xmpp:delegation:1::a'/></iq>";

    fn new(reconnect: Option<&CancellationToken>) -> Announcements {
        Announcements::new(
            Domain::prepare("gateway.host.test").unwrap(),
            reconnect
                .cloned()
                .map_or(Repetition::Never, Repetition::Reconnect),
        )
    }

    fn store(announcements: &Announcements, xml: &str) -> bool {
        let xml = xml.as_bytes();
        announcements.store(Announcement::parse(xml, &stanzas_in(xml)[0]).unwrap(), xml)
    }

    /// What instance `id` receives when it replaces all others.
    fn restart(announcements: &Announcements, id: u64) -> Vec<Bytes> {
        let mut received = Vec::new();
        announcements.retain(|_| false);
        let send = |stanza| {
            received.push(stanza);
            Ok::<_, ()>(())
        };
        announcements
            .replay(
                StreamKey::Plain((Incarnation(1), RegistrationId(id))),
                Some(|_: &[u8]| true),
                send,
            )
            .unwrap();
        received
    }

    fn respond(announcements: &Announcements, features: [&str; 2]) {
        let features = features
            .map(|var| format!("<feature var='{var}'/>"))
            .concat();
        announcements.record_responses(
            format!("<iq type='result' id='q'><query>{features}</query></iq>").as_bytes(),
        );
    }

    #[test]
    fn contract_u5_remote_domains_cannot_evict_the_servers_grants() {
        let announcements = new(None);
        let grant = |from: &str| {
            format!(
                "<message from='{from}'><privilege xmlns='urn:xmpp:privilege:2'><perm/></privilege></message>"
            )
        };
        let kept = (0..2000).filter(|n| store(&announcements, &grant(&format!("{n}.evil.test"))));
        assert_eq!(kept.count(), MAX_ENTRIES);
        assert!(store(&announcements, &grant("host.test")));
        let received = restart(&announcements, 1);
        assert_eq!(received.len(), MAX_ENTRIES);
        assert_eq!(received[0], grant("host.test"));
    }

    #[tokio::test(start_paused = true)]
    async fn contract_u5_ejabberd_is_reconnected_only_for_expired_queries_or_changed_features() {
        let (expired, changed) = (CancellationToken::new(), CancellationToken::new());
        let (late, restarted) = (new(Some(&expired)), new(Some(&changed)));
        assert!(store(&late, QUERY) && store(&restarted, QUERY));
        for (id, features) in [(1, ["a", "b"]), (2, ["b", "a"]), (3, ["a", "c"])] {
            assert_eq!(restart(&restarted, id), [QUERY]);
            respond(&restarted, features);
            assert_eq!(changed.is_cancelled(), id == 3);
            tokio::time::advance(2 * QUERY_TIMEOUT).await;
        }
        assert!(restart(&late, 1).is_empty() && expired.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn contract_u5_prosodys_queries_outlive_the_connection() {
        let announcements = new(None);
        store(&announcements, QUERY);
        announcements.close();
        tokio::time::advance(10 * QUERY_TIMEOUT).await;
        assert!(!announcements.is_finished());
        assert_eq!(restart(&announcements, 1), [QUERY]);
        assert!(announcements.is_finished());
    }
}
