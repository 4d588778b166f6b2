use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use switchyard_listener::{Delivery, Stanza};
use tokio::time::Instant;

use super::allowance::Allowance;
use super::event::{Event, Sighting};
use super::filter::Filter;
use super::recording::Recording;
use crate::stanzas::stanzas_in;

/// Traces with payloads, and as many without: readers of the API end none of an administrator's.
const MOST: usize = 8;
/// Nanoseconds in each second for which stanzas are searched (contract G3)...
const TIME: usize = 200_000_000;
/// ...of which runs of more than so many may use half. Floods come in long runs, and so hide nobody else.
const SHORT: usize = 16;

/// The traces of a node.
#[derive(Debug, Default)]
pub(crate) struct Tracer {
    is_on: AtomicBool,
    /// The oldest first.
    taps: RwLock<Vec<Arc<Tap>>>,
    /// For short runs, and for long ones.
    time: [Mutex<Allowance<{ TIME / 2 }>>; 2],
}

#[derive(Debug)]
struct Tap {
    filter: Filter,
    with_payload: bool,
    recording: Mutex<Recording>,
}

/// Records until it is dropped.
#[derive(Debug)]
pub(crate) struct Trace {
    tracer: Arc<Tracer>,
    tap: Weak<Tap>,
}

/// A run that is being handed over. Its next step may be made before it is known that this one has worked.
pub(crate) struct Attempt<'a>(Option<(&'a Tracer, Bytes, u32, SystemTime)>);

impl Tracer {
    /// Begins a trace, and ends the oldest if there are too many: a forgotten one keeps nobody from looking.
    pub(crate) fn begin(self: &Arc<Self>, filter: Filter, with_payload: bool) -> Trace {
        let mut taps = self.taps.write();
        let is_alike = |tap: &Arc<Tap>| tap.with_payload == with_payload;
        if taps.iter().filter(|tap| is_alike(tap)).count() >= MOST
            && let Some(oldest) = taps.iter().position(is_alike)
        {
            taps.remove(oldest);
        }
        let tap = Arc::new(Tap {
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

    /// How many traces there are.
    pub(crate) fn len(&self) -> usize {
        self.taps.read().len()
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Notes a step of the `count` stanzas in `run`.
    #[inline]
    pub(crate) fn note(&self, run: &[u8], count: u32, event: impl Fn() -> Event) {
        if self.is_on() && count > 0 {
            self.search(
                SystemTime::now(),
                run,
                count as usize,
                || stanzas_in(run),
                &event,
            );
        }
    }

    /// Notes a step of `stanzas`, which lie in `buffer`.
    #[inline]
    pub(crate) fn note_framed(&self, buffer: &[u8], stanzas: &[Stanza], event: impl Fn() -> Event) {
        if self.is_on() {
            self.search(SystemTime::now(), buffer, stanzas.len(), || stanzas, &event);
        }
    }

    /// Remembers `delivery` and the time, for a step that may fail.
    #[inline]
    pub(crate) fn attempt(&self, delivery: &Delivery) -> Attempt<'_> {
        Attempt(self.is_on().then(|| {
            (
                self,
                delivery.bytes.clone(),
                delivery.count,
                SystemTime::now(),
            )
        }))
    }

    #[cold]
    fn search<S: AsRef<[Stanza]>>(
        &self,
        time: SystemTime,
        buffer: &[u8],
        count: usize,
        frame: impl FnOnce() -> S,
        event: &dyn Fn() -> Event,
    ) {
        let (taps, began) = (self.taps.read(), Instant::now());
        let allowance = &self.time[usize::from(count > SHORT)];
        if !allowance.lock().is_left(began) {
            return taps
                .iter()
                .for_each(|tap| tap.recording.lock().omit(count as u64));
        }
        let (stanzas, mut said) = (frame(), None);
        for tap in &*taps {
            for stanza in tap.filter.select(buffer, stanzas.as_ref()) {
                let event = said.get_or_insert_with(event);
                let sighting =
                    || Sighting::new(time, event.clone(), buffer, stanza, tap.with_payload);
                tap.recording.lock().add(began, sighting);
            }
        }
        // A thread that was not run for a while has not used that time: no search takes longer than this.
        let longest = 100_000 * count * taps.len() + 100 * buffer.len();
        let spent = usize::try_from(began.elapsed().as_nanos()).unwrap_or(usize::MAX);
        allowance.lock().spend(spent.min(longest));
    }
}

impl Attempt<'_> {
    /// The step has been made.
    #[inline]
    pub(crate) fn note(self, event: impl Fn() -> Event) {
        if let Some((tracer, run, count, time)) = self.0 {
            tracer.search(time, &run, count as usize, || stanzas_in(&run), &event);
        }
    }
}

impl Trace {
    /// What was seen since the last call, and how many steps at most were left out. `None`: newer traces have ended it.
    pub(crate) fn take(&self) -> Option<(Vec<Sighting>, u64)> {
        Some(self.tap.upgrade()?.recording.lock().take())
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let mut taps = self.tracer.taps.write();
        taps.retain(|tap| Arc::as_ptr(tap) != self.tap.as_ptr());
        self.tracer.is_on.store(!taps.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::trace::Step;

    const STANZA: &[u8] = b"<message to='b.example'><body>secret</body></message>";

    #[tokio::test(start_paused = true)]
    async fn contract_g3_a_trace_is_bounded_whether_it_is_read_or_not() {
        let tracer = Arc::new(Tracer::default());
        let [read, unread] = [(); 2].map(|()| tracer.begin(Filter::default(), false));
        let sizes = |trace: &Trace| trace.take().map(|(seen, omitted)| (seen.len(), omitted));
        let flood = || {
            tracer.note(&STANZA.repeat(1500), 1500, || {
                Event::new(Step::Received, "")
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
    fn contract_a5_the_oldest_of_a_kind_makes_room_and_the_last_turns_off_the_light() {
        let tracer = Arc::new(Tracer::default());
        let administrator = tracer.begin(Filter::default(), true);
        let readers = [(); MOST + 1].map(|()| tracer.begin(Filter::default(), false));
        tracer.note(STANZA, 1, || Event::new(Step::Received, ""));
        assert!(readers[0].take().is_none());
        assert_eq!(readers[1].take().unwrap().0[0].payload, "");
        assert_eq!(
            administrator.take().unwrap().0[0].payload.as_bytes(),
            STANZA
        );
        drop((administrator, readers));
        assert!(!tracer.is_on());
    }
}
