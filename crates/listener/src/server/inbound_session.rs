//! The authentication state of an incoming connection, which the node can inspect.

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

/// The most claims that one connection may have under verification.
const MAX_PENDING: usize = 16;
/// The same limit before any domain is authenticated.
const MAX_PENDING_UNAUTHENTICATED: usize = 4;
/// The most domains that one connection may authenticate.
const MAX_DOMAINS: usize = 256;

/// An incoming connection from a remote server, and the domains that it has authenticated.
#[derive(Debug)]
pub struct InboundSession {
    peer: SocketAddr,
    outbox: Arc<Outbox>,
    since: Instant,
    proven: Mutex<Vec<(Domain, Proof)>>,
    pub(super) local: OnceLock<Domain>,
    first: Notify,
    revocation: CancellationToken,
    pending: AtomicUsize,
    /// The peer has recently had a valid key verified, which shows that it is a server.
    was_active: AtomicBool,
}

/// Counts one claim as under verification until it is dropped.
pub(super) struct PendingClaim(Arc<InboundSession>);

impl InboundSession {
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

    /// The remote server's address.
    pub const fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// The connection's outbox, which holds its meter. It carries no stanzas.
    pub const fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }

    /// The first domain of this cluster that the server asked for.
    pub fn local_domain(&self) -> Option<&Domain> {
        self.local.get()
    }

    /// When the stream began.
    pub const fn since(&self) -> Instant {
        self.since
    }

    /// The authenticated domains in order, each with its proof.
    pub fn proven(&self) -> Vec<(Domain, Proof)> {
        self.proven.lock().clone()
    }

    /// Starts the verification of a claim. `None` if a limit is reached.
    pub(super) fn begin_claim(self: &Arc<Self>) -> Option<PendingClaim> {
        let pending = PendingClaim(Arc::clone(self));
        let before = self.pending.fetch_add(1, Ordering::Relaxed);
        let has_room = match self.proven.lock().len() {
            0 => before < MAX_PENDING_UNAUTHENTICATED,
            proven => before < MAX_PENDING && proven < MAX_DOMAINS,
        };
        has_room.then_some(pending)
    }

    /// Ends the stream if `admits` rejects one of its authenticated domains.
    pub fn check(&self, admits: impl Fn(&Domain) -> bool) {
        if !self.proven.lock().iter().all(|(domain, _)| admits(domain)) {
            self.revocation.cancel();
        }
    }

    /// Waits until [`Self::check`] has rejected a domain.
    pub(super) async fn revoked(&self) {
        self.revocation.cancelled().await;
    }

    /// Marks `domain` as authenticated. True if it is the only one.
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

    /// The first authenticated domain, which identifies the connection.
    pub fn name(&self) -> Option<Domain> {
        self.proven.lock().first().map(|(domain, _)| domain.clone())
    }

    /// Waits until a domain is authenticated.
    pub(super) async fn authenticated(&self) {
        while self.is_empty() {
            self.first.notified().await;
        }
    }

    /// Records a successful `db:verify`, which only a real server can send.
    pub(super) fn note_activity(&self) {
        self.was_active.store(true, Ordering::Relaxed);
    }

    /// Whether a claim is pending, or there was activity since the last call.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.load(Ordering::Relaxed) > 0 || self.was_active.swap(false, Ordering::Relaxed)
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        self.0.pending.fetch_sub(1, Ordering::Relaxed);
    }
}
