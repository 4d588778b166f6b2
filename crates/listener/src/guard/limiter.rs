//! A connection limit that evicts instead of refusing (contract G4).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::log_limit::LogLimit;
use super::source_network::SourceNetwork;

/// `1 / CLOSING_DIVISOR` of the limit is reserved for evicted connections that have not closed yet.
/// Each still holds a file descriptor, so admission waits while the reserve is full.
const CLOSING_DIVISOR: usize = 8;
/// Prefix length of the IPv6 network that one customer usually gets.
const SITE_PREFIX_LEN: u32 = 48;

/// Limits connections that may be evicted, such as unauthenticated ones (contract G4).
///
/// Every new connection is admitted. Over the limit, the source with the most connections loses its
/// oldest. A client that authenticates promptly therefore gets through however many others are
/// idle, even from the same address. A source is an IPv4 address or an IPv6 /64; sources are first
/// grouped by /48.
///
/// Any other [`LimiterKey`] can be the key: outgoing server connections are keyed by domain.
#[derive(Debug)]
pub struct ConnectionLimiter<S: LimiterKey = SourceNetwork> {
    /// Names the limiter in log lines.
    purpose: &'static str,
    max: usize,
    max_closing: usize,
    /// A semaphore whose unused permits raise `max`, and the cap on the raised limit.
    spare: Option<(Arc<Semaphore>, usize)>,
    permits: Mutex<PermitTable<S>>,
    closed: Notify,
    log: LogLimit,
}

/// A connection's permit from a [`ConnectionLimiter`], released on drop.
#[derive(Debug)]
pub struct ConnectionPermit<S: LimiterKey = SourceNetwork> {
    entry: Mutex<PermitEntry<S>>,
    evicted: CancellationToken,
}

#[derive(Debug)]
struct PermitEntry<S: LimiterKey> {
    limiter: Arc<ConnectionLimiter<S>>,
    source: S,
    sequence: u64,
}

/// The key by which a [`ConnectionLimiter`] groups connections. The largest group loses one first.
pub trait LimiterKey: Ord + Clone + fmt::Display + Send + Sync + 'static {
    /// The coarser group that this key belongs to. Sites are compared before their sources.
    #[must_use]
    fn site(&self) -> Self {
        self.clone()
    }
}

impl LimiterKey for SourceNetwork {
    fn site(&self) -> Self {
        self.within(SITE_PREFIX_LEN)
    }
}

/// The active permits. Chooses which one to evict.
#[derive(Debug)]
struct PermitTable<S> {
    /// Eviction tokens by source and sequence number.
    sources: BTreeMap<S, BTreeMap<u64, CancellationToken>>,
    count: usize,
    last_sequence: u64,
    closing: usize,
}

// === impl ConnectionLimiter ===

impl ConnectionLimiter {
    /// Creates a limiter for at most `max` connections. Values below two count as two.
    #[must_use]
    pub fn new(purpose: &'static str, max: usize) -> Arc<Self> {
        Self::keyed(purpose, max)
    }

    /// Like [`Self::new`], but each available permit of `spare` raises the limit by one, up to
    /// `bound` in total.
    #[must_use]
    pub fn with_spare(
        purpose: &'static str,
        max: usize,
        spare: &Arc<Semaphore>,
        bound: usize,
    ) -> Arc<Self> {
        Self::build(purpose, max, Some((Arc::clone(spare), bound)))
    }
}

impl<S: LimiterKey> ConnectionLimiter<S> {
    /// Like [`Self::new`], for any key type.
    #[must_use]
    pub fn keyed(purpose: &'static str, max: usize) -> Arc<Self> {
        Self::build(purpose, max, None)
    }

    fn build(
        purpose: &'static str,
        max: usize,
        spare: Option<(Arc<Semaphore>, usize)>,
    ) -> Arc<Self> {
        let max_closing = (max / CLOSING_DIVISOR).max(1);
        Arc::new(Self {
            purpose,
            max: max.saturating_sub(max_closing).max(1),
            max_closing,
            spare,
            permits: Mutex::new(PermitTable::new()),
            closed: Notify::new(),
            log: LogLimit::default(),
        })
    }

    /// Admits a connection from `source`, and evicts another if the limit is exceeded.
    pub async fn admit(self: &Arc<Self>, source: impl Into<S>) -> ConnectionPermit<S> {
        while self.permits.lock().closing >= self.max_closing {
            // Each closed connection wakes one waiter. `Notify` stores a wake-up that comes between
            // the check and this wait.
            self.closed.notified().await;
        }
        // There may be room for further waiters.
        self.closed.notify_one();
        let evicted = CancellationToken::new();
        ConnectionPermit {
            entry: Mutex::new(self.register(source.into(), evicted.clone())),
            evicted,
        }
    }

