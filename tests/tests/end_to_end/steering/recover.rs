//! `cluster recover`.

use std::fs;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, Node, TestCa, cli};

use super::status::wait_for_status;
use crate::node_tls::{certificates_of, cluster_tls, make_certificates};

/// Runs the command, and expects the exit code `code` and `words` in its output.
pub(crate) fn recover(node: &Node, options: &[&str], code: i32, words: &str) -> Result<()> {
    let file = node.config_file().display().to_string();
    let output = cli::run([&["cluster", "recover", "--config", &file], options].concat())?;
    let says = output.stdout.contains(words) || output.stderr.contains(words);
    ensure!(output.code == code && says, "no {words:?}: {output:?}");
    Ok(())
}

fn cluster_id(node: &Node) -> Result<String> {
    let status = node.query(&["cluster", "status"])?;
    Ok(status["cluster_id"].as_str().context("no id")?.to_owned())
}

#[test]
fn contract_a3_g1_a_survivor_begins_a_new_cluster_and_the_old_one_stays_out() -> Result<()> {
    simulate!();
    Cluster::prepare(3)?.run(|cluster| {
        let certificates = certificates_of(cluster);
        make_certificates(&certificates, &["node1", "node2", "node3", "node4"])?;
        let with_tls =
            |node: &Node| node.edit(|text| text + &cluster_tls(&certificates, node.name()));
        cluster.iter().try_for_each(with_tls)?;
        recover(&cluster[1], &["--yes"], 1, "holds no cluster data")?;
        cluster.start_all()?;
        let old = cluster_id(&cluster[1])?;
        let _lost = cluster[0].connect("lost.example")?;
        cluster[1].query(&["components", "--linearizable"])?;
        recover(&cluster[1], &["--yes"], 1, "node2 is running")?;
        cluster[1].kill();
        recover(&cluster[1], &["--yes"], 1, "the majority is not lost")?;
        // Certificates make the others seem lost.
        let strange = TestCa::new(cluster.dir(), "strange")?;
        let file = fs::read_to_string(cluster[1].config_file())?;
        let plain = file.replace(&cluster_tls(&certificates, "node2"), "");
        for (year, words) in [
            (2021, "may be why the other nodes"),
            (2125, "may not be lost"),
        ] {
            let own = strange.issue_until("own", &["node2"], year)?;
            cluster[1].edit(|_| {
                format!(
                    "{plain}\n[cluster.tls]\ncertfile = {own:?}\ncacertfile = \"strange.pem\"\n"
                )
            })?;
            recover(&cluster[1], &["--yes"], 1, words)?;
        }
        cluster[1].edit(|_| file)?;
        cluster[0].kill();
        cluster[2].kill();
        recover(&cluster[1], &[], 1, "node3: Connection refused")?;
        recover(&cluster[1], &["--yes"], 0, "node2 is the first node")?;
        recover(&cluster[1], &["--yes"], 0, "already the only node")?;

        cluster[1].start()?;
        cluster[1].wait_ready()?;
        ensure!(cluster_id(&cluster[1])? != old);
        wait_for_status(&cluster[1], 0, &["leader node2", "only one voter"])?;
        let mut sender = cluster[1].connect("a.example")?;
        sender.send("<message from='a.example' to='lost.example' id='away'/>")?;
        sender.receive_error("away", "remote-server-timeout", "wait")?;

        // Together they would be a majority of the old cluster.
        let superseded = "replaced by a new one on node2";
        recover(&cluster[0], &["--yes"], 1, superseded)?;
        cluster[0].start()?;
        cluster[2].start()?;
        for old in [0, 2] {
            ensure!(cluster[old].wait_exit()?.code() == Some(64));
            cluster[old].wait_for_log(superseded)?;
            cluster[old].wipe()?;
        }
        let new = cluster.add_node(&[1])?;
        with_tls(&cluster[new])?;
        cluster.start_all()?;
        for other in [0, 2, new] {
            let domain = format!("at{other}.example");
            let mut receiver = cluster[other].connect(&domain)?;
            sender.send_message(&domain, "hello")?;
            receiver.receive_message("hello")?;
        }
        let status = wait_for_status(&cluster[0], 0, &["node4"])?;
        ensure!(!status.contains("warning"), "{status}");
        cluster[1].kill();
        cluster.start_all()
    })
}

#[test]
fn contract_a3_a_recovery_is_undone_with_the_files_that_it_has_kept() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        let old = cluster_id(&cluster[0])?;
        cluster.iter_mut().for_each(Node::kill);
        recover(&cluster[0], &["--yes"], 0, "WARNING")?;
        let (data, aside) = (&cluster[0].config().data_dir, cluster.dir().join("aside"));
        fs::rename(data, &aside)?;
        fs::rename(aside.join(format!("before-recovery-{old}")), data)?;
        cluster.start_all()?;
        ensure!(cluster_id(&cluster[0])? == old);
        Ok(())
    })
}
