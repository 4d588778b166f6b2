//! Limits concurrent API calls and the response bytes that they buffer (contract G3).

use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, Hash};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use switchyard_listener::SourceNetwork;
use switchyard_listener::system::{HashMap, RandomState};
use switchyard_registry::Caller;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;

/// Concurrent calls per connection.
pub(crate) const MAX_CALLS_PER_CONNECTION: usize = 128;
/// Concurrent calls per caller, across all its connections.
const MAX_CALLS_PER_CALLER: usize = 512;
/// Concurrent calls per node.
const MAX_CALLS: usize = 1024;
/// Approximate limit on unsent response bytes. The closer the total is to it, the less each
/// response may buffer. Every response can always buffer one message.
const MAX_UNSENT_BYTES: usize = 64 * 1024 * 1024;
/// One response may buffer the remaining budget divided by this.
const UNSENT_DIVISOR: usize = 8;
/// Connections with fewer calls than this are exempt from the caller and node limits, up to twice
/// [`MAX_CALLS`]. This keeps a dashboard working next to a runaway client.
const RESERVED_CALLS: usize = 32;
/// Connections with fewer calls than this are always served, so that an operator gets through next
/// to many runaway clients.
const MIN_RESERVED_CALLS: usize = 2;
/// Unsent list pages per caller. Each connection may have one.
const MAX_PAGES: usize = 16;
/// How long a call waits for the caller to read one of its pages.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A response pauses once this many bytes are unsent. Otherwise HTTP/2 would buffer 400 KiB per
/// response, plus whatever the caller's window allows.
const MAX_UNSENT_PER_RESPONSE: usize = 16 * 1024;

/// Counts and limits the API calls in progress.
///
/// A call is in progress until its response has been passed to the kernel. That covers the whole of
/// a `Watch`, and any time in which the caller does not read.
#[derive(Debug, Default)]
pub(super) struct CallQuota {
    calls: Mutex<ActiveCalls>,
    /// Response bytes waiting to be sent.
    unsent: AtomicUsize,
    /// Hashes tokens, so that they need not be stored.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct ActiveCalls {
    all: usize,
    callers: HashMap<CallerKey, CallCount>,
    connections: HashMap<Option<SocketAddr>, CallCount>,
}

/// The calls in progress of one connection or caller.
#[derive(Debug)]
struct CallCount {
    calls: usize,
    /// Permits for list pages, which are large, and are built before it is known whether the client
    /// will read them.
    pages: Arc<Semaphore>,
}

/// Permission to have one page unsent, from both the connection's and the caller's allowance.
#[derive(Debug)]
pub(super) struct PagePermit {
    _of_connection: OwnedSemaphorePermit,
    _of_caller: OwnedSemaphorePermit,
}

/// Identifies a caller by certificate, token or source network, in that order of preference.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum CallerKey {
    Certificate(Arc<[String]>),
    Token(u64),
    Network(Option<SourceNetwork>),
    /// All streams that were the only call of their connection. The connections are limited instead.
    SoleStream,
}

/// One call's slot in the quota, released on drop.
#[derive(Debug)]
pub(super) struct CallPermit {
    quota: Arc<CallQuota>,
    source: CallerKey,
    connection: Option<SocketAddr>,
    pages: [Arc<Semaphore>; 2],
}

/// The limit that a call would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum QuotaExceeded {
    #[error(
        "{MAX_CALLS_PER_CONNECTION} calls are in progress on this connection, which is the limit: \
         cancel some, or read their responses"
    )]
    PerConnection,
    #[error(
        "{MAX_CALLS_PER_CALLER} calls are in progress, which is the limit for one caller: cancel \
         some, or read their responses"
    )]
    PerCaller,
    #[error(
        "{MAX_CALLS} calls are in progress, which is the limit for this node: use another node, or \
         try again later"
    )]
    PerNode,
    #[error(
        "this node has no room for another connection with a stream: use another node, or raise \
         its limit of open files"
    )]
    Streams,
    #[error("{MAX_PAGES} pages are unread, which is the limit for one caller: read them")]
    Pages,
}

impl From<QuotaExceeded> for Status {
    fn from(exceeded: QuotaExceeded) -> Self {
        Self::resource_exhausted(exceeded.to_string())
    }
}

impl CallQuota {
    /// Admits a call of `caller`. `token`, if given, must have been verified.
    pub(super) fn acquire(
        self: &Arc<Self>,
        caller: &Caller,
        token: Option<&[u8]>,
        is_stream: bool,
    ) -> Result<CallPermit, QuotaExceeded> {
        let (connection, mut calls) = (caller.address, self.calls.lock());
        let source = match is_stream && !calls.connections.contains_key(&connection) {
            true => CallerKey::SoleStream,
            false => CallerKey::of(caller, token.map(|token| self.hasher.hash_one(token))),
        };
        let pages = calls.acquire(&source, connection)?;
        Ok(CallPermit {
            quota: Arc::clone(self),
            source,
            connection,
            pages,
        })
    }

