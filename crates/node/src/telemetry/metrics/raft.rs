use switchyard_registry::Registry;

use super::Metrics;

/// Adds where Raft stands on this node, and how long it takes.
pub(crate) fn add_raft(metrics: &mut Metrics, registry: &Registry) {
    let (watched, lost) = (registry.clone(), registry.quorum_lost());
    metrics.collect(move |scrape| {
        let raft = watched.raft_status();
        let help = "1 if this node has recent contact with a Raft leader";
        scrape.gauge("raft_has_leader", help, raft.has_leader.into());
        let help = "1 if this node is the Raft leader and has quorum";
        scrape.gauge("raft_is_leader", help, raft.is_leader.into());
        let help = "Current Raft term; increases with each election";
        scrape.gauge("raft_term", help, raft.term);
        let help = "Last log index that this node knows to be committed";
        scrape.gauge("raft_commit_index", help, raft.committed);
        let help = "Last log index applied on this node";
        scrape.gauge("raft_applied_index", help, raft.applied);
        scrape.gauge("raft_voters", "Number of voting members", raft.voters);
        let help = "Highest cluster version that all members support";
        scrape.gauge("cluster_version", help, watched.cluster_version().0.into());
        let help = "1 if this node has quorum, which registrations need";
        scrape.gauge("raft_has_quorum", help, u64::from(!*lost.borrow()));
    });
    let help = "Time to append to the Raft log, including fsync";
    metrics.register("raft_fsync_duration_seconds", help, registry.fsync_time());
    let help = "Time to register a domain in the cluster during a component handshake";
    metrics.register(
        "registration_duration_seconds",
        help,
        registry.registration_time(),
    );
}
