//! The durations on which failover depends, on one connection and in the connector.
//!
//! Assertions keep the order on which a command's lease depends. The fault campaign measures the rest.

use std::time::Duration;

/// The time that `steps` take one after another.
#[must_use]
pub const fn sum(steps: &[Duration]) -> Duration {
    match steps {
        [] => Duration::ZERO,
        [first, rest @ ..] => first.saturating_add(sum(rest)),
    }
}

/// Whether `steps`, one after another, take at most `limit`.
#[must_use]
pub const fn fits(steps: &[Duration], limit: Duration) -> bool {
    sum(steps).as_nanos() <= limit.as_nanos()
}

// === Any stream ===

/// The default `state_timeout`, which bounds a component's login (contract S7).
pub const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time without output, unless a listener sets `keepalive`. Some libraries end a stream
/// after a minute without input.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(30);
/// How long a peer may accept no bytes, unless a listener sets `write_timeout`.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time between two looks at what a peer's TCP has acknowledged.
pub(crate) const TCP_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// An instance whose TCP acknowledges nothing for this long cannot replace another.
pub(crate) const TCP_SILENCE: Duration = Duration::from_secs(1);
/// How long a replaceable instance's TCP may acknowledge nothing, from the first sample that awaits
/// that.
pub(crate) const TCP_ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// The extra time for a host that sends packets, but acknowledges none although its window is open.
/// It may only be short of memory.
pub(crate) const ONE_WAY_GRACE: Duration = Duration::from_secs(5);

// === Holds ===

/// The default `hold` of a `[[component]]`. That of a listener is the released
/// `ListenerConfig::HOLD`.
pub const DECLARED_HOLD: Duration = Duration::from_secs(15);

// === Closing a stream ===

/// How long a peer gets to read the remaining output (contract P2).
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long its TCP then gets to acknowledge that output.
pub(crate) const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// A client must respond to `<move/>` within this time after its last input.
pub(crate) const MOVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping node waits for a component's last input.
pub const LAST_INPUT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the node then waits for the responses. The bounces of a receiver that does not read
/// come only after both of its timeouts.
pub const LAST_RESPONSE_TIMEOUT: Duration =
    sum(&[FLUSH_TIMEOUT, FINAL_ACK_TIMEOUT, Duration::from_secs(2)]);
/// How long a stopping node keeps an inbound s2s stream whose stanzas wait for their receiver.
pub const S2S_HANDOVER_TIMEOUT: Duration = Duration::from_secs(6);

// === Pings of components ===

/// The default `ping_timeout` of a `[[component]]`.
pub(crate) const DEFAULT_PING_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between pings under light traffic, after an initial burst.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between pings without traffic.
pub(crate) const MAX_IDLE_PING_INTERVAL: Duration = Duration::from_secs(2);
/// A ping is overdue after this time.
pub(crate) const PING_GRACE: Duration = Duration::from_secs(1);
/// The time between two checks of whether an instance has siblings.
pub(crate) const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping node waits for a last reply (contract B6).
pub const LAST_REPLY_TIMEOUT: Duration = Duration::from_secs(12);

// === Probes of an uplink's server ===

/// The shortest time between two probes, and the time between two checks for silence.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between probes while nothing is written and none is missing.
pub const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// A probe is overdue after this time.
pub(crate) const PROBE_GRACE: Duration = Duration::from_secs(2);
/// A shorter silence is not reported.
pub(crate) const REPORTED_SILENCE: Duration = Duration::from_secs(5);
/// A silence is reported within this time of its start.
pub const MAX_REPORT_DELAY: Duration =
    sum(&[IDLE_PROBE_INTERVAL, REPORTED_SILENCE, PROBE_INTERVAL]);
/// A server without a backlog is down when a probe has been missing for this long.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(24);
/// The limit to which a backlog extends that time.
pub(crate) const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(600);
/// A server that neither reads nor sends for this long is overdue, whatever its backlog.
pub(crate) const MAX_SERVER_STALL: Duration = sum(&[IDLE_PROBE_INTERVAL, PROBE_TIMEOUT]);
/// How long the connection to a silent server is kept. Linux gives up a direct connection after
/// about this time.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(930);

// === How a connector notices a failed node ===

