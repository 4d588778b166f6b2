use std::collections::VecDeque;
use std::time::Duration;

use switchyard_listener::Holdup;
use tokio::time::Instant;

use super::connection::{Kind, Reading};
use crate::units::millis;

/// The same is said of the same name once in this time, however often that connects...
const AGAIN: Duration = Duration::from_secs(60);
/// ...and so many lines are written in it of those who are slow, and as many of those who flood.
const LINES: usize = 20;

/// Names in the log who is slow and who floods.
#[derive(Debug, Default)]
pub(super) struct Complaints {
    components: [Named; 2],
    /// Strangers can be slow at will, and take no line from a component.
    others: [Named; 2],
}

/// Who was named lately, the earliest first.
#[derive(Debug, Default)]
struct Named(VecDeque<(Instant, Box<str>)>);

impl Complaints {
    pub(super) fn log(&mut self, now: Instant, troubled: &[Reading]) {
        for (named, is_component) in [(&mut self.components, true), (&mut self.others, false)] {
            let those = troubled
                .iter()
                .filter(|it| (it.who.kind == Kind::Component) == is_component);
            let [slow, floods] = named;
            slow.log(
                now,
                those.clone().filter_map(|it| Some((it.slow_since?, it))),
                log_slow,
            );
            floods.log(
                now,
                those.filter_map(|it| Some((it.floods_since?, it))),
                log_flood,
            );
        }
    }
}

impl Named {
    /// Has `line` written for those whose turn it is, of whom each is in trouble since some time. What is new goes first.
    fn log<'a>(
        &mut self,
        now: Instant,
        troubled: impl Iterator<Item = (Instant, &'a Reading)>,
        line: fn(&Reading, u64, usize),
    ) {
        let mut troubled: Vec<_> = troubled.collect();
        troubled.sort_by_key(|(since, _)| now - *since);
        for (since, reading) in troubled
            .iter()
            .filter(|(_, it)| self.admit(now, &it.who.name))
        {
            line(reading, (now - *since).as_secs(), troubled.len() - 1);
        }
    }

    fn admit(&mut self, now: Instant, name: &str) -> bool {
        while self.0.pop_front_if(|(at, _)| now - *at >= AGAIN).is_some() {}
        let is_due = self.0.len() < LINES && self.0.iter().all(|(_, named)| **named != *name);
        if is_due {
            self.0.push_back((now, name.into()));
        }
        is_due
    }
}

fn log_slow(it: &Reading, for_s: u64, others: usize) {
    let (name, peer) = (&it.who.name, address(it));
    let (waiting_bytes, bytes_per_s) = (it.backlog.bytes, it.rates.bytes_out as u64);
    let oldest_ms = it.backlog.oldest.map(|oldest| millis(oldest.elapsed()));
    match it.who.kind {
        Kind::Component => tracing::warn!(
            event = "component_slow",
            domain = %name, %peer, for_s, waiting_bytes, oldest_ms, bytes_per_s, others, "Component is slow"
        ),
        kind => tracing::warn!(
            event = "connection_slow",
            %kind, %name, %peer, for_s, waiting_bytes, oldest_ms, bytes_per_s, others, "Connection is slow"
        ),
    }
}

fn log_flood(it: &Reading, for_s: u64, others: usize) {
    let (domain, peer) = (&it.who.name, address(it));
    let [stanzas_per_s, bytes_per_s, refused_per_s] =
        [it.rates.stanzas_in, it.rates.bytes_in, it.rates.refused].map(|it| it as u64);
    let shaped = it.rates.is_held() && it.meter.holdup() == Some(Holdup::Shaper);
    match it.who.kind {
        Kind::Component => tracing::warn!(
            event = "component_flooding",
            %domain, %peer, for_s, stanzas_per_s, bytes_per_s, refused_per_s, shaped, others, "Component floods"
        ),
        _ => tracing::warn!(
            event = "server_flooding",
            %domain, %peer, for_s, stanzas_per_s, bytes_per_s, refused_per_s, shaped, others, "Server floods"
        ),
    }
}

fn address(reading: &Reading) -> Box<str> {
    reading
        .meter
        .endpoint()
        .map(|it| it.address)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_a_name_has_a_line_in_a_minute_and_all_have_twenty() {
        let (mut named, start) = (Named::default(), Instant::now());
        let mut lines = |second, names| {
            let now = start + Duration::from_secs(second);
            (0..names)
                .filter(|name: &u32| named.admit(now, &name.to_string()))
                .count()
        };
        assert_eq!(
            [
                lines(0, 1),
                lines(1, 1),
                lines(2, 1000),
                lines(59, 1000),
                lines(60, 1)
            ],
            [1, 0, 19, 0, 1]
        );
    }
}
