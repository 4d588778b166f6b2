//! Caches and rate-limits `disco#items` lists, so that requests cannot slow down routing.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_listener::system::spawn_blocking;
use switchyard_registry::{Registration, Routes};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::disco_items::ItemList;
use crate::config::Disco;

/// Enough for this many hosts, or half as many if users see different lists from components.
const MAX_LISTS: usize = 8;
/// After a build, the next one waits this many times its duration. A constantly changing table thus
/// costs a tenth of a thread.
const COOLDOWN_FACTOR: u32 = 9;
const MAX_COOLDOWN: Duration = Duration::from_secs(1);
/// The rate of item bytes for all requesters together, which costs a few percent of a core.
const MAX_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;
/// Shorter delays are skipped, because timers are not that precise.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The item lists of the hosts, each built once per generation of the table (contract G3).
///
/// Requesters are served in turn, one request each at a time. A flood of requests therefore delays
/// only the requesters of lists.
#[derive(Debug, Default)]
pub(super) struct ItemCache {
    state: Mutex<CacheState>,
}

/// Identifies a list by everything that determines its contents, other than the table.
#[derive(Debug, Clone)]
pub(super) struct ItemListKey {
    pub(super) settings: Arc<Disco>,
    pub(super) host: Domain,
    pub(super) shows_hidden: bool,
    /// Whether to list components that remote servers cannot reach (contract F2).
    pub(super) shows_internal: bool,
}

#[derive(Debug, Default)]
struct CacheState {
    /// Oldest first.
    lists: Vec<CachedList>,
    /// When the cooldown after the last build ends.
    next_build_at: Option<Instant>,
    /// When the rate limit allows the next response.
    next_send_at: Option<Instant>,
}

#[derive(Debug)]
struct CachedList {
    key: ItemListKey,
    /// The generation of the table just before it was read.
    generation: u64,
    items: Arc<ItemList>,
}

impl ItemCache {
    /// A list that is at least as recent as `table` is now. Returns `None` if the build failed.
    pub(super) async fn get(
        &self,
        key: ItemListKey,
        table: &Arc<impl ComponentTable>,
    ) -> Option<Arc<ItemList>> {
        let requested_generation = table.generation();
        let mut state = self.state.lock().await;
        if let Some(items) = state.find(&key, requested_generation) {
            return Some(items);
        }
        wait_until(state.next_build_at).await;
        let started = Instant::now();
        // Read before the table. One list serves every request made so far.
        let generation = table.generation();
        let (build_key, table) = (key.clone(), Arc::clone(table));
        // Keep this work off the routing threads.
        let built = spawn_blocking(move || {
            let is_shown = |component: &Registration| {
                (build_key.shows_hidden || !component.hidden)
                    && (build_key.shows_internal || !component.internal)
            };
            let shown = table.list().into_iter().filter(is_shown);
            ItemList::new(&build_key.settings, &build_key.host, shown)
        });
        let items = Arc::new(built.await.ok()?);
        let cooldown = (started.elapsed() * COOLDOWN_FACTOR).min(MAX_COOLDOWN);
        state.next_build_at = Some(Instant::now() + cooldown);
        state.insert(CachedList {
            key,
            generation,
            items: Arc::clone(&items),
        });
        Some(items)
    }

    /// Waits until the rate limit allows a response, and charges `bytes` to it.
    pub(super) async fn throttle(&self, bytes: usize) {
        let mut state = self.state.lock().await;
        wait_until(state.next_send_at).await;
        let now = Instant::now();
        let next_send_at = state.next_send_at.map_or(now, |at| at.max(now));
        state.next_send_at = Some(
            next_send_at
                + Duration::from_nanos(bytes as u64 * 1_000_000_000 / MAX_BYTES_PER_SECOND),
        );
    }
}

impl CacheState {
    fn find(&self, key: &ItemListKey, generation: u64) -> Option<Arc<ItemList>> {
        let is_match = |list: &&CachedList| list.generation >= generation && list.key.matches(key);
        let list = self.lists.iter().find(is_match)?;
        Some(Arc::clone(&list.items))
    }

    fn insert(&mut self, list: CachedList) {
        self.lists.retain(|cached| {
            !cached.key.matches(&list.key) && Arc::ptr_eq(&cached.key.settings, &list.key.settings)
        });
        if self.lists.len() == MAX_LISTS {
            self.lists.remove(0);
        }
        self.lists.push(list);
    }
}

impl ItemListKey {
    fn matches(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.settings, &other.settings)
            && (self.shows_hidden, self.shows_internal)
                == (other.shows_hidden, other.shows_internal)
            && self.host == other.host
    }
}

async fn wait_until(due: Option<Instant>) {
    if let Some(due) = due
        && due > Instant::now() + TIMER_RESOLUTION
    {
        sleep_until(due).await;
    }
}

/// The table of all components in the cluster.
pub(crate) trait ComponentTable: Send + Sync + 'static {
    /// Increases after each change becomes visible.
    fn generation(&self) -> u64;

    /// Every registration, in any order.
    fn list(&self) -> Vec<Registration>;
}

impl ComponentTable for Routes {
    fn generation(&self) -> u64 {
        self.generation()
    }

    fn list(&self) -> Vec<Registration> {
        self.list()
    }
}
