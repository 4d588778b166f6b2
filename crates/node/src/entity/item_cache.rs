use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{Registration, Routes};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::disco_items::Items;
use crate::config::Disco;

/// Lists that are kept: for so many hosts, or for half as many where users see other ones.
const KEPT: usize = 8;
/// After a list was made, the next is not begun before this many times as long: a table that changes
/// all the time costs a tenth of a thread.
const REST: u32 = 9;
/// And never longer than this.
const LONGEST_REST: Duration = Duration::from_secs(1);
/// Bytes of items per second that all askers get together: some percent of a processor.
const RATE: u64 = 64 * 1024 * 1024;
/// Debts below this are not waited for: timers are not finer.
const MOMENT: Duration = Duration::from_millis(1);

/// What the hosts list, made once for each state of the table (contract G3).
///
/// Askers are served one after the other, each for one question at a time. So whoever asks again and
/// again waits for himself and for others who ask, and nobody else does.
#[derive(Debug, Default)]
pub(super) struct ItemLists {
    served: Mutex<Served>,
}

/// Which list.
#[derive(Debug, Clone)]
pub(super) struct Variant {
    pub(super) settings: Arc<Disco>,
    pub(super) host: Domain,
    pub(super) shows_hidden: bool,
    /// Those that servers of elsewhere do not reach (contract F2).
    pub(super) shows_internal: bool,
}

#[derive(Debug, Default)]
struct Served {
    /// The latest last.
    lists: Vec<List>,
    /// When another may be made.
    rested: Option<Instant>,
    /// When what was handed out is paid for.
    paid: Option<Instant>,
}

#[derive(Debug)]
struct List {
    variant: Variant,
    /// Of the table, before it was read.
    generation: u64,
    items: Arc<Items>,
}

impl ItemLists {
    /// The list of `table` as it is now or a moment later. `None` if it could not be made.
    pub(super) async fn get(
        &self,
        variant: Variant,
        table: &Arc<impl ComponentTable>,
    ) -> Option<Arc<Items>> {
        let asked_at = table.generation();
        let mut served = self.served.lock().await;
        if let Some(items) = served.find(&variant, asked_at) {
            return Some(items);
        }
        wait_until(served.rested).await;
        let begun = Instant::now();
        // Before the table is read. One list serves all who have asked until now.
        let generation = table.generation();
        let (making, table) = (variant.clone(), Arc::clone(table));
        // Apart from the threads that route.
        let made = spawn_blocking(move || {
            let is_shown = |component: &Registration| {
                (making.shows_hidden || !component.hidden)
                    && (making.shows_internal || !component.internal)
            };
            let shown = table.list().into_iter().filter(is_shown);
            Items::new(&making.settings, &making.host, shown)
        });
        let items = Arc::new(made.await.ok()?);
        let rest = (begun.elapsed() * REST).min(LONGEST_REST);
        served.rested = Some(Instant::now() + rest);
        served.keep(List {
            variant,
            generation,
            items: Arc::clone(&items),
        });
        Some(items)
    }

    /// Waits for the turn of an asker who gets so many bytes.
    pub(super) async fn turn(&self, bytes: usize) {
        let mut served = self.served.lock().await;
        wait_until(served.paid).await;
        let now = Instant::now();
        let paid = served.paid.map_or(now, |paid| paid.max(now));
        served.paid = Some(paid + Duration::from_nanos(bytes as u64 * 1_000_000_000 / RATE));
    }
}

impl Served {
    fn find(&self, variant: &Variant, generation: u64) -> Option<Arc<Items>> {
        let is_it = |list: &&List| list.generation >= generation && list.variant.is(variant);
        let list = self.lists.iter().find(is_it)?;
        Some(Arc::clone(&list.items))
    }

    fn keep(&mut self, list: List) {
        self.lists.retain(|kept| {
            !kept.variant.is(&list.variant)
                && Arc::ptr_eq(&kept.variant.settings, &list.variant.settings)
        });
        if self.lists.len() == KEPT {
            self.lists.remove(0);
        }
        self.lists.push(list);
    }
}

impl Variant {
    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.settings, &other.settings)
            && (self.shows_hidden, self.shows_internal)
                == (other.shows_hidden, other.shows_internal)
            && self.host == other.host
    }
}

async fn wait_until(due: Option<Instant>) {
    if let Some(due) = due
        && due > Instant::now() + MOMENT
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
