//! The durations on which the failover of instances and uplinks, and a node's stop, depend.
//!
//! Each section ends with the order that its durations must keep, also against those of the other
//! crates and the figures of the contract. The tests check what depends on the configuration.

use std::time::Duration;

use switchyard_listener::ListenerConfig;
pub(crate) use switchyard_listener::timers::COMMAND_LEASE;
use switchyard_listener::timers::{self as listener, fits, sum};
use switchyard_registry::keepalive::PEER_SILENCE;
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

const _: () = {
    // A component on a node that is cut off has 10 of its users' 30 seconds to come back elsewhere.
    assert!(fits(
        &[DEFAULT_TIMINGS.lease, cut_off_hold(UPLINK_HOLD)],
        Duration::from_secs(20)
    ));
    // A connector resumes within a listener's hold if its node was the leader and freezes.
    assert!(fits(
        &[listener::NODE_SILENCE, ELECTION, listener::MAX_SEARCH_PAUSE],
        ListenerConfig::HOLD
    ));
    // A declared component's stanzas outlast the lease of a dead leader.
    assert!(fits(
        &[ELECTION, DEFAULT_TIMINGS.lease],
        listener::DECLARED_HOLD
    ));
    // A connector tries a second node while its broken connection is awaited.
    assert!(fits(
        &[listener::MAX_SEARCH_PAUSE, listener::RESUME_ATTEMPT_DELAY],
        BROKEN_HOLD
    ));
    // C3: a broken connection is awaited for at most a second.
    assert!(fits(&[BROKEN_HOLD], Duration::from_secs(1)));
    // A reply outlasts the stanzas for its recipient.
    assert!(fits(
        &[listener::DECLARED_HOLD, DEPARTURE_TIMEOUT],
        REPLY_HOLD
    ));
    // U13: a bounce waits 15 minutes for the next connection.
    assert!(fits(&[Duration::from_secs(900)], UPLINK_REPLY_HOLD));
};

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

const _: () = {
    // A component is told why its registration failed.
    assert!(fits(
        &[NODE_PROBE_TIMEOUT, RIVAL_GRACE, DEFAULT_TIMINGS.propose],
        listener::NEGOTIATION_TIMEOUT
    ));
    // A connector waits as long as its node does.
    assert!(fits(
        &[UPLINK_PATIENCE, DEFAULT_TIMINGS.propose],
        listener::COMMIT_TIMEOUT
    ));
};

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

const _: () = {
    // A dead node's link gives up within the default lease.
    assert!(fits(&[PEER_SILENCE, LINK_GRACE], DEFAULT_TIMINGS.lease));
};

// === Moving an uplink ===

/// A holder gives up its uplinks this long before its lease ends, to write their last bounces.
pub(crate) fn uplink_lease_margin(lease: Duration) -> Duration {
    lease / 24
}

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
/// How long stanzas wait for those on the former holder, which may be frozen or unable to withdraw
/// its row.
pub(crate) const BACKLOG_HEAD_START: Duration = Duration::from_secs(2);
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
/// How long a refused node keeps the turn. Then the others try again, also those of release 0.2.0.
pub(crate) const REFUSED_TURN: Duration = Duration::from_secs(300);