    /// The number of calls in progress.
    pub(super) fn calls(&self) -> usize {
        self.calls.lock().all
    }

    /// Response bytes waiting to be sent.
    pub(super) fn unsent(&self) -> usize {
        self.unsent.load(Ordering::Relaxed)
    }
}

impl ActiveCalls {
    fn acquire(
        &mut self,
        source: &CallerKey,
        connection: Option<SocketAddr>,
    ) -> Result<[Arc<Semaphore>; 2], QuotaExceeded> {
        let of_connection = self.connections.get(&connection).map_or(0, |of| of.calls);
        let of_caller = self.callers.get(source).map_or(0, |of| of.calls);
        if of_connection >= MAX_CALLS_PER_CONNECTION {
            return Err(QuotaExceeded::PerConnection);
        }
        let sole_streams = self.callers.get(&CallerKey::SoleStream);
        let all = self.all - sole_streams.map_or(0, |of| of.calls);
        let reserved = match all < 2 * MAX_CALLS {
            true => RESERVED_CALLS,
            false => MIN_RESERVED_CALLS,
        };
        if of_connection >= reserved && of_caller >= MAX_CALLS_PER_CALLER {
            return Err(QuotaExceeded::PerCaller);
        }
        if of_connection >= reserved && all >= MAX_CALLS {
            return Err(QuotaExceeded::PerNode);
        }
        self.all += 1;
        let connection = self.connections.entry(connection);
        let caller = self.callers.entry(source.clone());
        Ok([
            connection.or_insert_with(|| CallCount::new(1)).begin(),
            caller.or_insert_with(|| CallCount::new(MAX_PAGES)).begin(),
        ])
    }

    fn release(&mut self, source: &CallerKey, connection: Option<SocketAddr>) {
        self.all -= 1;
        release(&mut self.callers, source.clone());
        release(&mut self.connections, connection);
    }
}

/// Decrements a call count, and removes the entry at zero.
fn release<K: Eq + Hash>(counts: &mut HashMap<K, CallCount>, of: K) {
    if let Entry::Occupied(mut entry) = counts.entry(of) {
        entry.get_mut().calls -= 1;
        if entry.get().calls == 0 {
            entry.remove();
        }
    }
}

impl CallCount {
    fn new(pages: usize) -> Self {
        Self {
            calls: 0,
            pages: Arc::new(Semaphore::new(pages)),
        }
    }

    /// Increments the call count, and returns the page semaphore.
    fn begin(&mut self) -> Arc<Semaphore> {
        self.calls += 1;
        Arc::clone(&self.pages)
    }
}

impl CallerKey {
    fn of(caller: &Caller, token: Option<u64>) -> Self {
        match (&caller.names, token) {
            (Some(names), _) => Self::Certificate(Arc::clone(names)),
            (None, Some(token)) => Self::Token(token),
            (None, None) => Self::Network(caller.address.map(|address| address.ip().into())),
        }
    }
}

impl CallPermit {
    /// Waits until the connection has no unsent page, and the caller fewer than [`MAX_PAGES`].
    ///
    /// # Errors
    ///
    /// Fails if the caller reads none of its pages within [`PAGE_TIMEOUT`].
    pub(super) async fn page(&self) -> Result<PagePermit, QuotaExceeded> {
        let [of_connection, of_caller] = self.pages.clone().map(Semaphore::acquire_owned);
        // The semaphores are never closed.
        let of_connection = of_connection.await.map_err(|_| QuotaExceeded::Pages)?;
        match timeout(PAGE_TIMEOUT, of_caller).await {
            Ok(Ok(of_caller)) => Ok(PagePermit {
                _of_connection: of_connection,
                _of_caller: of_caller,
            }),
            _ => Err(QuotaExceeded::Pages),
        }
    }

    /// The number of unsent bytes at which a response pauses, given the node's remaining budget.
    fn unsent_limit(&self) -> usize {
        (MAX_UNSENT_BYTES.saturating_sub(self.quota.unsent()) / UNSENT_DIVISOR).max(1)
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        self.quota
            .calls
            .lock()
            .release(&self.source, self.connection);
    }
}