    fn register(self: &Arc<Self>, source: S, evicted: CancellationToken) -> PermitEntry<S> {
        let max = self.current_max();
        let mut permits = self.permits.lock();
        let sequence = permits.insert(source.clone(), evicted);
        let evicted_source = permits.evict_excess(max);
        drop(permits);
        if let Some(evicted_source) = evicted_source {
            self.log_eviction(evicted_source, max);
        }
        PermitEntry {
            limiter: Arc::clone(self),
            source,
            sequence,
        }
    }

    /// The most connections that it now allows, including those that are closing.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.current_max().saturating_add(self.max_closing)
    }

    fn current_max(&self) -> usize {
        let spare = self.spare.as_ref().map_or(0, |(spare, bound)| {
            spare
                .available_permits()
                .min(bound.saturating_sub(self.max))
        });
        self.max.saturating_add(spare)
    }

    fn log_eviction(&self, source: S, connections: usize) {
        if let Some(suppressed) = self.log.admit() {
            let purpose = self.purpose;
            tracing::warn!(
                event = "connection_evicted",
                purpose,
                %source,
                connections,
                suppressed,
                "Too many connections: the oldest of the source with the most is closed"
            );
        }
    }
}

// === impl ConnectionPermit ===

impl<S: LimiterKey> ConnectionPermit<S> {
    /// Completes when the connection is evicted and must close.
    pub fn evicted(&self) -> WaitForCancellationFuture<'_> {
        self.evicted.cancelled()
    }

    /// An owned token that is cancelled on eviction.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.evicted.clone()
    }

    /// Sets the connection's source, as reported by a proxy.
    pub fn set_source(&self, source: impl Into<S>) {
        let mut entry = self.entry.lock();
        let source = source.into();
        if entry.source != source {
            let limiter = Arc::clone(&entry.limiter);
            self.move_to(&mut entry, &limiter, source);
        }
    }

    /// Moves the permit to `limiter`. Does nothing after an eviction.
    pub fn transfer_to(&self, limiter: &Arc<ConnectionLimiter<S>>) {
        let mut entry = self.entry.lock();
        if !Arc::ptr_eq(&entry.limiter, limiter) {
            let source = entry.source.clone();
            self.move_to(&mut entry, limiter, source);
        }
    }

    /// Whether the permit belongs to `limiter`, or did when it was evicted.
    pub(crate) fn is_in(&self, limiter: &Arc<ConnectionLimiter<S>>) -> bool {
        Arc::ptr_eq(&self.entry.lock().limiter, limiter)
    }

    fn move_to(&self, entry: &mut PermitEntry<S>, limiter: &Arc<ConnectionLimiter<S>>, source: S) {
        let was_active = entry
            .limiter
            .permits
            .lock()
            .remove(&entry.source, entry.sequence);
        if was_active {
            *entry = limiter.register(source, self.evicted.clone());
        }
    }
}

impl<S: LimiterKey> Drop for ConnectionPermit<S> {
    fn drop(&mut self) {
        let PermitEntry {
            limiter,
            source,
            sequence,
        } = self.entry.get_mut();
        let mut permits = limiter.permits.lock();
        if !permits.remove(source, *sequence) {
            permits.closing -= 1;
            limiter.closed.notify_one();
        }
    }
}

// === impl PermitTable ===

impl<S: LimiterKey> PermitTable<S> {
    const fn new() -> Self {
        Self {
            sources: BTreeMap::new(),
            count: 0,
            last_sequence: 0,
            closing: 0,
        }
    }

    fn insert(&mut self, source: S, evicted: CancellationToken) -> u64 {
        self.last_sequence += 1;
        self.count += 1;
        let permits = self.sources.entry(source).or_default();
        permits.insert(self.last_sequence, evicted);
        self.last_sequence
    }

    /// Returns false if the permit was already evicted.
    fn remove(&mut self, source: &S, sequence: u64) -> bool {
        self.take(source, sequence).is_some()
    }

    fn take(&mut self, source: &S, sequence: u64) -> Option<CancellationToken> {
        let permits = self.sources.get_mut(source)?;
        let taken = permits.remove(&sequence)?;
        if permits.is_empty() {
            self.sources.remove(source);
        }
        self.count -= 1;
        Some(taken)
    }

    /// Evicts until at most `max` permits remain. Returns the source of the last one evicted.
    fn evict_excess(&mut self, max: usize) -> Option<S> {
        let mut evicted_source = None;
        while self.count > max {
            let (source, sequence) = self.next_to_evict()?;
            self.take(&source, sequence)?.cancel();
            self.closing += 1;
            evicted_source = Some(source);
        }
        evicted_source
    }