const _: () = {
    // B4: a holder whose port refuses connections is replaced within a second.
    assert!(fits(
        &[NODE_PROBE_INTERVAL, MAX_CLAIM_DELAY],
        Duration::from_secs(1)
    ));
    // B4: that takes 3 seconds if it was the leader.
    assert!(fits(
        &[ELECTION, NODE_PROBE_INTERVAL, MAX_CLAIM_DELAY],
        Duration::from_secs(3)
    ));
    // A configured uplink survives an election without a fallback.
    assert!(fits(
        &[ELECTION, REDIAL_PAUSE, MAX_CLAIM_DELAY],
        FALLBACK_DELAY
    ));
    // B4: a backlog's head start is at most 2 seconds.
    assert!(fits(&[BACKLOG_HEAD_START], Duration::from_secs(2)));
    // U14: a node that gets no header delays a failover by at most 2 seconds.
    assert!(fits(&[QUICK_DIAL_TIMEOUT], Duration::from_secs(2)));
    // A successor claims an offer before that ends.
    assert!(fits(&[MAX_CLAIM_DELAY], OFFER_TIMEOUT));
    // U14: a holder whose packets are lost is replaced within 15 seconds.
    assert!(fits(
        &[
            listener::MAX_REPORT_DELAY,
            SERVER_CHECK_PAUSE,
            CUT_OFF_AFTER,
            DISPLACE_DELAY
        ],
        Duration::from_secs(15)
    ));
    // A9: a silent server shows within 20 seconds.
    assert!(fits(
        &[
            listener::IDLE_PROBE_INTERVAL,
            SERVER_SILENT,
            listener::PROBE_INTERVAL
        ],
        Duration::from_secs(20)
    ));
    // U1: a refused node keeps the turn for no more than 5 minutes.
    assert!(fits(&[REFUSED_TURN], Duration::from_secs(300)));
    // Stanzas outlast the slowest failover of their uplink.
    assert!(fits(
        &[
            ELECTION,
            DEFAULT_TIMINGS.lease,
            MAX_CLAIM_DELAY,
            DIAL_TIMEOUT
        ],
        UPLINK_HOLD
    ));
};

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

const _: () = {
    // S12: a node waits up to 4 seconds for those that are already stopping.
    assert!(fits(&[TURN_TIMEOUT], Duration::from_secs(4)));
    assert!(fits(
        &[LAST_HOLDER_TIMEOUT, FINAL_WAITING_DRAIN],
        WAITING_DRAIN
    ));
    // A component that sends until the end gets its responses.
    assert!(fits(
        &[
            UPLINK_HEAD_START,
            listener::LAST_INPUT_TIMEOUT,
            listener::LAST_RESPONSE_TIMEOUT
        ],
        COMPONENT_DRAIN
    ));
    // F3: a server's stream outlasts a component that reconnects within the default hold.
    assert!(fits(&[WAITING_DRAIN], listener::S2S_HANDOVER_TIMEOUT));
    assert!(fits(
        &[UPLINK_HEAD_START, listener::S2S_HANDOVER_TIMEOUT],
        COMPONENT_DRAIN
    ));
    // An undrain waits for the drain before it.
    assert!(fits(&[COMPONENT_DRAIN], registry::UNDRAIN_TIMEOUT));
    // J4: the file of joins delays a stop by at most 5 seconds.
    assert!(fits(&[SAVE_TIMEOUT], Duration::from_secs(5)));
    // The waits until the files are saved fit in the 60 seconds that deploy/ allows. Links and s2s
    // streams drain twice each. Bouncing the queues and leaving the cluster take further time.
    assert!(fits(
        &[
            ANNOUNCEMENT_TIMEOUT,
            TURN_TIMEOUT,
            registry::TRANSFER_TIMEOUT,
            COMPONENT_DRAIN,
            WAITING_DRAIN,
            LINK_DRAIN.saturating_mul(4),
            FINAL_WAITING_DRAIN,
            SAVE_TIMEOUT
        ],
        Duration::from_secs(60)
    ));
};

#[cfg(test)]
mod tests {
    use switchyard_registry::Timings;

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
    fn contract_u1_an_election_closes_no_uplink_under_any_timings() {
        for timings in allowed_timings() {
            let (lease, election) = (timings.lease, registry::election_timeout(&timings));
            let margin = uplink_lease_margin(lease);
            assert!(
                registry::longest_renewal_gap(lease, election) < lease - margin,
                "{timings:?}"
            );
            // Connectors are sent away before the uplink closes.
            assert!(margin < registry::isolation_margin(lease), "{timings:?}");
        }
    }

    #[test]
    fn contract_b4_an_uplink_is_claimed_within_two_seconds_of_any_lease() {
        for Timings { lease, .. } in allowed_timings() {
            let delay = registry::expiry_interval(lease) + MAX_CLAIM_DELAY;
            assert!(delay < Duration::from_secs(2), "{lease:?}");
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