/// The unsent bytes of one response. Holds the call's permit until the last of them is dropped.
#[derive(Debug)]
pub(super) struct UnsentBytes {
    bytes: AtomicUsize,
    waker: AtomicWaker,
    permit: CallPermit,
    _page: Option<PagePermit>,
}

/// A chunk of a response that releases its bytes from the count on drop.
struct TrackedChunk {
    bytes: Bytes,
    unsent: Arc<UnsentBytes>,
}

impl UnsentBytes {
    pub(super) fn new(permit: CallPermit, page: Option<PagePermit>) -> Arc<Self> {
        Arc::new(Self {
            bytes: AtomicUsize::new(0),
            waker: AtomicWaker::new(),
            permit,
            _page: page,
        })
    }

    /// Ready when the response may produce another frame.
    pub(super) fn poll_capacity(&self, cx: &Context<'_>) -> Poll<()> {
        let has_capacity = || {
            self.bytes.load(Ordering::Acquire)
                < MAX_UNSENT_PER_RESPONSE.min(self.permit.unsent_limit())
        };
        if has_capacity() {
            return Poll::Ready(());
        }
        self.waker.register(cx.waker());
        // Check again: bytes may have been sent before the waker was registered.
        match has_capacity() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Wraps `bytes` so that they count as unsent until the last reference is dropped.
    pub(super) fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        if bytes.is_empty() {
            return bytes;
        }
        self.bytes.fetch_add(bytes.len(), Ordering::Release);
        (self.permit.quota.unsent).fetch_add(bytes.len(), Ordering::Relaxed);
        Bytes::from_owner(TrackedChunk {
            bytes,
            unsent: Arc::clone(self),
        })
    }
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for TrackedChunk {
    fn drop(&mut self) {
        let length = self.bytes.len();
        self.unsent.bytes.fetch_sub(length, Ordering::Release);
        (self.unsent.permit.quota.unsent).fetch_sub(length, Ordering::Relaxed);
        self.unsent.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(network: u8, port: u16) -> Caller {
        Caller {
            address: Some(([192, 0, 2, network], port).into()),
            names: None,
        }
    }

    /// Acquires permits for one connection until it is refused.
    fn fill(quota: &Arc<CallQuota>, caller: &Caller) -> (Vec<CallPermit>, QuotaExceeded) {
        let mut permits = Vec::new();
        loop {
            match quota.acquire(caller, None, false) {
                Ok(permit) => permits.push(permit),
                Err(exceeded) => return (permits, exceeded),
            }
        }
    }

    #[test]
    fn contract_g3_calls_are_bounded_per_connection_caller_and_node() {
        let quota = Arc::new(CallQuota::default());
        let watch = |port| quota.acquire(&caller(1, port), None, true).unwrap();
        let mut held = Vec::from_iter((1000..11_000).map(watch));
        for (network, port, max, why) in [
            (1, 1, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (1, 2, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (1, 3, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (1, 4, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (1, 5, RESERVED_CALLS, QuotaExceeded::PerCaller),
            (2, 1, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (3, 1, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (4, 1, MAX_CALLS_PER_CONNECTION, QuotaExceeded::PerConnection),
            (
                5,
                1,
                MAX_CALLS_PER_CONNECTION - RESERVED_CALLS,
                QuotaExceeded::PerNode,
            ),
            (6, 1, RESERVED_CALLS, QuotaExceeded::PerNode),
        ] {
            let (permits, exceeded) = fill(&quota, &caller(network, port));
            assert_eq!((permits.len(), exceeded), (max, why), "{network}:{port}");
            held.extend(permits);
        }
        for port in 1..1000 {
            held.extend(fill(&quota, &caller(7, port)).0);
        }
        assert!(held.len() - 10_000 <= 2 * MAX_CALLS + 1000 * MIN_RESERVED_CALLS);
        assert_eq!(fill(&quota, &caller(8, 1)).0.len(), MIN_RESERVED_CALLS);
        held.clear();
        let calls = quota.calls.lock();
        assert_eq!(calls.all, 0);
        assert!(calls.callers.is_empty() && calls.connections.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn contract_g3_unread_pages_are_bounded_per_caller() {
        let quota = Arc::new(CallQuota::default());
        let permit = |network, port| quota.acquire(&caller(network, port), None, false).unwrap();
        let mut held = Vec::new();
        for port in (0..).take(MAX_PAGES) {
            let permit = permit(1, port);
            held.push((permit.page().await.unwrap(), permit));
        }
        let late = permit(1, 1000);
        assert_eq!(late.page().await.unwrap_err(), QuotaExceeded::Pages);
        assert!(permit(2, 1).page().await.is_ok(), "another caller");
        held.pop();
        assert!(late.page().await.is_ok(), "one page was read");
    }
}