    /// The oldest permit of the largest source in the largest site. Ties go to the oldest permit.
    fn next_to_evict(&self) -> Option<(S, u64)> {
        let sources = self.sources.iter().filter_map(|(source, permits)| {
            let (oldest, _) = permits.first_key_value()?;
            Some((source, permits.len(), Reverse(*oldest)))
        });
        // The map is sorted, so the sources of one site are adjacent.
        let sources: Vec<_> = sources.collect();
        let sites = sources.chunk_by(|(a, ..), (b, ..)| a.site() == b.site());
        let ranked = sites.flat_map(|site| {
            let site_total: usize = site.iter().map(|(_, permits, _)| permits).sum();
            let rank = move |&(source, permits, oldest)| (site_total, permits, oldest, source);
            site.iter().map(rank)
        });
        let (_, _, Reverse(oldest), source) = ranked.max()?;
        Some((source.clone(), oldest))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures::FutureExt;

    use super::*;

    fn ip(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    async fn admit(limiter: &Arc<ConnectionLimiter>, from: u8) -> ConnectionPermit {
        limiter.admit(ip(from)).await
    }

    fn is_evicted(permit: &ConnectionPermit) -> bool {
        permit.evicted().now_or_never().is_some()
    }

    #[test]
    fn contract_g4_the_source_with_the_most_connections_loses_its_oldest() {
        let mut permits = PermitTable::<SourceNetwork>::new();
        let mut insert = |from: u8| {
            let evicted = CancellationToken::new();
            permits.insert(ip(from).into(), evicted.clone());
            permits.evict_excess(4);
            assert!(permits.count <= 4);
            evicted
        };
        let honest = insert(1);
        let flood: Vec<_> = (0..100).map(|_| insert(2)).collect();
        assert!(!honest.is_cancelled());
        let (gone, left) = flood.split_at(97);
        assert!(gone.iter().all(CancellationToken::is_cancelled));
        assert!(!left.iter().any(CancellationToken::is_cancelled));
        // When all sources are equally large, the oldest connection is evicted.
        let others: Vec<_> = (3..7).map(insert).collect();
        assert!(honest.is_cancelled());
        assert!(!others.iter().any(CancellationToken::is_cancelled));
    }

    #[test]
    fn contract_g4_many_networks_of_one_site_are_one_source() {
        let mut permits = PermitTable::<SourceNetwork>::new();
        let mut insert = |address: [u16; 8]| {
            let evicted = CancellationToken::new();
            permits.insert(IpAddr::from(address).into(), evicted.clone());
            permits.evict_excess(4);
            evicted
        };
        let honest = insert([0x2001, 0xdb8, 1, 0, 0, 0, 0, 1]);
        for network in 0..100 {
            insert([0x2001, 0xdb8, 2, network, 0, 0, 0, 1]);
        }
        assert!(!honest.is_cancelled());
    }

    #[tokio::test]
    async fn contract_g4_unauthenticated_clients_cannot_evict_authenticated_ones() {
        let unauthenticated = ConnectionLimiter::new("strangers", 2);
        let authenticated = ConnectionLimiter::new("known", 2);
        let permit = admit(&unauthenticated, 1).await;
        permit.transfer_to(&authenticated);
        permit.transfer_to(&authenticated);
        let late = admit(&unauthenticated, 1).await;
        let newcomer = admit(&unauthenticated, 1).await;
        assert!(!is_evicted(&permit) && is_evicted(&late) && !is_evicted(&newcomer));
        // An evicted permit cannot move to another limiter.
        late.transfer_to(&authenticated);
        assert_eq!(authenticated.permits.lock().count, 1);
        drop((permit, late));
        assert_eq!(authenticated.permits.lock().count, 0);
        assert_eq!(unauthenticated.permits.lock().closing, 0);
    }

    #[tokio::test]
    async fn contract_g4_a_proxied_connection_counts_against_its_real_source() {
        let limiter = ConnectionLimiter::new("test", 4);
        let honest = admit(&limiter, 1).await;
        honest.set_source(ip(2));
        let flood = [
            admit(&limiter, 1).await,
            admit(&limiter, 1).await,
            admit(&limiter, 1).await,
        ];
        assert!(!is_evicted(&honest) && is_evicted(&flood[0]));
    }

    #[tokio::test]
    async fn evicted_connections_that_stay_open_block_admission() {
        let limiter = ConnectionLimiter::new("test", 16);
        let mut permits = Vec::new();
        for _ in 0..16 {
            permits.push(admit(&limiter, 1).await);
        }
        assert!(limiter.admit(ip(2)).now_or_never().is_none());
        drop(permits.remove(0));
        assert!(limiter.admit(ip(2)).now_or_never().is_some());
    }

    #[tokio::test]
    async fn spare_permits_raise_the_limit() {
        let spare = Arc::new(Semaphore::new(3));
        let limiter = ConnectionLimiter::with_spare("test", 2, &spare, 3);
        assert_eq!(limiter.current_max(), 3);
        let _taken = spare.try_acquire_many(2).unwrap();
        assert_eq!(limiter.current_max(), 2);
    }
}
