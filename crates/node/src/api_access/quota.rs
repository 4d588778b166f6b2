use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use switchyard_listener::SourceNetwork;
use switchyard_registry::Caller;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;

/// Calls that one connection may have under way.
pub(crate) const CALLS_OF_CONNECTION: usize = 128;
/// Calls that one caller may have under way, over all of his connections.
const CALLS_OF_CALLER: usize = 512;
/// Calls that there may be.
const CALLS: usize = 1024;
/// Bytes of answers that may wait to be sent, roughly. The more there are, the less of each answer is
/// made ahead; one message of each always is.
const UNSENT: usize = 64 * 1024 * 1024;
/// Of what is left of these, one answer may have one part in so many.
const PART: usize = 8;
/// As many again there are for connections with fewer calls than this: a dashboard, beside a program that
/// has gone wild.
const FEW: usize = 32;
/// A connection with fewer than this is served whatever others do: an operator, beside many such programs.
const FEWEST: usize = 2;
/// Pages of lists that one caller may have unsent, each on a connection of its own.
const PAGES: usize = 16;
/// Longest wait for one of these to be read.
const PATIENCE: Duration = Duration::from_secs(10);

/// An answer of which so much waits, in bytes, is not made any further: HTTP/2 would take 400 KiB of
/// each, and all that the caller's window lets it have.
const MOST: usize = 16 * 1024;

/// How many calls of the API are under way, whose they are, and how many there may be (contract G3).
///
/// A call is under way until its answer has been handed to the system: to the end of a `Watch`, and as
/// long as the caller does not read.
#[derive(Debug, Default)]
pub(super) struct Quota {
    calls: Mutex<Calls>,
    refused: AtomicU64,
    /// Bytes of answers that wait to be sent.
    unsent: AtomicUsize,
    /// Tells tokens apart, which are not kept.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Calls {
    all: usize,
    callers: HashMap<Source, Calling>,
    connections: HashMap<Option<SocketAddr>, Calling>,
}

/// Calls of one connection, or of one caller.
#[derive(Debug)]
struct Calling {
    calls: usize,
    /// For pages of lists, which are large, and made before anybody can know whether they are read.
    pages: Arc<Semaphore>,
}

/// The right to have one page unsent: the connection's, and the caller's.
#[derive(Debug)]
pub(super) struct Page {
    _of_connection: OwnedSemaphorePermit,
    _of_caller: OwnedSemaphorePermit,
}

/// Who calls, as far as it can be told: by his certificate, his token or his network.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Source {
    Certificate(Arc<[String]>),
    Token(u64),
    Network(Option<SourceNetwork>),
}

/// The place of one call among those that there may be: free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    quota: Arc<Quota>,
    source: Source,
    connection: Option<SocketAddr>,
    pages: [Arc<Semaphore>; 2],
}

/// A call too many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Excess {
    #[error(
        "{CALLS_OF_CONNECTION} calls are in progress on this connection, which is the limit: \
         cancel some, or read their responses"
    )]
    OfConnection,
    #[error(
        "{CALLS_OF_CALLER} calls are in progress, which is the limit for one caller: cancel \
         some, or read their responses"
    )]
    OfCaller,
    #[error(
        "{CALLS} calls are in progress, which is the limit for this node: use another node, or \
         try again later"
    )]
    InAll,
    #[error("{PAGES} pages are unread, which is the limit for one caller: read them")]
    Pages,
}

impl From<Excess> for Status {
    fn from(excess: Excess) -> Self {
        Self::resource_exhausted(excess.to_string())
    }
}

impl Quota {
    /// Takes a place for a call of `caller`, who has shown a valid `token` perhaps.
    ///
    /// # Errors
    ///
    /// When there are too many.
    pub(super) fn enter(
        self: &Arc<Self>,
        caller: &Caller,
        token: Option<&[u8]>,
    ) -> Result<Place, Excess> {
        let source = Source::of(caller, token.map(|token| self.hasher.hash_one(token)));
        let connection = caller.address;
        let pages = self.calls.lock().enter(&source, connection);
        let pages = pages.inspect_err(|_| {
            self.refused.fetch_add(1, Ordering::Relaxed);
        })?;
        Ok(Place {
            quota: Arc::clone(self),
            source,
            connection,
            pages,
        })
    }

