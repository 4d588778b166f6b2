//! The number of voters when nodes are replaced or removed.

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, Node, TIMEOUT, eventually};

use super::{change, wait_for_role};

const EVEN: &str = "4 voters tolerate no more failures than 3";

/// Grows three voters to five with `cluster promote`.
fn start_five() -> Result<Cluster> {
    let mut cluster = Cluster::start(3)?;
    for _ in 0..2 {
        cluster.add_node(&[0])?;
    }
    cluster.start_all()?;
    change(&cluster[0], &["promote", "node4"])?;
    change(&cluster[0], &["promote", "node5"])?;
    Ok(cluster)
}

fn wait_for_voters(via: &Node, expected: usize) -> Result<()> {
    eventually(&format!("{expected} voters"), TIMEOUT, || {
        let status = via.query(&["cluster", "status"])?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        let voters = nodes.iter().filter(|row| row["role"] != "learner");
        ensure!(voters.count() == expected, "{status}");
        let warns = status["warnings"].to_string().contains(EVEN);
        ensure!(warns == (expected == 4), "{status}");
        Ok(())
    })
}

#[test]
fn a_node_added_after_a_removal_and_a_change_of_leader_is_the_fifth_voter() -> Result<()> {
    simulate!();
    start_five()?.run(|cluster| {
        cluster[4].kill();
        change(&cluster[0], &["remove", "node5"])?;
        let leader = cluster.leader()?;
        cluster[leader].terminate()?;
        cluster[leader].start()?;
        cluster[leader].wait_ready()?;
        let new = cluster.add_node(&[0])?;
        cluster[new].start()?;
        wait_for_role(&cluster[0], "node6", &["follower"])?;
        wait_for_voters(&cluster[0], 5)
    })
}

#[test]
fn a_node_added_before_a_removal_is_the_fifth_voter() -> Result<()> {
    simulate!();
    start_five()?.run(|cluster| {
        cluster.add_node(&[0])?;
        cluster.start_all()?;
        cluster[4].kill();
        wait_for_role(&cluster[0], "node6", &["learner"])?;
        change(&cluster[0], &["remove", "node5"])?;
        wait_for_role(&cluster[0], "node6", &["follower"])?;
        wait_for_voters(&cluster[0], 5)
    })
}

#[test]
fn five_voters_shrink_to_three_with_a_warning_at_four() -> Result<()> {
    simulate!();
    start_five()?.run(|cluster| {
        change(&cluster[0], &["remove", "node5"])?;
        wait_for_voters(&cluster[0], 4)?;
        change(&cluster[0], &["remove", "node4"])?;
        wait_for_voters(&cluster[0], 3)?;
        let new = cluster.add_node(&[0])?;
        cluster[new].start()?;
        cluster[new].wait_ready()?;
        let promoted = change(&cluster[0], &["promote", "node6"])?;
        ensure!(promoted == "node6 is a voter, one of 4", "{promoted}");
        Ok(())
    })
}
