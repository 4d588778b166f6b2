//! The active traces of a node, with their limits on memory and CPU time (contract G3).

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use memchr::{memchr, memmem};
use parking_lot::{Mutex, RwLock};
use switchyard_listener::system::{self, HashMap, RandomState};
use switchyard_listener::{Delivery, Stanza, jid};
use tokio::time::Instant;

use super::event::TraceEvent;
use super::filter::TraceFilter;
use crate::stanzas::stanzas_in;
use crate::telemetry::proto::TraceStep;

/// Concurrent traces per pool.
const MAX_TRACES: usize = 8;

/// The bytes that a trace records per second, and the most that it buffers unread.
const MAX_RECORDED_BYTES: usize = 1_000_000;
/// The minimum cost of a record, which limits a trace to 2000 steps per second.
const MIN_RECORD_COST: usize = 500;
/// Time per second that a pool may spend searching stanzas.
const TOTAL_BUDGET: Duration = Duration::from_millis(200);
/// The share of one sender domain, so that a flood cannot hide other senders.
const SENDER_BUDGET: Duration = Duration::from_millis(50);

/// Passes the steps of stanzas to all active traces.
#[derive(Debug, Default)]
pub(crate) struct Tracer {
    is_on: AtomicBool,
    /// One pool for readers and one for administrators, so that readers cannot use up the
    /// administrators' slots or time.
    pools: RwLock<[TracePool; 2]>,
}

/// Who started a trace, and what it may show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TraceAccess {
    Reader,
    Administrator,
    /// An administrator's trace that includes payloads.
    Payloads,
}

#[derive(Debug, Default)]
struct TracePool {
    /// Oldest first.
    taps: Vec<Arc<TraceTap>>,
    time: Mutex<SearchBudget>,
}

#[derive(Debug)]
struct TraceTap {
    filter: TraceFilter,
    with_payload: bool,
    recording: Mutex<Recording>,
}

/// A handle to an active trace, which ends on drop.
#[derive(Debug)]
pub(crate) struct Trace {
    tracer: Arc<Tracer>,
    tap: Weak<TraceTap>,
}

/// A run of stanzas, captured before it is handed over. The time is taken early, because the next
/// step can happen before this one is known to have succeeded.
pub(crate) struct PendingStep<'a>(Option<CapturedRun<'a>>);

struct CapturedRun<'a> {
    tracer: &'a Tracer,
    bytes: Bytes,
    count: u32,
    stanzas: Option<Vec<Stanza>>,
    time: SystemTime,
}

impl Tracer {
    /// Starts a trace. A full pool evicts its oldest trace, so that forgotten traces cannot block
    /// new ones.
    pub(crate) fn begin(self: &Arc<Self>, filter: TraceFilter, access: TraceAccess) -> Trace {
        let mut pools = self.pools.write();
        let taps = &mut pools[usize::from(access != TraceAccess::Reader)].taps;
        if taps.len() >= MAX_TRACES {
            taps.remove(0);
        }
        let with_payload = access == TraceAccess::Payloads;
        let tap = Arc::new(TraceTap {
            filter,
            with_payload,
            recording: Mutex::default(),
        });
        taps.push(Arc::clone(&tap));
        self.is_on.store(true, Ordering::Relaxed);
        Trace {
            tracer: Arc::clone(self),
            tap: Arc::downgrade(&tap),
        }
    }

    /// The number of active traces.
    pub(crate) fn len(&self) -> usize {
        self.pools.read().iter().map(|pool| pool.taps.len()).sum()
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Records a step of the `count` stanzas in `run`.
    #[inline]
    pub(crate) fn record(&self, run: &[u8], count: u32, event: impl Fn() -> TraceEvent) {
        if self.is_on() && count > 0 {
            self.search(system::now(), TracedRun::Whole(run, count), &event);
        }
    }

    /// Records a step of `stanzas`, whose spans refer to `buffer`.
    #[inline]
    pub(crate) fn record_framed(
        &self,
        buffer: &[u8],
        stanzas: &[Stanza],
        event: impl Fn() -> TraceEvent,
    ) {
        if self.is_on() {
            self.search(system::now(), TracedRun::Framed(buffer, stanzas), &event);
        }
    }

    /// Captures `delivery` and the time, for a step that may fail. `known` are its stanzas, if it is
    /// framed.
    #[inline]
    pub(crate) fn attempt(&self, delivery: &Delivery, known: Option<&[Stanza]>) -> PendingStep<'_> {
        PendingStep(self.is_on().then(|| CapturedRun {
            tracer: self,
            bytes: delivery.bytes.clone(),
            count: delivery.count,
            stanzas: known.map(<[_]>::to_vec),
            time: system::now(),
        }))
    }