    /// Calls under way.
    pub(super) fn calls(&self) -> usize {
        self.calls.lock().all
    }

    /// Calls that were refused.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Bytes of answers that wait to be sent.
    pub(super) fn unsent(&self) -> usize {
        self.unsent.load(Ordering::Relaxed)
    }
}

impl Calls {
    fn enter(
        &mut self,
        source: &Source,
        connection: Option<SocketAddr>,
    ) -> Result<[Arc<Semaphore>; 2], Excess> {
        let of_connection = self.connections.get(&connection).map_or(0, |of| of.calls);
        let of_caller = self.callers.get(source).map_or(0, |of| of.calls);
        if of_connection >= CALLS_OF_CONNECTION {
            return Err(Excess::OfConnection);
        }
        let always = match self.all < 2 * CALLS {
            true => FEW,
            false => FEWEST,
        };
        if of_connection >= always && of_caller >= CALLS_OF_CALLER {
            return Err(Excess::OfCaller);
        }
        if of_connection >= always && self.all >= CALLS {
            return Err(Excess::InAll);
        }
        self.all += 1;
        let connection = self.connections.entry(connection);
        let caller = self.callers.entry(source.clone());
        Ok([
            connection.or_insert_with(|| Calling::new(1)).begin(),
            caller.or_insert_with(|| Calling::new(PAGES)).begin(),
        ])
    }

    fn leave(&mut self, source: &Source, connection: Option<SocketAddr>) {
        self.all -= 1;
        leave(&mut self.callers, source.clone());
        leave(&mut self.connections, connection);
    }
}

/// Counts one call less, and forgets who has none.
fn leave<K: Eq + Hash>(calling: &mut HashMap<K, Calling>, of: K) {
    if let Entry::Occupied(mut entry) = calling.entry(of) {
        entry.get_mut().calls -= 1;
        if entry.get().calls == 0 {
            entry.remove();
        }
    }
}

impl Calling {
    fn new(pages: usize) -> Self {
        Self {
            calls: 0,
            pages: Arc::new(Semaphore::new(pages)),
        }
    }

    /// Counts one call more. Gives the right to pages.
    fn begin(&mut self) -> Arc<Semaphore> {
        self.calls += 1;
        Arc::clone(&self.pages)
    }
}

impl Source {
    fn of(caller: &Caller, token: Option<u64>) -> Self {
        match (&caller.names, token) {
            (Some(names), _) => Self::Certificate(Arc::clone(names)),
            (None, Some(token)) => Self::Token(token),
            (None, None) => Self::Network(caller.address.map(|address| address.ip().into())),
        }
    }
}

impl Place {
    /// Waits until the connection has no page of a list unsent, and its caller few, and takes the place of one.
    ///
    /// # Errors
    ///
    /// When the caller reads none of his pages in time.
    pub(super) async fn page(&self) -> Result<Page, Excess> {
        let [of_connection, of_caller] = self.pages.clone().map(Semaphore::acquire_owned);
        // They are never closed.
        let of_connection = of_connection.await.map_err(|_| Excess::Pages)?;
        match timeout(PATIENCE, of_caller).await {
            Ok(Ok(of_caller)) => Ok(Page {
                _of_connection: of_connection,
                _of_caller: of_caller,
            }),
            _ => {
                self.quota.refused.fetch_add(1, Ordering::Relaxed);
                Err(Excess::Pages)
            }
        }
    }

    /// From how many unsent bytes on an answer is not made any further.
    fn most_unsent(&self) -> usize {
        (UNSENT.saturating_sub(self.quota.unsent()) / PART).max(1)
    }

