//! TLS between nodes from one shared secret (contract A2, G1).

use std::fs;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, Node, TIMEOUT, Traffic, cli, eventually, http};

use super::{certificates_of, cluster_tls, make_certificates};

const OLD: &str = "secret_file = 'old'";
const BOTH: &str = "secret_file = ['new', 'old']";
const NEW: &str = "secret_file = 'new'";

/// Nodes that have `keys` in `[cluster]`, beside the secret files `old`, `new` and `other`.
fn prepare(count: usize, keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for name in ["old", "new", "other"] {
        let secret = cli::run(["cluster", "secret"])?.stdout;
        fs::write(cluster.dir().join(name), secret)?;
    }
    for node in cluster.iter_mut() {
        node.configure(|config| keys.clone_into(&mut config.cluster_keys))?;
    }
    Ok(cluster)
}

fn reload(node: &Node, from: &str, to: &str) -> Result<()> {
    let reloads = || node.log().matches("Configuration reloaded").count();
    let before = reloads();
    node.reload(|text| text.replace(from, to))?;
    eventually("the reload", TIMEOUT, || {
        ensure!(reloads() > before, "{}", node.log_tail());
        Ok(())
    })
}

/// Waits until `cluster status` on `node` exits with `code` and has `words` in `count` findings.
fn wait_for_status(node: &Node, code: i32, words: &str, count: usize) -> Result<()> {
    eventually("the expected status", TIMEOUT, || {
        let output = node.cluster(&["status", "--json"])?;
        let found = output.stdout.matches(words).count();
        ensure!((output.code, found) == (code, count), "{output:?}");
        Ok(())
    })
}

/// Messages between components on the first two nodes.
fn start_traffic(cluster: &Cluster) -> Result<Traffic> {
    let connect = |node: &Node, name: &str| anyhow::Ok((name.to_owned(), node.connect(name)?));
    Ok(Traffic::light(vec![
        connect(&cluster[0], "a.test")?,
        connect(&cluster[1], "b.test")?,
    ]))
}

