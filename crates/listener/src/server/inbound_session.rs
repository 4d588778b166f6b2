use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::dialback::Proof;
use crate::outbox::Outbox;
use crate::xmpp::Domain;

/// Claims that are looked into at the same time, for one connection...
const MAX_PENDING: usize = 16;
/// ...that has proven none yet.
const MAX_PENDING_UNAUTHENTICATED: usize = 4;
/// Domains that one connection may prove.
const MAX_DOMAINS: usize = 256;

/// A server that has connected, and the domains for which it speaks.
#[derive(Debug)]
pub struct Visit {
    peer: SocketAddr,
    outbox: Arc<Outbox>,
    since: Instant,
    proven: Mutex<Vec<(Domain, Proof)>>,
    pub(super) local: OnceLock<Domain>,
    first: Notify,
    revocation: CancellationToken,
    pending: AtomicUsize,
    /// It has shown lately that it is a server.
    was_active: AtomicBool,
}

/// A claim that is being looked into.
pub(super) struct PendingClaim(Arc<Visit>);

impl Visit {
    /// Of a server at `peer`, which has proven nothing.
    pub(super) fn new(peer: SocketAddr, outbox: Arc<Outbox>) -> Self {
        Self {
            peer,
            outbox,
            since: Instant::now(),
            proven: Mutex::default(),
            local: OnceLock::new(),
            first: Notify::new(),
            revocation: CancellationToken::new(),
            pending: AtomicUsize::new(0),
            was_active: AtomicBool::new(false),
        }
    }

    /// Where it comes from.
    pub const fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// What is written to it, which is no stanzas, and the meter of its connection.
    pub const fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }

    /// The first domain of this cluster that the server asked for.
    pub fn local_domain(&self) -> Option<&Domain> {
        self.local.get()
    }

    /// When its stream began.
    pub const fn since(&self) -> Instant {
        self.since
    }

    /// The domains that it has proven, in this order, and how.
    pub fn proven(&self) -> Vec<(Domain, Proof)> {
        self.proven.lock().clone()
    }

    /// Nothing if too many are pending.
    pub(super) fn begin_claim(self: &Arc<Self>) -> Option<PendingClaim> {
        let pending = PendingClaim(Arc::clone(self));
        let before = self.pending.fetch_add(1, Ordering::Relaxed);
        let has_room = match self.proven.lock().len() {
            0 => before < MAX_PENDING_UNAUTHENTICATED,
            proven => before < MAX_PENDING && proven < MAX_DOMAINS,
        };
        has_room.then_some(pending)
    }

    /// Ends the stream if it speaks for a domain that is not let in any more.
    pub fn check(&self, admits: impl Fn(&Domain) -> bool) {
        if !self.proven.lock().iter().all(|(domain, _)| admits(domain)) {
            self.revocation.cancel();
        }
    }

    /// Ready when it has to end for that.
    pub(super) async fn revoked(&self) {
        self.revocation.cancelled().await;
    }

    /// `domain` is proven from here on. True: it is the first.
    pub(super) fn add(&self, domain: Domain, proof: Proof) -> bool {
        let mut proven = self.proven.lock();
        if !proven.iter().any(|(known, _)| *known == domain) {
            proven.push((domain, proof));
        }
        let is_first = proven.len() == 1;
        drop(proven);
        self.first.notify_one();
        is_first
    }

    pub(super) fn has(&self, domain: &Domain) -> bool {
        self.proven.lock().iter().any(|(known, _)| known == domain)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.proven.lock().is_empty()
    }

    /// The first domain that it has proven, by which the connection is known.
    pub fn name(&self) -> Option<Domain> {
        self.proven.lock().first().map(|(domain, _)| domain.clone())
    }

    /// Waits for the first.
    pub(super) async fn authenticated(&self) {
        while self.is_empty() {
            self.first.notified().await;
        }
    }

    /// It has asked what only a server asks.
    pub(super) fn note_activity(&self) {
        self.was_active.store(true, Ordering::Relaxed);
    }

    /// Whether something is under way, or was since the last call.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.load(Ordering::Relaxed) > 0 || self.was_active.swap(false, Ordering::Relaxed)
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}
