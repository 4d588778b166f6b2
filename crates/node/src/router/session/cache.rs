//! The routes that one connection uses, the stanzas it is coalescing for each, and the runs of
//! adjacent stanzas that share one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use switchyard_listener::jid::domain_of;
use switchyard_listener::system::HashMap;
use switchyard_listener::{Domain, Stanza, filter, jid};

use crate::router::batch::Envelope;
use crate::router::dispatcher::DispatchGeneration;
use crate::router::route::{Route, Wait};
use crate::stanzas::StanzaBuffer;

/// A connection caches up to `MAX_NAMES` spellings, or `MIN_NAMES` when the node has `NODE_NAMES`
/// in all.
const MIN_NAMES: usize = 32;
const MAX_NAMES: usize = 4096;
const NODE_NAMES: usize = 32 * 1024;
/// Longer spellings are prepared on each use.
const MAX_SPELLING: usize = 255;

pub(super) struct RouteCache {
    pub(super) entries: Vec<CacheEntry>,
    /// Indexes into `entries`, by each spelling of the destination domain.
    names: HashMap<Box<[u8]>, usize>,
    on_node: Arc<AtomicUsize>,
}

pub(super) struct CacheEntry {
    pub(super) envelope: Envelope,
    /// The source domain as written, if the route depends on it.
    pub(super) source: Option<Box<[u8]>>,
    pub(super) route: Route,
    /// When the route was resolved.
    pub(super) generation: DispatchGeneration,
    /// Stanzas being coalesced, by target.
    pub(super) buffers: Vec<StanzaBuffer>,
    /// The buffers keep the spans too. A wrong value only costs time.
    pub(super) keeps_spans: bool,
    /// The sender timed out on the full receiver, which has taken nothing from it since.
    pub(super) is_stalled: bool,
}

impl RouteCache {
    pub(super) fn new(on_node: Arc<AtomicUsize>) -> Self {
        Self {
            entries: Vec::new(),
            names: HashMap::default(),
            on_node,
        }
    }

    pub(super) fn find(&self, spelling: &[u8]) -> Option<usize> {
        self.names.get(spelling).copied()
    }

    /// The entry for `spelling`, which a new domain gets without a valid route. `None` if it is not
    /// a domain.
    pub(super) fn insert(
        &mut self,
        spelling: &[u8],
        generation: DispatchGeneration,
    ) -> Option<usize> {
        let domain: Domain = jid::prepared_domain(spelling).ok()?;
        let before = self.names.len();
        let index = *self
            .names
            .entry(domain.as_str().as_bytes().into())
            .or_insert(self.entries.len());
        if index == self.entries.len() {
            let route = Route::Queue(Wait::Confirmation);
            if index == 0 {
                // Many connections have only one destination.
                self.entries.reserve_exact(1);
            }
            self.entries.push(CacheEntry {
                envelope: Envelope::new(domain, 0),
                source: None,
                route,
                generation,
                buffers: Vec::new(),
                keeps_spans: false,
                is_stalled: false,
            });
        }
        if spelling.len() <= MAX_SPELLING {
            self.names.insert(spelling.into(), index);
        }
        self.on_node
            .fetch_add(self.names.len() - before, Ordering::Relaxed);
        Some(index)
    }

    pub(super) fn is_full(&self) -> bool {
        self.names.len() >= MAX_NAMES
            || self.names.len() >= MIN_NAMES && self.on_node.load(Ordering::Relaxed) >= NODE_NAMES
    }
}

impl Drop for RouteCache {
    fn drop(&mut self) {
        self.on_node.fetch_sub(self.names.len(), Ordering::Relaxed);
    }
}

impl CacheEntry {
    /// Whether the route holds at `generation` for a stanza from the domain `source`. A bounce is
    /// never reused, because each stanza needs its own confirmation (contract R7).
    pub(super) fn is_valid<'a>(
        &self,
        generation: DispatchGeneration,
        source: impl FnOnce() -> &'a [u8],
    ) -> bool {
        self.generation == generation
            && matches!(
                self.route,
                Route::Send(_) | Route::Entity | Route::Queue(Wait::Backlog)
            )
            && self.source.as_deref().is_none_or(|it| it == source())
    }
}

/// Adjacent stanzas for one target.
pub(super) struct StanzaRun {
    pub(super) len: usize,
    /// `None` for responses to an unknown instance, which the queue worker handles.
    pub(super) target: Option<usize>,
    /// The target of the next stanza, if only that ended the run.
    pub(super) next: Option<usize>,
    pub(super) needs_inspection: bool,
}

impl StanzaRun {
    /// The longest run at the start of `stanzas`. The first stanza is for `to`, which has the cache
    /// entry `slot`. `known` is its target, if the previous run found that.
    pub(super) fn first(
        cache: &RouteCache,
        slot: usize,
        known: Option<usize>,
        to: &[u8],
        bytes: &[u8],
        stanzas: &[Stanza],
    ) -> Self {
        let entry = &cache.entries[slot];
        let target_of = |stanza| match &entry.route {
            Route::Send(targets) => targets.selector.choose(&entry.envelope.to, bytes, stanza),
            _ => Some(0),
        };
        let (target, uplink) = (
            known.or_else(|| target_of(&stanzas[0])),
            entry.route.uplink(),
        );
        let mut next = None;
        let shares_route = |before: &Stanza, stanza: &Stanza| {
            let is_same_source = || {
                entry
                    .source
                    .as_deref()
                    .is_none_or(|it| it == domain_of(stanza.sender_in(bytes)))
            };
            let recipient = stanza.recipient_in(bytes);
            if recipient == before.recipient_in(bytes) {
                return is_same_source();
            }
            let other = domain_of(recipient);
            if other == to {
                return is_same_source();
            }
            // One uplink carries all remote domains, in the order in which they were sent.
            uplink.is_some()
                && cache
                    .find(other)
                    .map(|it| &cache.entries[it])
                    .is_some_and(|it| {
                        it.generation == entry.generation
                            && it.route.uplink() == uplink
                            && it.source == entry.source
                    })
                && is_same_source()
        };
        let pairs = stanzas.iter().zip(&stanzas[1..]);
        let len = 1 + pairs
            .take_while(|(before, it)| {
                before.span.end == it.span.start && shares_route(before, it) && {
                    let its = target_of(it);
                    next = its.filter(|_| its != target);
                    its == target
                }
            })
            .count();
        let is_respelled = entry.envelope.from.as_ref().is_some_and(|from| {
            entry.source.as_deref() != Some(from.as_str().as_bytes())
                || to != entry.envelope.to.as_str().as_bytes()
        });
        let needs_inspection = is_respelled
            || stanzas[..len]
                .iter()
                .any(|it| filter::breaks_slixmpp(bytes, it));
        Self {
            len,
            target,
            next,
            needs_inspection,
        }
    }
}
