//! The durations on which the failover of instances and uplinks, and a node's stop, depend.
//!
//! Assertions keep the order on which a command's lease depends. The fault campaign measures the rest.

use std::time::Duration;

use switchyard_listener::ListenerConfig;
pub(crate) use switchyard_listener::timers::COMMAND_LEASE;
use switchyard_listener::timers::{self as listener, fits, sum};
use switchyard_registry::timers::{self as registry, DEFAULT_TIMINGS};

/// How long a cluster with default timings takes to replace a failed leader.
const ELECTION: Duration = registry::election_timeout(&DEFAULT_TIMINGS);

// === Holds ===

/// The largest value of a `hold` key.
pub(crate) const MAX_HOLD_MS: u64 = registry::MAX_HOLD.as_secs() * 1000;
/// The default `hold` of an uplink. It also applies to one that is not in this node's file.
pub(crate) const UPLINK_HOLD: Duration = Duration::from_secs(30);
/// How long the instance of a broken connection is awaited. A client that is alive resumes much
/// sooner.
pub(crate) const BROKEN_HOLD: Duration = Duration::from_secs(1);
/// How long stanzas go to a command that has not connected, if another copy could take them. Most
/// commands connect sooner, and each move of a share makes its users join their rooms again.
pub(crate) const START_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The longest wait for the table to say whether the instance of an ended connection is awaited.
pub(crate) const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the router's own replies wait for their recipient. They cannot be bounced, so this
/// exceeds a usual `hold`.
pub(crate) const REPLY_HOLD: Duration = UPLINK_HOLD.saturating_mul(2);
/// How long replies wait for an uplink that this node cannot use, or that no node can open without a
/// quorum. They include the bounces that came too late for its last connection (contract U13).
pub(crate) const UPLINK_REPLY_HOLD: Duration = Duration::from_secs(900);

/// How much of an uplink's `hold` a component waits on a node that may be cut off (contract U8).
/// Some components never reconnect, so this is as long as their users can wait.
pub(crate) const fn cut_off_hold(hold: Duration) -> Duration {
    Duration::from_millis(hold.as_millis() as u64 / 3)
}

// === Admitting an instance ===

/// How long the handshake of a resumable client waits for a required uplink. It then tries again.
pub(crate) const UPLINK_PATIENCE: Duration = Duration::from_secs(1);
/// The limit for a TCP connection to one address of another node, and again for its TLS handshake.
pub(crate) const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a command's connection to a node.
pub(crate) const API_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the node of a new connection's predecessor gets to respond. A timeout makes the
/// connection a pending successor, which costs little if the node is merely slow.
pub(crate) const NODE_PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause before each probe of a node that has an instance or an uplink to take over. It lets a
/// link reconnect through a relay if a firewall rejects the direct route.
pub(crate) const NODE_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a handshake waits for the end of the connection that has its name, before it is refused
/// (contract S8).
pub(crate) const RIVAL_GRACE: Duration = Duration::from_millis(250);

// === A command's lease ===

/// The shortest hold of an instance with a lease. When its node fails, only the hold keeps its
/// rows, so that must also cover the time since the node's last renewal.
pub(crate) const MIN_COMMAND_HOLD: Duration = sum(&[COMMAND_LEASE, Duration::from_secs(5)]);
/// The time for a kicked copy to stop, if it has no lease row because it has no connector.
pub(crate) const KICK_DELAY: Duration = sum(&[listener::TERM_MARGIN, listener::KILL_RETRY]);
/// What the hold of a lease row gains while a node stops. It covers the age of the node's last
/// renewal, the new election, and the connector's time to stop its command.
pub(crate) const LEASE_EXTENSION: Duration = Duration::from_secs(10);
/// How long a row keeps its extension after a node has stopped, so that the loss of the quorum
/// shows.
pub(crate) const EXTENSION_PERIOD: Duration = Duration::from_secs(5);

const _: () = {
    // A command keeps running if its node was the leader and freezes.
    assert!(fits(
        &[
            listener::HEARTBEAT_INTERVAL,
            listener::NODE_SILENCE,
            DEFAULT_TIMINGS.propose,
            listener::TERM_MARGIN
        ],
        COMMAND_LEASE
    ));
    // C7: a command that cannot be killed keeps its lease although two nodes hang.
    assert!(fits(
        &[
            listener::EXTENSION_INTERVAL,
            listener::RENEWAL_TIMEOUT.saturating_mul(2)
        ],
        COMMAND_LEASE
    ));
    // C7: the hold under `standby` is at least 15 seconds.
    assert!(fits(&[Duration::from_secs(15)], MIN_COMMAND_HOLD));
    // A declared component is awaited until its lease has run out.
    assert!(fits(&[MIN_COMMAND_HOLD], listener::DECLARED_HOLD));
    // A row keeps its extension through two failed elections.
    assert!(fits(&[ELECTION, ELECTION], EXTENSION_PERIOD));
};

// === Links to other nodes ===

/// How long stanzas wait for a broken link before they bounce (contract D3).
pub(crate) const LINK_GRACE: Duration = Duration::from_secs(3);
/// A lease up to this long can expire before the link to its node times out.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(6);

// === Moving an uplink ===