    #[cold]
    fn search(&self, time: SystemTime, run: TracedRun<'_>, event: &dyn Fn() -> TraceEvent) {
        for pool in self
            .pools
            .read()
            .iter()
            .filter(|pool| !pool.taps.is_empty())
        {
            pool.search(time, run, event);
        }
    }
}

/// The stanzas to search.
#[derive(Clone, Copy)]
enum TracedRun<'a> {
    /// Consecutive stanzas that are not framed yet, and their count.
    Whole(&'a [u8], u32),
    /// Framed stanzas and their buffer.
    Framed(&'a [u8], &'a [Stanza]),
}

impl TracePool {
    fn search(&self, time: SystemTime, run: TracedRun<'_>, event: &dyn Fn() -> TraceEvent) {
        let began = Instant::now();
        let (front, count) = match run {
            TracedRun::Whole(run, count) => (run, count.into()),
            TracedRun::Framed(buffer, stanzas @ [first, ..]) => {
                (first.span.of(buffer), stanzas.len() as u64)
            }
            TracedRun::Framed(_, []) => return,
        };
        let Some(account) = self.time.lock().account(began, front) else {
            return self
                .taps
                .iter()
                .for_each(|tap| tap.recording.lock().omit(count));
        };
        let (buffer, stanzas) = match run {
            TracedRun::Whole(run, _) => (run, &stanzas_in(run)[..]),
            TracedRun::Framed(buffer, stanzas) => (buffer, stanzas),
        };
        let mut cached = None;
        for tap in &self.taps {
            for stanza in tap.filter.select(buffer, stanzas) {
                let event = cached.get_or_insert_with(event);
                let record =
                    || TraceStep::new(time, event.clone(), buffer, stanza, tap.with_payload);
                tap.recording.lock().add(began, record);
            }
        }
        // Cap the charge at the longest that a search can take, so that time in which the thread
        // was descheduled does not count.
        let max_cost =
            Duration::from_micros(100 * count * self.taps.len() as u64 + front.len() as u64 / 10);
        self.time
            .lock()
            .spend(account, began.elapsed().min(max_cost));
    }
}

impl PendingStep<'_> {
    /// Records the step, once it has succeeded.
    #[inline]
    pub(crate) fn record(self, event: impl Fn() -> TraceEvent) {
        if let Some(it) = self.0 {
            let run = match &it.stanzas {
                Some(stanzas) => TracedRun::Framed(&it.bytes, stanzas),
                None => TracedRun::Whole(&it.bytes, it.count),
            };
            it.tracer.search(it.time, run, &event);
        }
    }
}

impl Trace {
    /// Takes the new records, and an upper bound on the number of omitted steps. Returns `None` if
    /// the trace was evicted.
    pub(crate) fn take(&self) -> Option<(Vec<TraceStep>, u64)> {
        Some(self.tap.upgrade()?.recording.lock().take())
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let mut pools = self.tracer.pools.write();
        for pool in &mut *pools {
            pool.taps
                .retain(|tap| Arc::as_ptr(tap) != self.tap.as_ptr());
        }
        let is_on = pools.iter().any(|pool| !pool.taps.is_empty());
        self.tracer.is_on.store(is_on, Ordering::Relaxed);
    }
}

/// The unread records of a trace.
#[derive(Debug, Default)]
struct Recording {
    records: Vec<TraceStep>,
    kept: usize,
    omitted: u64,
    /// The cost recorded in the second that ends at `until`.
    recorded: usize,
    until: Option<Instant>,
}

impl Recording {
    /// Stores the result of `record`, or counts it as omitted if a limit is reached.
    fn add(&mut self, now: Instant, record: impl FnOnce() -> TraceStep) {
        if self.until.is_none_or(|until| now >= until) {
            (self.recorded, self.until) = (0, Some(now + Duration::from_secs(1)));
        }
        if self.kept.max(self.recorded) >= MAX_RECORDED_BYTES {
            return self.omit(1);
        }
        let record = record();
        let cost = record.cost().max(MIN_RECORD_COST);
        self.kept += cost;
        self.recorded += cost;
        self.records.push(record);
    }