/// Replaces `from` with `to` on one node after the other. The third node is restarted between the first two, which
/// forces new handshakes with both states.
fn roll(cluster: &mut Cluster, traffic: &Traffic, from: [&str; 3], to: &str) -> Result<()> {
    for (index, from) in from.into_iter().enumerate() {
        reload(&cluster[index], from, to)?;
        if index == 0 {
            cluster[2].terminate()?;
            cluster.start_all()?;
        }
        for node in cluster.iter() {
            wait_for_status(node, 0, "is down", 0)?;
        }
        traffic.wait_for_deliveries("a.test", "b.test", 5)?;
        traffic.wait_for_deliveries("b.test", "a.test", 5)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g1_a_rotation_loses_no_stanza_and_locks_out_the_old_secret() -> Result<()> {
    prepare(3, OLD)?.run(|cluster| {
        cluster.start_all()?;
        let traffic = start_traffic(cluster)?;
        roll(cluster, &traffic, [OLD; 3], BOTH)?;
        wait_for_status(&cluster[0], 0, "accepts two cluster secrets", 3)?;

        // A wrong new secret shows before the old one goes.
        reload(&cluster[2], "'new'", "'other'")?;
        wait_for_status(&cluster[0], 1, "pair of cluster secrets", 1)?;
        reload(&cluster[2], "'other'", "'new'")?;

        roll(cluster, &traffic, [BOTH; 3], NEW)?;
        wait_for_status(&cluster[0], 0, "secret", 0)?;
        traffic.finish_delivered()?;
        cluster[0].wait_for_log("its cluster secret or CA has been removed here")?;

        let late = cluster.add_node(&[0])?;
        cluster[late].start()?;
        cluster[late].wait_for_log("does not come from this node's cluster secret")?;
        reload(&cluster[late], OLD, NEW)?;
        cluster[late].wait_ready()
    })
}

#[test]
fn contract_a2_a_cluster_moves_from_certificates_to_a_secret_without_loss() -> Result<()> {
    const NONE: &str = "# no secret";
    prepare(3, NONE)?.run(|cluster| {
        let dir = certificates_of(cluster);
        make_certificates(&dir, &["node1", "node2", "node3"])?;
        let sections = ["node1", "node2", "node3"].map(|name| cluster_tls(&dir, name));
        for (node, section) in cluster.iter().zip(&sections) {
            node.edit(|text| text + section)?;
        }
        cluster.start_all()?;
        let traffic = start_traffic(cluster)?;
        roll(cluster, &traffic, [NONE; 3], NEW)?;
        wait_for_status(&cluster[0], 0, "accepts both", 3)?;

        reload(&cluster[2], "'new'", "'other'")?;
        wait_for_status(&cluster[0], 1, "differs in the cluster secret", 1)?;
        reload(&cluster[2], "'other'", "'new'")?;

        roll(cluster, &traffic, sections.each_ref().map(|it| &**it), "")?;
        wait_for_status(&cluster[0], 0, "secret", 0)?;
        traffic.finish_delivered().map(drop)
    })
}

#[test]
fn contract_a2_a_wrong_secret_is_named_in_both_logs() -> Result<()> {
    prepare(1, OLD)?.run(|cluster| {
        cluster.start_all()?;
        let new = cluster.add_node(&[0])?;
        cluster[new].edit(|text| text.replace(OLD, "secret_env = ['FIRST', 'SECOND']"))?;
        let read = |name| fs::read_to_string(cluster.dir().join(name));
        let (old, other) = (read("old")?, read("other")?);
        let with = |second| {
            [
                "env".to_owned(),
                format!("FIRST={other}"),
                format!("SECOND={second}"),
            ]
        };
        cluster[new].run_by(with(&other).into());
        cluster[new].start()?;
        cluster[new].wait_for_log("does not come from this node's cluster secret")?;
        cluster[0].wait_for_log("does not accept this node's cluster secret")?;
        ensure!(http::get(cluster[new].config().http, "/readyz")?.0 == 503);

        cluster[new].kill();
        cluster[new].run_by(with(&old).into());
        cluster.start_all()?;
        for log in cluster.iter().map(Node::log) {
            ensure!(
                !log.contains(old.trim()) && !log.contains("Certificate expire"),
                "{log}"
            );
        }
        Ok(())
    })
}

#[test]
fn commands_read_the_secret_from_the_configuration() -> Result<()> {
    prepare(1, OLD)?.run(|cluster| {
        let http = format!("[http]\nlisten = \"{}\"", cluster[0].config().http);
        let api =
            "tls.cluster_certificate = true\ntokens = [{role = 'admin', token_file = 'other'}]";
        cluster[0].edit(|text| text.replace(&http, api))?;
        cluster[0].start()?;
        let path = |name: &str| cluster.dir().join(name).display().to_string();
        let config = path("node1.toml");
        let run = |line: &str| cli::run(line.split(' ').chain(["--config", &config]));
        for line in ["health", "cluster status", "cluster drain node1"] {
            eventually(line, TIMEOUT, || {
                let output = run(line)?;
                ensure!(output.code == 0, "{output:?}");
                Ok(())
            })?;
        }
        let ca = |name| cli::run(["cluster", "ca", "--secret-file", &path(name)]);
        let (old, new) = (ca("old")?.stdout, ca("new")?.stdout);
        ensure!(old != new && run("cluster ca")?.stdout == old);
        cluster[0].edit(|text| text.replace(OLD, BOTH))?;
        ensure!(run("cluster ca")?.stdout == new + &old);

        cluster[0].edit(|text| text.replace(BOTH, NEW))?;
        let refused = run("cluster status")?;
        ensure!(
            refused.code == 1 && refused.stderr.contains("secret"),
            "{refused:?}"
        );

        let short = fs::read_to_string(path("new"))?;
        fs::write(path("new"), short.get(..31).context("too short")?)?;
        for output in [ca("new")?, run("cluster ca")?, run("serve")?] {
            ensure!(
                output.code == 64 && output.stderr.contains("fewer than 32"),
                "{output:?}"
            );
        }
        Ok(())
    })
}
