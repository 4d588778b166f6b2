//! Delays the `uplink_up` of a silent connection until its server responds. The table lists it as
//! open as soon as packets get through, which can be minutes earlier. No I/O.

use std::time::SystemTime;

use switchyard_listener::system::HashMap;
use switchyard_registry::{Delta, FullRow, TableChange, UplinkTopic};

use super::event::EventKind;
use super::proto::Event;
use crate::units::unix_millis;

/// The node, the server and the domain.
type HeldUplink = [String; 3];

/// The silent connections, each with the event that waits for its server.
#[derive(Default)]
pub(super) struct Silences(HashMap<HeldUplink, Option<Event>>);

impl Silences {
    /// Takes the `events` of `delta`, and returns those to record now.
    pub(super) fn apply(
        &mut self,
        delta: &Delta,
        events: Vec<Event>,
        now: SystemTime,
    ) -> Vec<Event> {
        let mut due = Vec::new();
        for event in events {
            let key = [&event.node, &event.address, &event.domain].map(String::clone);
            match self.0.get_mut(&key) {
                Some(waiting) if event.is(EventKind::UplinkUp) => *waiting = Some(event),
                Some(waiting) => due.extend(waiting.take().into_iter().chain([event])),
                None => due.push(event),
            }
        }
        for change in &delta.changes {
            match change {
                TableChange::Added(row) => self.0.extend(key_of(row).map(|key| (key, None))),
                TableChange::Removed(row) => {
                    let waiting = key_of(row).and_then(|key| self.0.remove(&key)?);
                    let time_ms = unix_millis(now);
                    due.extend(waiting.map(|event| Event { time_ms, ..event }));
                }
                _ => {}
            }
        }
        due
    }
}

/// `None` unless `row` marks a silent connection (`docs/internals/uplinks.md`).
fn key_of(row: &FullRow) -> Option<HeldUplink> {
    let uplink = UplinkTopic::Silent.uplink_in(&row.registration.name)?;
    Some([&*row.node_name, uplink.server, uplink.domain].map(str::to_owned))
}
