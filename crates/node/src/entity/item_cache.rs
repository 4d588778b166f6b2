use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{Registration, Routes};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::disco_items::ItemList;
use crate::config::Disco;

/// Lists that are kept: for so many hosts, or for half as many where users see other ones.
const MAX_LISTS: usize = 8;
/// After a list was made, the next is not begun before this many times as long: a table that changes
/// all the time costs a tenth of a thread.
const COOLDOWN_FACTOR: u32 = 9;
/// And never longer than this.
const MAX_COOLDOWN: Duration = Duration::from_secs(1);
/// Bytes of items per second that all askers get together: some percent of a processor.
const MAX_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;
/// Debts below this are not waited for: timers are not finer.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// What the hosts list, made once for each state of the table (contract G3).
///
/// Askers are served one after the other, each for one question at a time. So whoever asks again and
/// again waits for himself and for others who ask, and nobody else does.
#[derive(Debug, Default)]
pub(super) struct ItemCache {
    state: Mutex<CacheState>,
}

/// Which list.
#[derive(Debug, Clone)]
pub(super) struct ItemListKey {
    pub(super) settings: Arc<Disco>,
    pub(super) host: Domain,
    pub(super) shows_hidden: bool,
    /// Those that servers of elsewhere do not reach (contract F2).
    pub(super) shows_internal: bool,
}

#[derive(Debug, Default)]
struct CacheState {
    /// The latest last.
    lists: Vec<CachedList>,
    /// When another may be made.
    next_build_at: Option<Instant>,
    /// When what was handed out is paid for.
    next_send_at: Option<Instant>,
}

#[derive(Debug)]
struct CachedList {
    key: ItemListKey,
    /// Of the table, before it was read.
    generation: u64,
    items: Arc<ItemList>,
}

impl ItemCache {
    /// The list of `table` as it is now or a moment later. `None` if it could not be made.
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
        // Before the table is read. One list serves all who have asked until now.
        let generation = table.generation();
        let (build_key, table) = (key.clone(), Arc::clone(table));
        // Apart from the threads that route.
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

    /// Waits for the turn of an asker who gets so many bytes.
    pub(super) async fn throttle(&self, bytes: usize) {
        let mut state = self.state.lock().await;
        wait_until(state.next_send_at).await;
        let now = Instant::now();
        let next_send_at = state
            .next_send_at
            .map_or(now, |next_send_at| next_send_at.max(now));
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

/// What the entity lists: every component of the cluster.
pub(crate) trait ComponentTable: Send + Sync + 'static {
    /// Goes up with each change, once it can be seen.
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
