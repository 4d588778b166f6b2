//! Derives the problems and warnings of the cluster status. No I/O.

use std::collections::BTreeMap;

use crate::Findings;
use crate::cluster::MemberReport;
use crate::pb::cluster::node::Role;
use crate::pb::cluster::{Node, StatusResponse};
use crate::pb::peer as pb;

/// The inputs of a diagnosis.
pub(super) struct Diagnosis<'a> {
    pub(super) status: &'a StatusResponse,
    /// By node id.
    pub(super) reports: &'a BTreeMap<u64, MemberReport>,
    /// The configuration asks for only one voter.
    pub(super) is_single_voter: bool,
}

impl Diagnosis<'_> {
    /// All problems and warnings, the most severe first.
    pub(super) fn findings(&self, differences: Findings) -> Findings {
        let (mut problems, mut warnings) = (Vec::new(), Vec::new());
        let nodes = || self.status.nodes.iter();
        let leaderless = self.leaderless();
        let has_leader = leaderless.is_none();
        problems.extend(leaderless);
        problems.extend(nodes().filter_map(|node| self.absent(node, has_leader)));
        problems.extend(differences.problems);
        for (name, report) in self.received() {
            let named = |finding| format!("{name}: {finding}");
            problems.extend(report.problems.iter().map(named));
            warnings.extend(report.warnings.iter().map(named));
        }
        let up = || nodes().filter(|node| self.is_reachable(node));
        let drained = up().filter(|node| node.drained).map(|Node { node, .. }| {
            format!("{node} is drained and refuses components: run \"switchyard cluster undrain {node}\" to return it \
             to service")
        });
        warnings.extend(drained);
        warnings.extend(differences.warnings);
        warnings.extend(self.mixed_versions());
        warnings.extend(self.voter_count());
        Findings { problems, warnings }
    }

    pub(super) fn received(&self) -> impl Iterator<Item = (&str, &pb::ReportResponse)> {
        let nodes = self.status.nodes.iter();
        nodes.filter_map(|node| Some((&*node.node, self.reports.get(&node.id)?.as_ref().ok()?)))
    }

    fn is_reachable(&self, node: &Node) -> bool {
        !matches!(self.reports.get(&node.id), Some(Err(_)))
    }

    fn voters(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.status.nodes.iter();
        nodes.filter(|node| node.role() != Role::Learner)
    }

    /// Explains a missing leader or quorum. The responses show a lost majority sooner than Raft
    /// does.
    fn leaderless(&self) -> Option<String> {
        let StatusResponse {
            cluster,
            leader,
            answered_by,
            nodes,
            ..
        } = self.status;
        if nodes.is_empty() {
            return Some(format!(
                "{answered_by} belongs to no cluster yet and is waiting to join {cluster:?}: its log gives the \
                 reason"
            ));
        }
        let (up, silent): (Vec<_>, Vec<_>) =
            self.voters().partition(|node| self.is_reachable(node));
        let is_led = leader != answered_by && up.iter().any(|node| node.node == *leader);
        if up.len() > silent.len() || is_led {
            return leader.is_empty().then(|| {
                format!(
                    "{answered_by} knows no leader although a majority responds: if this lasts more than a few \
                     seconds, check the network between the nodes"
                )
            });
        }
        let (up, all) = (up.len(), up.len() + silent.len());
        let silent: Vec<&str> = silent.iter().map(|node| &*node.node).collect();
        Some(format!(
            "the majority is lost (no quorum): {answered_by} reaches {up} of {all} voters and needs {}, so no \
             component can register. Start {}, or fix the network. Only if they are permanently lost: stop \
             {answered_by} and run \"switchyard cluster recover --config FILE\" there",
            all / 2 + 1,
            silent.join(", ")
        ))
    }

    /// Explains why a node is not taking part. Without a leader no node is, so no remedy is given
    /// per node.
    fn absent(&self, node: &Node, has_leader: bool) -> Option<String> {
        let Node {
            node: name,
            address,
            problem,
            ..
        } = node;
        let down = format!("{name} is down or cut off ({address}: {problem})");
        let report = self.reports.get(&node.id);
        match (self.is_reachable(node), has_leader) {
            _ if matches!(report, Some(Ok(own)) if own.has_fault) => None,
            (false, false) => Some(down),
            (false, true) => Some(format!(
                "{down}: start it or fix the connection; if it is permanently lost, run \"switchyard cluster \
                 remove {name}\""
            )),
            (true, true) if !problem.is_empty() => Some(format!(
                "{name} is running, but the leader cannot reach it ({problem}): check the network between them"
            )),
            (true, true) if !node.alive => Some(format!(
                "{name} is running but has not joined: its log gives the reason"
            )),
            (true, _) => None,
        }
    }

    fn mixed_versions(&self) -> Option<String> {
        let mut versions = BTreeMap::<&str, Vec<&str>>::new();
        for (name, report) in self.received() {
            versions.entry(&report.version).or_default().push(name);
        }
        let versions = versions.iter();
        let versions =
            versions.map(|(version, nodes)| format!("{version} on {}", nodes.join(", ")));
        let versions: Vec<String> = versions.collect();
        (versions.len() > 1).then(|| {
            format!(
                "versions differ: {}. Finish the upgrade",
                versions.join("; ")
            )
        })
    }

    fn voter_count(&self) -> Option<String> {
        let voters = match self.voters().count() {
            1 if !self.is_single_voter => "one voter",
            2 => "two voters",
            even @ 4.. if even.is_multiple_of(2) => {
                return Some(format!(
                    "{even} voters tolerate no more failures than {}: add a node, or remove a voter",
                    even - 1
                ));
            }
            _ => return None,
        };
        Some(format!(
            "the cluster has only {voters} and cannot tolerate a failure: add nodes until there are three"
        ))
    }
}
