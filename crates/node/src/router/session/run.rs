//! Finds the adjacent stanzas of a read that can travel together.

use switchyard_listener::{Stanza, filter};

use switchyard_listener::jid::domain_of;

use super::cache::RouteCache;
use crate::router::route::Route;

/// Adjacent stanzas for one target.
pub(super) struct Run {
    pub(super) len: usize,
    /// `None` for responses to an unknown instance, which the queue worker handles.
    pub(super) target: Option<usize>,
    /// The target of the next stanza, if only that ended the run.
    pub(super) next: Option<usize>,
    pub(super) needs_inspection: bool,
}

impl Run {
    /// The longest run at the start of `stanzas`. The first stanza is for `to`, which has the cache entry `slot`.
    /// `known` is its target, if the previous run found that.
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
