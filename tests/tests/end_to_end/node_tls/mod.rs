//! TLS between nodes (contract A2).

mod cluster_guide;
mod cluster_secret;
mod machine;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Node, TIMEOUT, cli, eventually, http};

/// Runs `switchyard cluster certs` for these nodes in `dir`.
pub(crate) fn make_certificates(dir: &Path, nodes: &[&str]) -> Result<String> {
    let dir = dir.display().to_string();
    let nodes = nodes.iter().flat_map(|node| ["--node", node]);
    let line = ["cluster", "certs", "--dir", &dir].into_iter().chain(nodes);
    let output = cli::run(line)?;
    ensure!(output.code == 0, "{output:?}");
    Ok(output.stdout)
}

/// `[cluster.tls]` with the certificate of `node`.
pub(crate) fn cluster_tls(dir: &Path, node: &str) -> String {
    let file = |name: String| dir.join(name).display().to_string();
    format!(
        "\n[cluster.tls]\ncertfile = {:?}\nkeyfile = {:?}\ncacertfile = {:?}\n",
        file(format!("{node}.pem")),
        file(format!("{node}.key")),
        file("ca.pem".to_owned()),
    )
}

pub(crate) fn certificates_of(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("tls")
}

#[test]
fn contract_a2_nodes_with_certificates_form_a_cluster_and_renew_them() -> Result<()> {
    let mut cluster = Cluster::prepare(3)?;
    let dir = certificates_of(&cluster);
    let printed = make_certificates(&dir, &["node1", "node2", "node3"])?;
    for node in cluster.iter() {
        let tls = cluster_tls(&dir, node.name());
        ensure!(printed.contains(tls.trim()), "{printed}");
        node.edit(|text| text + &tls)?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let exchange = |from: &Node, to: &Node, body: &str| -> Result<()> {
            let mut sender = from.connect("a.example")?;
            let mut receiver = to.connect("b.example")?;
            sender.send_message("b.example", body)?;
            receiver.receive_message(body)?;
            sender.close()?;
            receiver.close()
        };
        exchange(&cluster[0], &cluster[2], "before")?;

        // After a reload, new connections present the new certificate. It comes from a new CA, so
        // the old CA stays trusted until every node has changed.
        let old = fs::read_to_string(dir.join("ca.pem"))?;
        let renewed = cluster.dir().join("renewed");
        make_certificates(&renewed, &["node1", "node2", "node3"])?;
        let new = fs::read_to_string(renewed.join("ca.pem"))?;
        for dir in [&dir, &renewed] {
            fs::write(dir.join("ca.pem"), format!("{old}{new}"))?;
        }
        for count in 1..=2 {
            for node in cluster.iter() {
                node.reload(|text| match count {
                    1 => text,
                    _ => text.replace(dir.to_str().unwrap_or_default(), "renewed"),
                })?;
                eventually("the reload", TIMEOUT, || {
                    let done = node.log().matches("changed=\"cluster.tls\"").count();
                    let done = done.max(node.log().matches("changed=cluster.tls").count());
                    ensure!(done == count, "{done}: {}", node.log_tail());
                    Ok(())
                })?;
            }
        }
        for dir in [&dir, &renewed] {
            fs::write(dir.join("ca.pem"), &new)?;
        }
        cluster[1].terminate()?;
        cluster.start_all()?;
        exchange(&cluster[1], &cluster[0], "after")
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_a2_other_certificates_and_plain_text_are_refused_on_both_sides() -> Result<()> {
    let refusals: [(&str, &str, &str); 3] = [
        (
            "another authority",
            "certificate was issued by a CA that is not trusted here",
            "certificate was issued by a CA that is not trusted here",
        ),
        (
            "another name",
            "certificate is for node9, localhost, not for node2",
            "has another list of cluster.members",
        ),
        (
            "plain text",
            "the peer does not speak TLS",
            "if it speaks TLS, the cluster secret or [cluster.tls] is missing here",
        ),
    ];
    for (case, said_by_node1, said_by_the_other) in refusals {
        Cluster::prepare(2)?.run(|cluster| {
            let dir = certificates_of(cluster);
            make_certificates(&dir, &["node1", "node2", "node9"])?;
            let other = cluster.dir().join("other");
            make_certificates(&other, &["node2"])?;
            let tls = cluster_tls(&dir, "node1");
            cluster[0].edit(|text| text + &tls)?;
            cluster[1].edit(|text| match case {
                "another authority" => text + &cluster_tls(&other, "node2"),
                // It listens where node2 should.
                "another name" => text.replace("node2", "node9") + &cluster_tls(&dir, "node9"),
                _ => text,
            })?;
            // Under another name it has another member list, and exits once it learns of the
            // mismatch. So node1 must make the first call, which it does when it starts.
            cluster[1].start()?;
            cluster[1].wait_for_log("Waiting to become")?;
            cluster[0].start()?;
            cluster[0].wait_for_log(said_by_node1)?;
            cluster[1].wait_for_log(said_by_the_other)?;
            let (status, _) = http::get(cluster[0].config().http, "/readyz")?;
            ensure!(status == 503, "{case}: a cluster has been formed");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_a2_a_node_does_not_start_with_the_certificate_of_another() -> Result<()> {
    let cluster = Cluster::prepare(1)?;
    let dir = certificates_of(&cluster);
    make_certificates(&dir, &["node2"])?;
    cluster[0].edit(|text| text + &cluster_tls(&dir, "node2"))?;
    let file = cluster[0].config_file();
    let output = cli::run([Path::new("check-config"), Path::new("--config"), file])?;
    ensure!(
        output.code == 64
            && output.stderr.contains("\"cluster.tls.certfile\"")
            && output.stderr.contains("is for node2")
            && output.stderr.contains("must carry the DNS name node1"),
        "{output:?}"
    );
    Ok(())
}