/// The time between a node's heartbeats to a resumable client.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(450);
/// A longer gap between heartbeats, or checks of the timeout, means that this process was not
/// running.
pub(crate) const OWN_STALL: Duration = Duration::from_secs(1);
/// A connector suspects a node that has sent nothing for this long.
pub(crate) const NODE_SUSPECTED: Duration = Duration::from_millis(1400);
/// How long the connector then waits. The time starts when it has noticed, so its own pause does
/// not count against the node.
pub(crate) const SUSPICION_TIMEOUT: Duration = Duration::from_millis(600);
/// A node is silent after this time. Input after a longer gap has been delayed, or has waited for a
/// frozen connector.
pub const NODE_SILENCE: Duration = sum(&[NODE_SUSPECTED, SUSPICION_TIMEOUT]);
/// Leaving a node bounces the stanzas in flight, so a shorter loss of quorum is ignored.
pub(crate) const MIN_ISOLATION: Duration = Duration::from_millis(400);
/// A node that has just accepted a connection had a quorum, and may only have yet to renew its lease. It
/// also needs this time to find a hung component behind with its replies, and so to bounce its stanzas.
pub(crate) const MIN_STAY: Duration = sum(&[PING_INTERVAL, PING_GRACE]);
/// How long an `<isolated/>` counts unless the node repeats it.
pub(crate) const ISOLATION_EXPIRY: Duration = Duration::from_millis(1200);

// === The connector's attempts ===

/// The delay before a login tries the next node in parallel.
pub(crate) const FIRST_ATTEMPT_DELAY: Duration = Duration::from_millis(500);
/// The delay before a resumption does so.
pub const RESUME_ATTEMPT_DELAY: Duration = Duration::from_millis(150);
/// The first pause after all nodes have been tried. It doubles with each round.
pub(crate) const MIN_SEARCH_PAUSE: Duration = Duration::from_millis(25);
/// The longest such pause.
pub const MAX_SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// The limit for TCP, TLS and the stream headers together.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node gets to commit a handshake or a release, for which it may await an election.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// A handshake's timeout doubles each time it expires, up to this.
pub(crate) const MAX_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one node gets to renew the lease of a command that cannot be killed.
pub const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a refusal waits for the nodes that are unavailable, which may be restarting.
pub(crate) const REFUSAL_GRACE: Duration = Duration::from_secs(5);
/// The same for a conflict that follows from the cluster's state, and hardly from one node's file.
pub(crate) const CONFLICT_GRACE: Duration = Duration::from_secs(1);
/// A node that has refused is tried again after this time, because it may have been reloaded.
pub(crate) const REFUSAL_RETRY: Duration = Duration::from_secs(2);

// === The connector's command ===

/// The time between SIGTERM and SIGKILL for a planned stop.
pub(crate) const PLANNED_GRACE: Duration = Duration::from_secs(5);
/// The time between them for any other stop.
pub(crate) const URGENT_GRACE: Duration = Duration::from_millis(1500);
/// SIGKILL is sent at least this long before the lease ends.
pub(crate) const KILL_MARGIN: Duration = Duration::from_millis(500);
/// SIGTERM is sent this long before the lease ends.
pub const TERM_MARGIN: Duration = sum(&[URGENT_GRACE, KILL_MARGIN]);
/// How long a process may take to exit after SIGKILL, and the pause before the next attempt.
pub const KILL_RETRY: Duration = Duration::from_secs(1);
/// How long a command may run without news from a node. A standby waits this long for a connector
/// that is cut off.
pub const COMMAND_LEASE: Duration = Duration::from_secs(10);
/// A command does not start on a shorter lease.
pub const MIN_COMMAND_LEASE: Duration = sum(&[TERM_MARGIN, Duration::from_secs(1)]);
/// How often to read the clock while a command runs under a lease.
pub const SUSPEND_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a node has refused a resumption, and so extended the lease.
pub const EXTENSION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping connector lets its instance drain.
pub(crate) const DRAIN_LIMIT: Duration = Duration::from_secs(10);
/// How long the node may exceed that.
pub(crate) const DRAIN_SLACK: Duration = Duration::from_secs(2);
/// How long a connector that is shutting down tries to release its instance.
pub(crate) const RELEASE_LIMIT: Duration = Duration::from_secs(3);
/// How long a stopping connector tries to hand the waiting stanzas to a node.
pub(crate) const SESSION_STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping connector waits for its sessions.
pub(crate) const CONNECTOR_STOP_TIMEOUT: Duration =
    sum(&[SESSION_STOP_TIMEOUT, Duration::from_secs(2)]);

const _: () = {
    // A command that has just started survives one late heartbeat.
    assert!(fits(
        &[HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL, TERM_MARGIN],
        MIN_COMMAND_LEASE
    ));
    // C7: the watchdog, which has half the margin, reads the clock in time.
    assert!(fits(
        &[SUSPEND_CHECK_INTERVAL.saturating_mul(2)],
        KILL_MARGIN
    ));
    // A connector stops within the 30 seconds that the files in deploy/ allow.
    assert!(fits(
        &[
            DRAIN_LIMIT,
            DRAIN_SLACK,
            PLANNED_GRACE,
            KILL_RETRY,
            RELEASE_LIMIT
        ],
        Duration::from_secs(30)
    ));
};
