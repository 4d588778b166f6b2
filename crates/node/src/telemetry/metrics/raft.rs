use switchyard_registry::{RaftStatus, Registry};

use super::Metrics;

/// Adds where Raft stands on this node, and how long it takes.
pub(crate) fn add_raft(metrics: &mut Metrics, registry: &Registry) {
    let mut gauge = |name, help, read: fn(RaftStatus) -> u64| {
        let registry = registry.clone();
        metrics.gauge(name, help, move || read(registry.raft_status()));
    };
    let help = "1 if this node has recent contact with a Raft leader";
    gauge("raft_has_leader", help, |raft| raft.has_leader.into());
    let help = "1 if this node is the Raft leader and has quorum";
    gauge("raft_is_leader", help, |raft| raft.is_leader.into());
    let help = "Current Raft term; increases with each election";
    gauge("raft_term", help, |raft| raft.term);
    let help = "Last log index that this node knows to be committed";
    gauge("raft_commit_index", help, |raft| raft.committed);
    let help = "Last log index applied on this node";
    gauge("raft_applied_index", help, |raft| raft.applied);
    gauge("raft_voters", "Number of voting members", |raft| {
        raft.voters
    });
    let versioned = registry.clone();
    let help = "Highest cluster version that all members support";
    metrics.gauge("cluster_version", help, move || {
        versioned.cluster_version().0.into()
    });
    let lost = registry.quorum_lost();
    let help = "1 if this node has quorum, which registrations need";
    metrics.gauge("raft_has_quorum", help, move || u64::from(!*lost.borrow()));
    let help = "Time to append to the Raft log, including fsync";
    metrics.register("raft_fsync_duration_seconds", help, registry.fsync_time());
    let help = "Time to register a domain in the cluster during a component handshake";
    metrics.register(
        "registration_duration_seconds",
        help,
        registry.registration_time(),
    );
}
