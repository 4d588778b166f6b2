use switchyard_registry::{RaftStatus, Registry};

use super::Metrics;

/// Adds where Raft stands on this node, and how long it takes.
pub(crate) fn add_raft(metrics: &mut Metrics, registry: &Registry) {
    let mut gauge = |name, help, read: fn(RaftStatus) -> u64| {
        let registry = registry.clone();
        metrics.gauge(name, help, move || read(registry.raft_status()));
    };
    let help = "1 while this node knows a leader that has been heard lately";
    gauge("raft_has_leader", help, |raft| raft.has_leader.into());
    let help = "1 while this node leads, and a majority answers it";
    gauge("raft_is_leader", help, |raft| raft.is_leader.into());
    let help = "The term of Raft, which grows with each election";
    gauge("raft_term", help, |raft| raft.term);
    let help = "Last log index that this node knows to be committed";
    gauge("raft_commit_index", help, |raft| raft.committed);
    let help = "Last log index that this node's table reflects";
    gauge("raft_applied_index", help, |raft| raft.applied);
    gauge("raft_voters", "Members that have a vote", |raft| {
        raft.voters
    });
    let lost = registry.quorum_lost();
    let help = "0 while nothing can be registered here, since no majority of the voters answers";
    metrics.gauge("raft_has_quorum", help, move || u64::from(!*lost.borrow()));
    let help = "Time to append to the Raft log, with its fsync";
    metrics.register("raft_fsync_duration_seconds", help, registry.fsync_time());
    let help = "Time to register a name in the cluster, for which a handshake waits";
    metrics.register(
        "registration_duration_seconds",
        help,
        registry.registration_time(),
    );
}
