//! The problems that `cluster status` reports.

use anyhow::{Result, ensure};
use switchyard_tests::{
    Cluster, Node, SECRET, SERVED_HOST, TIMEOUT, TestCa, cli, eventually, http,
};

/// Waits until the status exits with `code` and contains all of `words`, ignoring line breaks.
/// Returns its text.
pub(crate) fn wait_for_status(node: &Node, code: i32, words: &[&str]) -> Result<String> {
    eventually(&format!("a status with {words:?}"), TIMEOUT, || {
        let output = node.cluster(&["status"])?;
        let text = output
            .stdout
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        let has_all = words.iter().all(|words| text.contains(words));
        ensure!(output.code == code && has_all, "{output:?}");
        // Paths are not wrapped.
        let fits = |line: &str| line.len() <= 80 || !line.trim().contains(' ');
        ensure!(output.stdout.lines().all(fits), "{output:?}");
        Ok(text)
    })
}

fn wait_for_differences(node: &Node, count: usize) -> Result<()> {
    eventually(&format!("{count} differences"), TIMEOUT, || {
        let (_, page) = http::get(node.config().http, "/metrics")?;
        ensure!(page.contains(&format!("\nswitchyard_config_differences {count}\n")));
        Ok(())
    })
}

#[test]
fn contract_a6_l4_the_node_whose_configuration_differs_is_named_until_that_is_fixed() -> Result<()>
{
    simulate!();
    Cluster::prepare(3)?.run(|cluster| {
        cluster[2].edit(|text| text.replace(SERVED_HOST, "ruoter.example"))?;
        cluster.start_all()?;
        // The node detects this without a status query.
        cluster[0].wait_for_log("configuration differs in general.hosts")?;
        wait_for_differences(&cluster[0], 1)?;

        cluster[1].reload(|text| text.replacen(SECRET, "hunter2", 1))?;
        let hosts = "general.hosts: node3 has ruoter.example; node1, node2 have router.example";
        let password = "listen.component.password (listener 1 in the file): node2 has one value";
        for node in cluster.iter() {
            let said = wait_for_status(node, 1, &[hosts, password])? + &node.log();
            ensure!(
                !said.contains("hunter2") && !said.contains(SECRET),
                "{said}"
            );
        }
        cluster[1].reload(|text| text.replace("password = \"hunter2\"", "pasword = 1"))?;
        cluster[2].reload(|text| text.replace("ruoter.example", SERVED_HOST))?;
        let refused = "node2: its last reload was refused";
        let pending = "node3: its configuration changed in general.hosts, which needs a restart";
        wait_for_status(&cluster[0], 1, &[hosts, password, refused, pending])?;

        // An equivalent spelling is not a difference.
        let same = format!("password = [{SECRET:?}]\ncheck_from = true");
        cluster[1].reload(|text| text.replace("pasword = 1", &same))?;
        cluster[2].terminate()?;
        cluster.start_all()?;
        let well = wait_for_status(&cluster[0], 0, &[])?;
        let version = cli::run(["--version"])?.stdout.replace("switchyard", "");
        let versions = well.matches(version.trim()).count();
        ensure!(versions == 3 && !well.contains("warning"), "{well}");
        wait_for_differences(&cluster[0], 0)
    })
}

#[test]
fn contract_a6_an_expired_certificate_a_hanging_node_and_a_lost_majority_are_named() -> Result<()> {
    simulate!();
    Cluster::prepare(3)?.run(|cluster| {
        let issuer = TestCa::new(cluster.dir(), "ca")?;
        for (node, year) in cluster.iter().zip([2125, 2021, 2125]) {
            let file = issuer.issue_until(node.name(), &["a.example"], year)?;
            let tls =
                format!("[listen.component.tls]\ncertfile = {file:?}\nverify_mode = \"none\"\n");
            node.edit(|text| text + &tls)?;
        }
        cluster.start_all()?;
        let expired = "problem: node2: the certificate of \"a.example\" has expired at 2021-01-01";
        wait_for_status(&cluster[0], 1, &[expired, "node2.pem"])?;
        issuer.issue("node2", &["a.example"])?;
        cluster[1].reload(|text| text)?;
        wait_for_status(&cluster[0], 0, &[])?;

        // The first query reports each failure, long before a lease expires.
        cluster[2].pause()?;
        let said = cluster[0].cluster(&["status"])?;
        ensure!(
            said.code == 1 && said.stdout.contains("problem: node3 is down"),
            "{said:?}"
        );
        cluster[1].kill();
        let first = cluster[0].query(&["cluster", "status"])?["problems"][0].to_string();
        ensure!(
            first.contains("majority is lost") && first.contains("cluster recover"),
            "{first}"
        );
        Ok(())
    })
}
