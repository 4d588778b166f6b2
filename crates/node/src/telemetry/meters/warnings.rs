//! Rate-limited log warnings about slow and flooding connections.

use std::collections::VecDeque;
use std::time::Duration;

use switchyard_listener::BlockReason;
use tokio::time::Instant;

use super::connection::{ConnectionKind, ConnectionStats};
use crate::units::millis;

/// Each kind of warning is logged once per name in this time, even across reconnects.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of warnings of each kind per [`REPEAT_INTERVAL`].
const MAX_LINES: usize = 20;

/// Logs slow and flooding connections. Each pair of limiters has one for either kind of warning.
#[derive(Debug, Default)]
pub(super) struct WarningLog {
    components: [WarningLimiter; 2],
    /// Limited separately, so that a deliberately slow remote server cannot suppress warnings about
    /// components.
    others: [WarningLimiter; 2],
}

/// The names logged recently, oldest first.
#[derive(Debug, Default)]
struct WarningLimiter(VecDeque<(Instant, Box<str>)>);

impl WarningLog {
    pub(super) fn log(&mut self, now: Instant, flagged: &[ConnectionStats]) {
        for (limiter, is_component) in [(&mut self.components, true), (&mut self.others, false)] {
            let group = flagged
                .iter()
                .filter(|it| (it.observer.kind == ConnectionKind::Component) == is_component);
            let [slow, floods] = limiter;
            slow.log(
                now,
                group.clone().filter_map(|it| Some((it.slow_since?, it))),
                log_slow,
            );
            floods.log(
                now,
                group.filter_map(|it| Some((it.floods_since?, it))),
                log_flood,
            );
        }
    }
}

impl WarningLimiter {
    /// Calls `line` for the connections that the limit admits. Each comes with the start of its
    /// problem, and the most recent problem is logged first.
    fn log<'a>(
        &mut self,
        now: Instant,
        flagged: impl Iterator<Item = (Instant, &'a ConnectionStats)>,
        line: fn(&ConnectionStats, u64, usize),
    ) {
        let mut flagged: Vec<_> = flagged.collect();
        flagged.sort_by_key(|(since, _)| now - *since);
        for (since, stats) in flagged
            .iter()
            .filter(|(_, it)| self.admit(now, &it.observer.name))
        {
            line(stats, (now - *since).as_secs(), flagged.len() - 1);
        }
    }

    fn admit(&mut self, now: Instant, name: &str) -> bool {
        while self
            .0
            .pop_front_if(|(at, _)| now - *at >= REPEAT_INTERVAL)
            .is_some()
        {}
        let is_due =
            self.0.len() < MAX_LINES && self.0.iter().all(|(_, limiter)| **limiter != *name);
        if is_due {
            self.0.push_back((now, name.into()));
        }
        is_due
    }
}

fn log_slow(it: &ConnectionStats, for_s: u64, others: usize) {
    let (name, peer) = (&it.observer.name, address(it));
    let (waiting_bytes, bytes_per_s) = (it.backlog.bytes, it.rates.bytes_out as u64);
    let oldest_ms = it.backlog.oldest.map(|oldest| millis(oldest.elapsed()));
    match it.observer.kind {
        ConnectionKind::Component => tracing::warn!(
            event = "component_slow",
            domain = %name, %peer, for_s, waiting_bytes, oldest_ms, bytes_per_s, others, "Component is slow"
        ),
        kind => tracing::warn!(
            event = "connection_slow",
            %kind, %name, %peer, for_s, waiting_bytes, oldest_ms, bytes_per_s, others, "Connection is slow"
        ),
    }
}

fn log_flood(it: &ConnectionStats, for_s: u64, others: usize) {
    let (domain, peer) = (&it.observer.name, address(it));
    let [stanzas_per_s, bytes_per_s, refused_per_s] =
        [it.rates.stanzas_in, it.rates.bytes_in, it.rates.refused].map(|it| it as u64);
    let shaped = it.rates.is_held() && it.meter.block_reason() == Some(BlockReason::Shaper);
    match it.observer.kind {
        ConnectionKind::Component => tracing::warn!(
            event = "component_flooding",
            %domain, %peer, for_s, stanzas_per_s, bytes_per_s, refused_per_s, shaped, others, "Component floods"
        ),
        _ => tracing::warn!(
            event = "server_flooding",
            %domain, %peer, for_s, stanzas_per_s, bytes_per_s, refused_per_s, shaped, others, "Server floods"
        ),
    }
}

fn address(stats: &ConnectionStats) -> Box<str> {
    stats
        .meter
        .endpoint()
        .map(|it| it.address)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_warnings_are_limited_per_name_and_in_total() {
        let (mut limiter, start) = (WarningLimiter::default(), Instant::now());
        let mut lines = |second, names| {
            let now = start + Duration::from_secs(second);
            (0..names)
                .filter(|name: &u32| limiter.admit(now, &name.to_string()))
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
