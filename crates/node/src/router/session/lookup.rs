//! Finds the route of a stanza, in the session's cache or from the resolver.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Stanza;
use switchyard_listener::jid::{self, domain_of};
use tokio::time::timeout;

use super::RouterSession;
use super::cache::RouteCache;
use super::read::ReadCursor;
use crate::router::route::{Route, Wait};
use crate::undeliverable::Undeliverable;

/// How long a sender waits for a quorum read. After that its stanzas queue, and it goes on with
/// other domains.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);

impl RouterSession {
    /// The cache entry with a valid route for `stanza`.
    pub(super) fn cached_route(&self, to: &[u8], bytes: &[u8], stanza: &Stanza) -> Option<usize> {
        let (slot, generation) = (self.cache.find(to)?, self.context.dispatcher.generation());
        self.cache.entries[slot]
            .is_valid(generation, || domain_of(stanza.sender_in(bytes)))
            .then_some(slot)
    }

    /// Resolves the route of `stanza`, and returns its cache entry. There is none if `to` is not a
    /// domain.
    pub(super) async fn resolve_route(
        &mut self,
        to: &[u8],
        read: &mut ReadCursor<'_>,
        stanza: &Stanza,
    ) -> Option<usize> {
        // The new route may have other targets.
        read.next_target = None;
        let from = domain_of(stanza.sender_in(read.bytes));
        if self.cache.is_full() {
            self.flush_all().await;
            self.cache = RouteCache::new(Arc::clone(&self.context.cached));
        }
        let slot = self
            .cache
            .find(to)
            .or_else(|| self.cache.insert(to, self.context.dispatcher.generation()))?;
        self.flush_entry(slot).await;
        let (dispatcher, entry) = (&self.context.dispatcher, &mut self.cache.entries[slot]);
        entry.envelope.ticket = self.ticket;
        loop {
            entry.generation = dispatcher.generation();
            let is_ours = dispatcher.resolver.domains.contains(&entry.envelope.to);
            // An s2s stream for one local domain can carry stanzas for another, whose policy may
            // differ.
            let policy = dispatcher
                .cluster
                .topology
                .federation()
                .filter(|policy| self.sender.is_outside && policy.has_policy_per_host());
            entry.source = (!is_ours || policy.is_some()).then(|| from.into());
            let source = entry
                .source
                .as_ref()
                .and_then(|source| jid::prepared_domain(source).ok());
            let is_denied = policy
                .zip(source.as_ref())
                .is_some_and(|(policy, remote)| !policy.admits_pair(&entry.envelope.to, remote));
            entry.envelope.from = source.filter(|_| !is_ours);
            entry.route = if is_denied {
                Route::Bounce(Undeliverable::RemoteDenied)
            } else {
                dispatcher.route(&entry.envelope, Some(&self.sender))
            };
            entry.keeps_spans = entry.route.reads_each_stanza();
            if !matches!(entry.route, Route::Queue(Wait::Confirmation))
                || std::mem::replace(&mut self.has_confirmed, true)
            {
                return Some(slot);
            }
            // The next round finds the outcome, if there is one.
            let _outcome = timeout(CONFIRM_TIMEOUT, dispatcher.confirm()).await;
        }
    }
}
