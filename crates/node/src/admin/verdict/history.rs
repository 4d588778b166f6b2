//! What a domain's events say about its instances.

use std::time::Duration;

use switchyard_listener::system::{HashMap, HashSet};

use super::ending::EndKind;
use crate::events::EventKind;
use crate::events::proto::Event;

/// Older ends are not part of a loop.
const WINDOW: Duration = Duration::from_secs(120);
/// A loop is over when the copy that followed the last end has run for this long.
const SETTLED: Duration = Duration::from_secs(10);
const LOOP_CRASHES: usize = 3;
/// Orderly closes are a loop only if there are more than this many for each copy.
const CLOSES_PER_COPY: usize = 5;

#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    /// Oldest first.
    pub(super) ends: Vec<InstanceEnd>,
    /// In milliseconds since 1970.
    pub(crate) last_takeover_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InstanceEnd {
    pub(super) kind: EndKind,
    pub(super) age: Duration,
    pub(super) cause: String,
    /// The instance had started within [`WINDOW`].
    was_new: bool,
    /// The age of the first instance that started afterwards.
    successor_age: Option<Duration>,
}

impl History {
    /// `events` are those of one domain, oldest first.
    pub(crate) fn new(events: &[Event], now_ms: u64) -> Self {
        let (mut history, mut new, mut ends) =
            (Self::default(), HashSet::default(), HashMap::default());
        for event in events {
            let age = Duration::from_millis(now_ms.saturating_sub(event.time_ms));
            if let Some(kind) = event.end_kind() {
                ends.insert(&event.instance, history.ends.len());
                history.ends.push(InstanceEnd {
                    kind,
                    age,
                    cause: event.cause.clone(),
                    was_new: new.contains(&event.instance),
                    successor_age: None,
                });
            } else if event.is(EventKind::Connected) {
                new.extend((age < WINDOW).then_some(&event.instance));
                if let Some(end) = history.ends.last_mut() {
                    end.successor_age.get_or_insert(age);
                }
            } else if event.is(EventKind::Resumed) {
                // Only the connection had ended.
                if let Some(index) = ends.remove(&event.instance) {
                    history.ends[index].kind = EndKind::External;
                }
            } else if event.is(EventKind::Takeover) {
                history.last_takeover_ms = Some(event.time_ms);
            }
        }
        history
    }

    /// The number of ends in a crash loop of `copies`, and the last of them. A rolling restart ends
    /// each copy once, and none of their replacements.
    pub(super) fn crash_loop(&self, copies: usize) -> Option<(usize, &InstanceEnd)> {
        let counts = |end: &&InstanceEnd| end.age < WINDOW && end.kind != EndKind::External;
        let recent: Vec<_> = self.ends.iter().filter(counts).collect();
        let mut crashes = recent.clone();
        crashes.retain(|end| end.kind == EndKind::Crash);
        let ends = if recent.len() > CLOSES_PER_COPY * copies.max(1) {
            recent
        } else if crashes.len() >= LOOP_CRASHES && crashes.iter().any(|end| end.was_new) {
            crashes
        } else {
            return None;
        };
        let last = *ends.last()?;
        (last.successor_age.unwrap_or(last.age) < SETTLED).then_some((ends.len(), last))
    }
}
