use std::time::Duration;

use switchyard_registry::Timings;

use crate::config::reading::{Parsed, Section, Value, integer};

/// Reads from `[cluster]` how soon a node that is silent is given up, and a leader replaced, and checks the keys
/// against each other.
pub(super) fn read(section: &mut Section<'_>) -> Timings {
    let default = Timings::default();
    let mut get = |key, default| section.optional(key, millis).unwrap_or(default);
    let lease = get("lease", default.lease);
    let heartbeat = get("heartbeat", default.heartbeat);
    let shortest = get(
        "election_timeout_min",
        default.election_max + default.election_min,
    );
    let longest = get("election_timeout_max", 2 * default.election_max);
    check_election(section, heartbeat, shortest, longest);
    check_lease(section, lease, longest);
    // Raft is silent for its longest timeout first, and then for a random time between the two.
    let election_max = longest / 2;
    Timings {
        lease,
        heartbeat,
        election_min: shortest.saturating_sub(election_max),
        election_max,
        ..default
    }
}

fn check_election(
    section: &Section<'_>,
    heartbeat: Duration,
    shortest: Duration,
    longest: Duration,
) {
    // That random time must have room for two heartbeats.
    let least = longest / 2 + 2 * heartbeat;
    if shortest >= longest {
        let message = format!(
            "must be shorter than cluster.election_timeout_max, {} ms: simultaneous elections split the vote",
            longest.as_millis()
        );
        section.error_at_key("election_timeout_min", &message);
    } else if shortest < least {
        let message = format!(
            "must be at least {} ms: half of cluster.election_timeout_max plus twice \
             cluster.heartbeat, so that one lost heartbeat starts no election; \
             or shorten cluster.heartbeat",
            least.as_millis()
        );
        section.error_at_key("election_timeout_min", &message);
    }
}

fn check_lease(section: &Section<'_>, lease: Duration, longest: Duration) {
    // A node renews after a third; each attempt takes a sixth, and a twentieth passes between
    // two. What is left must be longer than an election.
    let least = longest * 5 / 2;
    if lease < least {
        let message = format!(
            "must be at least {} ms, two and a half times cluster.election_timeout_max, or \
             live nodes are declared dead during an election; or shorten \
             cluster.election_timeout_max",
            least.as_millis()
        );
        section.error_at_key("lease", &message);
    }
}

/// Milliseconds, from 10 to ten minutes.
fn millis(value: Value<'_>) -> Parsed<Duration> {
    Ok(Duration::from_millis(integer(10..=600_000)(value)?))
}