    fn omit(&mut self, steps: u64) {
        self.omitted += steps;
    }

    /// Takes the records and the number of omitted steps.
    fn take(&mut self) -> (Vec<TraceStep>, u64) {
        self.kept = 0;
        (
            std::mem::take(&mut self.records),
            std::mem::take(&mut self.omitted),
        )
    }
}

/// Limits the time that traces take from routing.
#[derive(Debug, Default)]
struct SearchBudget {
    until: Option<Instant>,
    total: Duration,
    by_sender: HashMap<u64, Duration>,
    keys: RandomState,
}

impl SearchBudget {
    /// Returns the account to charge for searching `run`, or `None` if the budget is used up.
    fn account(&mut self, now: Instant, run: &[u8]) -> Option<u64> {
        if self.until.is_none_or(|until| now >= until) {
            *self = Self {
                until: Some(now + Duration::from_secs(1)),
                ..Self::default()
            };
        }
        let sender = self.keys.hash_one(sender_of(run));
        let spent = self.by_sender.get(&sender).copied().unwrap_or_default();
        (self.total < TOTAL_BUDGET && spent < SENDER_BUDGET).then_some(sender)
    }

    fn spend(&mut self, account: u64, time: Duration) {
        self.total += time;
        *self.by_sender.entry(account).or_default() += time;
    }
}

/// Guesses the domain of the first `from` without parsing, because parsing is the cost to be
/// limited. The result may be wrong.
fn sender_of(run: &[u8]) -> Option<&[u8]> {
    let front = run.get(..4096).unwrap_or(run);
    let (quote, value) = front
        .get(memmem::find(front, b"from=")? + "from=".len()..)?
        .split_first()?;
    Some(jid::domain_bytes(value.get(..memchr(*quote, value)?)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::trace::TraceAction;

    const STANZA: &[u8] = b"<message to='b.example'><body>secret</body></message>";

    #[tokio::test(start_paused = true)]
    async fn contract_g3_a_trace_is_bounded_whether_it_is_read_or_not() {
        let tracer = Arc::new(Tracer::default());
        let [read, unread] =
            [(); 2].map(|()| tracer.begin(TraceFilter::default(), TraceAccess::Reader));
        let sizes = |trace: &Trace| trace.take().map(|(seen, omitted)| (seen.len(), omitted));
        let flood = || {
            tracer.record(&STANZA.repeat(1500), 1500, || {
                TraceEvent::new(TraceAction::Received, "")
            })
        };
        for _ in 0..2 {
            flood();
            assert_eq!(sizes(&read), Some((1500, 0)));
            flood();
            assert_eq!(sizes(&read), Some((500, 1000)));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(sizes(&unread), Some((2000, 4000)));
    }

    #[test]
    fn contract_a5_the_oldest_trace_is_evicted_and_the_last_disables_tracing() {
        let tracer = Arc::new(Tracer::default());
        let administrator = tracer.begin(TraceFilter::default(), TraceAccess::Payloads);
        let readers = [(); MAX_TRACES + 1]
            .map(|()| tracer.begin(TraceFilter::default(), TraceAccess::Reader));
        tracer.record(STANZA, 1, || TraceEvent::new(TraceAction::Received, ""));
        assert!(readers[0].take().is_none());
        assert_eq!(readers[1].take().unwrap().0[0].payload, "");
        assert_eq!(
            administrator.take().unwrap().0[0].payload.as_bytes(),
            STANZA
        );
        drop((administrator, readers));
        assert!(!tracer.is_on());
    }

    #[test]
    fn contract_g3_a_flood_uses_up_its_own_time_and_four_use_up_all() {
        let (mut time, start) = (SearchBudget::default(), Instant::now());
        let mut search = |second, from: &str| {
            let account = time.account(
                start + Duration::from_secs(second),
                format!("<iq from='{from}'/>").as_bytes(),
            );
            account
                .map(|account| time.spend(account, SENDER_BUDGET))
                .is_some()
        };
        let searched = ["x@a", "y@a", "b", "c", "d", "e"].map(|from| search(0, from));
        assert_eq!(searched, [true, false, true, true, true, false]);
        assert!(search(1, "a"));
    }
}
