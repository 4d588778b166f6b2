//! Detects peers that are too far away for `cluster.heartbeat`, which openraft also uses as the
//! replication deadline.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::core::Core;
use crate::Timings;
use crate::log_limit::LogLimit;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The fastest of these probes counts, so that connection setup or a short stall is not reported as
/// distance.
const PROBES: usize = 4;

/// Measures the round trip to the members that `suspects` returns, and reports slow ones in the log
/// and in the cluster status. Never returns.
pub(crate) async fn watch_round_trips(core: Core, suspects: impl Fn() -> BTreeSet<u64>) {
    let log = LogLimit::default();
    let core = &core;
    loop {
        sleep(CHECK_INTERVAL).await;
        let peers = suspects().into_iter().filter(|id| *id != core.id().0);
        let probes = peers.map(|id| async move { Some((slow_round_trip(core, id).await?, id)) });
        let Some((round_trip, id)) = join_all(probes).await.into_iter().flatten().max() else {
            *core.latency_warning.lock() = None;
            continue;
        };
        let peer = core.name_of(id).unwrap_or_default();
        let round_trip_ms = round_trip.as_millis();
        let heartbeat_ms = core.config.timings.heartbeat.as_millis();
        let remedy = remedy(round_trip, &core.config.timings);
        if log.admit().is_some() {
            tracing::warn!(
                event = "peer_round_trip_high",
                peer,
                round_trip_ms,
                heartbeat_ms,
                remedy,
                "Round trip to a peer is too long for cluster.heartbeat, so Raft replication times out"
            );
        }
        *core.latency_warning.lock() = Some(format!(
            "the round trip to {peer} takes {round_trip_ms} ms, and Raft replication times out after \
             cluster.heartbeat ({heartbeat_ms} ms): {remedy}"
        ));
    }
}

/// The round trip to a member, if it responds and leaves less than a tenth of the deadline for
/// writing the log.
async fn slow_round_trip(core: &Core, id: u64) -> Option<Duration> {
    let mut fastest = Duration::MAX;
    for _ in 0..PROBES {
        let start = Instant::now();
        core.probe_member(id).await.ok()?;
        fastest = fastest.min(start.elapsed());
        if fastest < core.config.timings.heartbeat * 9 / 10 {
            return None;
        }
    }
    Some(fastest)
}

/// Names all four timings, because the configuration rejects a longer heartbeat on its own.
fn remedy(round_trip: Duration, timings: &Timings) -> String {
    let heartbeat = (2 * round_trip.as_millis()).next_multiple_of(250);
    format!(
        "set heartbeat = {heartbeat}, election_timeout_min = {}, election_timeout_max = {}, lease = {} in [cluster] on \
         every node and restart them",
        6 * heartbeat,
        8 * heartbeat,
        timings.lease.as_millis().max(20 * heartbeat),
    )
}