/// The longest delay before a node asks for an uplink that is in another node's share.
pub(crate) const MAX_CLAIM_DELAY: Duration = Duration::from_millis(300);
/// How long a holder that is cut off gets to see its successor, and to suspend its connection.
pub(crate) const DISPLACE_DELAY: Duration = Duration::from_millis(300);
/// The time limit from dialling until the server has accepted the handshake.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for the server's header while another node may have a better route.
pub(crate) const QUICK_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed attempt. It leaves time for a claim and a handshake within 2 seconds of
/// the server's return.
pub(crate) const REDIAL_PAUSE: Duration = Duration::from_millis(700);
/// How long an offer waits for a successor. All other nodes may be drained or stopping.
pub(crate) const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long either node of a handover waits for the other's next step. That leaves time for a
/// second successor.
pub(crate) const HANDOVER_STEP_TIMEOUT: Duration = sum(&[
    QUICK_DIAL_TIMEOUT,
    QUICK_DIAL_TIMEOUT,
    Duration::from_secs(1),
]);
/// How long a configured uplink gets to move or reconnect before its stanzas take one that only
/// another node has configured. That node may be the one with the wrong `server`.
pub(crate) const FALLBACK_DELAY: Duration = Duration::from_secs(3);
/// How long a node must reach a server before it takes the turn from a holder that cannot. The
/// holder notices a healed network sooner.
pub(crate) const CUT_OFF_AFTER: Duration = Duration::from_secs(4);
/// The time between checks of a server that a node is waiting for.
pub(crate) const SERVER_CHECK_PAUSE: Duration = Duration::from_millis(500);
/// How long a probe is missing before `status` shows its server as silent.
pub(crate) const SERVER_SILENT: Duration = Duration::from_secs(12);

// === Stopping a node, in the order of the steps (contract S12) ===

/// How long a stopping node waits for the others to extend their lease rows. They may be dead.
pub(crate) const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping node waits for those that began before it.
pub(crate) const TURN_TIMEOUT: Duration = Duration::from_secs(4);
/// How much longer the holder of an uplink waits, for the other nodes and for its open probe, if all
/// nodes are stopping. It is taken from [`WAITING_DRAIN`].
pub(crate) const LAST_HOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node keeps its components while its uplinks move. It outlasts an offer that no node
/// takes.
pub(crate) const UPLINK_HEAD_START: Duration = sum(&[OFFER_TIMEOUT, Duration::from_secs(1)]);
/// How long the components of a stopping node may take to be flushed and closed (contract S12). It
/// covers the wait for a last ping reply, and then that of a sender which a slow destination
/// blocks.
pub(crate) const COMPONENT_DRAIN: Duration = sum(&[
    listener::LAST_REPLY_TIMEOUT,
    listener::LAST_RESPONSE_TIMEOUT,
    Duration::from_secs(1),
]);
/// How long a stopping node keeps queued stanzas for components that are away.
pub(crate) const WAITING_DRAIN: Duration = sum(&[ListenerConfig::HOLD, Duration::from_secs(1)]);
/// The same while all nodes are stopping. Bounces must leave before the last uplink closes.
pub(crate) const FINAL_WAITING_DRAIN: Duration = Duration::from_millis(500);
/// How long the links of a stopping node may take to flush.
pub(crate) const LINK_DRAIN: Duration = Duration::from_secs(3);
/// How long a node that starts or stops waits for a disk that may have stalled.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use switchyard_registry::Timings;
    use switchyard_registry::keepalive::PEER_SILENCE;

    use super::*;

    /// A grid over the leases and election timeouts that `[cluster]` accepts, with its edges.
    fn allowed_timings() -> impl Iterator<Item = Timings> {
        let longest = Duration::from_secs(600);
        let elections = (40..10_000)
            .step_by(20)
            .chain((10_000..=240_000).step_by(1000));
        elections
            .map(Duration::from_millis)
            .flat_map(move |election| {
                let leases =
                    std::iter::successors(Some(registry::min_lease(election)), move |lease| {
                        (*lease < longest).then(|| longest.min(*lease * 21 / 20))
                    });
                leases.map(move |lease| Timings {
                    lease,
                    election_max: election / 2,
                    ..DEFAULT_TIMINGS
                })
            })
    }

    /// The longest lease that a node can grant just before it renews its own.
    fn grantable(hold: Duration, timings: &Timings) -> Duration {
        timings.lease - registry::renewal_interval(timings.lease)
            + registry::hold_after_lease(hold, timings)
    }

    #[test]
    fn contract_c7_a_command_can_start_and_change_nodes_under_all_timings() {
        assert!(grantable(MIN_COMMAND_HOLD, &DEFAULT_TIMINGS) >= COMMAND_LEASE);
        let needed =
            listener::HEARTBEAT_INTERVAL + listener::NODE_SILENCE + listener::MIN_COMMAND_LEASE;
        for timings in allowed_timings() {
            assert!(
                grantable(MIN_COMMAND_HOLD, &timings) > needed,
                "{timings:?}"
            );
        }
    }

    #[test]
    fn contract_c7_a_command_outlasts_a_restart_within_any_hold_under_default_timings() {
        for seconds in MIN_COMMAND_HOLD.as_secs()..=registry::MAX_HOLD.as_secs() {
            let hold = Duration::from_secs(seconds);
            let lease = grantable(hold + LEASE_EXTENSION, &DEFAULT_TIMINGS);
            assert!(lease > hold + ELECTION + listener::TERM_MARGIN, "{hold:?}");
        }
    }

    #[test]
    fn only_a_short_lease_can_expire_before_the_link_times_out() {
        for Timings { lease, .. } in allowed_timings() {
            let soonest = lease - registry::renewal_interval(lease);
            let expires_first = soonest <= PEER_SILENCE;
            assert_eq!(expires_first, lease <= SHORT_LEASE, "{lease:?}");
        }
    }
}
