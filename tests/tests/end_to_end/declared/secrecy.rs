//! A data directory allows no test of a guessed secret, and revocations hold nevertheless (contract
//! L4, L6).

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Node, TIMEOUT, cli, eventually};

use super::stale::{KEYS, refuses, succeed};
use super::{IRC, log_in, reload, table};

/// Three nodes with `tables`, and with `keys` in `[cluster]` beside the secret files `a` and `b`.
fn start(keys: &str, tables: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(3)?;
    for name in ["a", "b"] {
        fs::write(
            cluster.dir().join(name),
            cli::run(["cluster", "secret"])?.stdout,
        )?;
    }
    for node in cluster.iter_mut() {
        node.configure(|config| (config.cluster_keys, config.more) = (keys.into(), tables.into()))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// The values that `node` has stored for the declarations of `IRC`, as encoded.
fn stored_marks(node: &Node) -> Result<BTreeSet<Vec<u8>>> {
    // Entries move from the first file to the second.
    let read = |name| fs::read(node.config().data_dir.join(name));
    let log = [read("registry.journal")?, read("registry.redb")?].concat();
    let mut marks = BTreeSet::new();
    for number in 1..=3 {
        let key = format!("declared/node{number}/{IRC}");
        let starts = log.windows(key.len()).enumerate();
        for (at, _) in starts.filter(|(_, window)| *window == key.as_bytes()) {
            marks.insert(log[at + key.len()..][..6].to_vec());
        }
    }
    Ok(marks)
}

#[test]
fn contract_l4_clusters_with_the_same_secrets_store_different_marks() -> Result<()> {
    simulate!();
    for keys in ["", "secret_file = 'a'"] {
        let mut stored = Vec::new();
        for _ in 0..2 {
            start(keys, &table(IRC, "['new', 'old']", KEYS))?.run(|cluster| {
                cluster.iter().try_for_each(|node| reload(node, "", ""))?;
                stored.push(stored_marks(&cluster[2])?);
                Ok(())
            })?;
        }
        ensure!(
            !stored[0].is_empty() && stored[0].is_disjoint(&stored[1]),
            "{stored:x?}"
        );
    }
    Ok(())
}

/// Makes the first two nodes drop the secret `old`.
fn revoke(cluster: &Cluster) -> Result<()> {
    let mut old = succeed(&cluster[2], IRC, "old")?;
    for node in &cluster[..2] {
        reload(node, "['new', 'old']", "'new'")?;
    }
    old.receive_stream_error("reset").map(drop)
}

/// Fails if `node` admits the secret `old` at any time during its start.
fn never_admits_old(node: &Node) -> Result<()> {
    let is_admitted = eventually("a decision", TIMEOUT, || {
        match log_in(node.config().components[0], IRC, "old") {
            Err(error) if !format!("{error:#}").contains("not-authorized") => Err(error),
            outcome => Ok(outcome.is_ok()),
        }
    })?;
    ensure!(!is_admitted, "the revoked secret was admitted");
    succeed(node, IRC, "new")?.close()
}

#[test]
fn contract_l6_a_revocation_outlasts_restarts_without_a_cluster_secret() -> Result<()> {
    simulate!();
    start("", &table(IRC, "['new', 'old']", KEYS))?.run(|cluster| {
        revoke(cluster)?;
        cluster[1].kill();
        for restarted in [2, 0, 2] {
            cluster[restarted].kill();
            cluster[restarted].start()?;
            never_admits_old(&cluster[2])?;
            cluster[restarted].wait_ready()?;
        }
        cluster.iter_mut().for_each(Node::kill);
        cluster.start_all()?;
        eventually("the revocation", TIMEOUT, || {
            refuses(&cluster[2], IRC, "", "old")
        })?;
        succeed(&cluster[2], IRC, "new")?.close()
    })
}

#[test]
fn contract_l6_a_revocation_outlasts_a_new_cluster_secret_and_a_restart_of_all() -> Result<()> {
    simulate!();
    start("secret_file = 'a'", &table(IRC, "['new', 'old']", KEYS))?.run(|cluster| {
        revoke(cluster)?;
        let mut new = succeed(&cluster[2], IRC, "new")?;
        for (from, to) in [("= 'a'", "= ['b', 'a']"), ("= ['b', 'a']", "= 'b'")] {
            for node in cluster.iter() {
                reload(node, from, to)?;
                eventually("the revocation", TIMEOUT, || {
                    refuses(&cluster[2], IRC, "", "old")
                })?;
            }
        }
        cluster[0]
            .connect("user.test")?
            .send_message(IRC, "still connected")?;
        new.receive_message("still connected")?;

        cluster.iter_mut().for_each(Node::kill);
        cluster[0].start()?;
        cluster[2].start()?;
        never_admits_old(&cluster[2])
    })
}