    /// Counts bytes that wait to be sent.
    fn add_unsent(&self, bytes: usize) {
        self.quota.unsent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that have been sent, or never will be.
    fn remove_unsent(&self, bytes: usize) {
        self.quota.unsent.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.quota.calls.lock().leave(&self.source, self.connection);
    }
}

/// What of an answer waits to be sent. The call has its place until the last of it is gone.
#[derive(Debug)]
pub(super) struct Unsent {
    bytes: AtomicUsize,
    answer: AtomicWaker,
    place: Place,
    _page: Option<Page>,
}

/// A part of an answer, which tells when it is no longer kept.
struct Part {
    bytes: Bytes,
    unsent: Arc<Unsent>,
}

impl Unsent {
    /// Nothing yet of the call that has `place`, and `page` if it is for one.
    pub(super) fn new(place: Place, page: Option<Page>) -> Arc<Self> {
        Arc::new(Self {
            bytes: AtomicUsize::new(0),
            answer: AtomicWaker::new(),
            place,
            _page: page,
        })
    }

    /// Ready when the answer may go on.
    pub(super) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        let has_room = || self.bytes.load(Ordering::Acquire) < MOST.min(self.place.most_unsent());
        if has_room() {
            return Poll::Ready(());
        }
        self.answer.register(cx.waker());
        // What was sent before the waker was there has woken nobody.
        match has_room() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// The same bytes, counted for as long as anybody keeps them.
    pub(super) fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        if bytes.is_empty() {
            return bytes;
        }
        self.bytes.fetch_add(bytes.len(), Ordering::Release);
        self.place.add_unsent(bytes.len());
        Bytes::from_owner(Part {
            bytes,
            unsent: Arc::clone(self),
        })
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let length = self.bytes.len();
        self.unsent.bytes.fetch_sub(length, Ordering::Release);
        self.unsent.place.remove_unsent(length);
        self.unsent.answer.wake();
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

    /// The calls that a connection gets, and why it gets no more.
    fn fill(quota: &Arc<Quota>, caller: &Caller) -> (Vec<Place>, Excess) {
        let mut places = Vec::new();
        loop {
            match quota.enter(caller, None) {
                Ok(place) => places.push(place),
                Err(excess) => return (places, excess),
            }
        }
    }

    #[test]
    fn contract_g3_calls_are_bounded_for_a_connection_a_caller_and_in_all() {
        let quota = Arc::new(Quota::default());
        let mut held = Vec::new();
        for (network, port, most, why) in [
            (1, 1, CALLS_OF_CONNECTION, Excess::OfConnection),
            (1, 2, CALLS_OF_CONNECTION, Excess::OfConnection),
            (1, 3, CALLS_OF_CONNECTION, Excess::OfConnection),
            (1, 4, CALLS_OF_CONNECTION, Excess::OfConnection),
            (1, 5, FEW, Excess::OfCaller),
            (2, 1, CALLS_OF_CONNECTION, Excess::OfConnection),
            (3, 1, CALLS_OF_CONNECTION, Excess::OfConnection),
            (4, 1, CALLS_OF_CONNECTION, Excess::OfConnection),
            (5, 1, CALLS_OF_CONNECTION - FEW, Excess::InAll),
            (6, 1, FEW, Excess::InAll),
        ] {
            let (places, excess) = fill(&quota, &caller(network, port));
            assert_eq!((places.len(), excess), (most, why), "{network}:{port}");
            held.extend(places);
        }
        for port in 1..1000 {
            held.extend(fill(&quota, &caller(7, port)).0);
        }
        assert!(held.len() <= 2 * CALLS + 1000 * FEWEST);
        assert_eq!(fill(&quota, &caller(8, 1)).0.len(), FEWEST);
        held.clear();
        let calls = quota.calls.lock();
        assert_eq!(calls.all, 0);
        assert!(calls.callers.is_empty() && calls.connections.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn contract_g3_a_caller_has_few_unread_pages_over_all_of_his_connections() {
        let quota = Arc::new(Quota::default());
        let place = |network, port| quota.enter(&caller(network, port), None).unwrap();
        let mut held = Vec::new();
        for port in (0..).take(PAGES) {
            let place = place(1, port);
            held.push((place.page().await.unwrap(), place));
        }
        let late = place(1, 1000);
        assert_eq!(late.page().await.unwrap_err(), Excess::Pages);
        assert_eq!(quota.refused(), 1);
        assert!(place(2, 1).page().await.is_ok(), "another caller");
        held.pop();
        assert!(late.page().await.is_ok(), "he has read one");
    }
}
