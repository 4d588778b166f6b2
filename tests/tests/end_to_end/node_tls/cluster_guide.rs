//! The cluster guide and the procedures that build on it, exactly as printed.

use std::fs;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{TIMEOUT, eventually, skipped};

use super::machine::Machine;

const GUIDE: &str = include_str!("../../../../docs/guides/cluster.md");
const TLS: &str = include_str!("../../../../docs/operations/tls.md");
const RECOVERY: &str = include_str!("../../../../docs/operations/recovery.md");
const UPGRADES: &str = include_str!("../../../../docs/operations/upgrades.md");
const CONFIG: &str = "/etc/switchyard/switchyard.toml";

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn the_manual_sets_up_and_operates_a_cluster() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut workstation = match Machine::workstation(dir.path()) {
        Ok(machine) => machine,
        Err(why) => return skipped("the cluster guide", &why),
    };
    fs::write(
        workstation.file("switchyard.toml"),
        block(GUIDE, "**1.", "text")?,
    )?;
    workstation.run(block(GUIDE, "**2.", "sh")?)?;
    let nodes = (1..=3).map(|number| install(&mut workstation, number));
    let mut nodes = nodes.collect::<Result<Vec<_>>>()?;
    check_status(&mut nodes[0])?;
    run_operator_commands(&mut nodes[0])?;

    let mut fourth = install(&mut workstation, 4)?;
    succeed(&mut fourth, "switchyard health")?;
    let removed = succeed(
        &mut nodes[0],
        &format!("switchyard cluster remove node4 --config {CONFIG}"),
    )?;
    ensure!(removed.contains("rotate the secret"), "{removed}");

    for node in &mut nodes {
        append(node, block(GUIDE, "## Encrypt", "text")?)?;
        node.run("systemctl reload switchyard")?;
    }
    workstation.run(block(GUIDE, "## Encrypt", "sh")?)?;
    verify_component_ports(&mut workstation, "ca.pem")?;
    rotate(&mut workstation, &mut nodes)?;
    open_the_api(&mut workstation, &mut nodes)?;

    for lost in &mut nodes[1..] {
        lost.run("systemctl stop switchyard")?;
    }
    let recovery = block(RECOVERY, "## Recover from", "sh")?;
    let output = nodes[0].run(&format!("echo yes | {{\n{recovery}}}"))?;
    ensure!(output.contains("first node of a new cluster"), "{output}");
    succeed(&mut nodes[0], "switchyard health").map(drop)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn the_manual_restores_a_cluster_whose_initial_member_was_replaced() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut workstation = match Machine::workstation(dir.path()) {
        Ok(machine) => machine,
        Err(why) => return skipped("the restore", &why),
    };
    fs::write(
        workstation.file("switchyard.toml"),
        block(GUIDE, "**1.", "text")?,
    )?;
    workstation.run(block(GUIDE, "**2.", "sh")?)?;
    let nodes = (1..=3).map(|number| install(&mut workstation, number));
    let mut nodes = nodes.collect::<Result<Vec<_>>>()?;
    succeed(&mut nodes[0], "switchyard cluster status")?;
    nodes[2].run("systemctl stop switchyard")?;
    succeed(&mut nodes[0], "switchyard cluster remove node3")?;
    nodes[2] = install(&mut workstation, 4)?;
    succeed(&mut nodes[2], "switchyard cluster status")?;

    // A restored machine has its configuration, and no data.
    let lose_data = "systemctl stop switchyard; rm -r /var/lib/switchyard /var/lib/log";
    nodes
        .iter_mut()
        .try_for_each(|node| node.run(lose_data).map(drop))?;
    nodes[0].run("systemctl start switchyard")?;
    succeed(
        &mut nodes[0],
        "grep 'node3.*list the current nodes in cluster.members' /var/lib/log",
    )?;
    nodes[0].run("systemctl stop switchyard")?;

    for node in &mut nodes {
        node.run(block(RECOVERY, "## Restore from", "sh")?)?;
    }
    for node in &mut nodes {
        let status = succeed(node, "switchyard health\nswitchyard cluster status")?;
        ensure!(
            status.contains("node4") && !status.contains("node3"),
            "{status}"
        );
    }
    Ok(())
}

/// The first code block in `language` after the text `after`.
fn block<'a>(page: &'a str, after: &str, language: &str) -> Result<&'a str> {
    let (_, rest) = page.split_once(after).context("no such section")?;
    let (_, rest) = rest
        .split_once(&format!("```{language}\n"))
        .context("no block")?;
    rest.split("```").next().context("no end")
}

/// The first command in the text of `page` that begins with `start`.
fn inline<'a>(page: &'a str, start: &str) -> Result<&'a str> {
    let found = page.split('`').find(|it| it.starts_with(start));
    found.with_context(|| format!("no command {start}"))
}

fn succeed(machine: &mut Machine, script: &str) -> Result<String> {
    eventually("a command to succeed", 2 * TIMEOUT, || {
        machine.run(&format!("sleep 0.1\n{script}"))
    })
}

fn append(node: &mut Machine, text: &str) -> Result<()> {
    node.run(&format!("cat >>{CONFIG} <<'END'\n{text}END"))
        .map(drop)
}

fn install(workstation: &mut Machine, number: usize) -> Result<Machine> {
    let mut node = workstation.add_node(number)?;
    fs::write(node.file("switchyard_1_amd64.deb"), "")?;
    for file in ["switchyard.toml", "cluster.secret"] {
        fs::copy(workstation.file(file), node.file(file))?;
    }
    let commands = block(GUIDE, "**3.", "sh")?;
    ensure!(commands.lines().count() <= 3);
    node.run(commands)?;
    Ok(node)
}

fn check_status(node: &mut Machine) -> Result<()> {
    let sample = block(GUIDE, "**4.", "console")?.strip_prefix("$ ");
    let (command, expected) = sample
        .and_then(|it| it.split_once('\n'))
        .context("no prompt")?;
    // Ignore the parts that the guide says will differ.
    let words = |text: &str| -> Vec<String> {
        let text = text
            .replace("follower", "leader")
            .replace(|it: char| it.is_ascii_digit(), "");
        let words = text.split_whitespace().filter(|it| !it.starts_with('('));
        words.map(str::to_owned).collect()
    };
    eventually("the status in the guide", 2 * TIMEOUT, || {
        let output = succeed(node, command)?;
        ensure!(words(&output) == words(expected), "{output}");
        Ok(())
    })
}

fn run_operator_commands(node: &mut Machine) -> Result<()> {
    node.run(&format!("switchyard check-config --config {CONFIG}"))?;
    for command in [
        "health",
        "components",
        "top --once",
        "s2s status",
        "trace --seconds 1",
        "cluster add node2 node2.internal:7371",
        "cluster promote node2",
        "cluster drain node2",
        "cluster undrain node2",
        "cluster status",
    ] {
        succeed(
            node,
            &format!("switchyard {command}\nswitchyard {command} --config {CONFIG}"),
        )?;
    }
    Ok(())
}

/// OpenSSL stands for clients that are not written with rustls.
fn verify_component_ports(workstation: &mut Machine, ca: &str) -> Result<()> {
    let script = format!(
        "for host in node1.internal node2.internal node3.internal; do
             openssl s_client -connect $host:8888 -CAfile {ca} -verify_hostname $host -verify_return_error -x509_strict
         done"
    );
    succeed(workstation, &script).map(drop)
}

fn rotate(workstation: &mut Machine, nodes: &mut [Machine]) -> Result<()> {
    workstation.run(block(TLS, "Create the new secret", "sh")?)?;
    let new_ca = inline(TLS, "switchyard cluster ca --secret-file new")?;
    workstation.run(&format!("{new_ca} >new.pem"))?;
    for node in nodes.iter_mut() {
        fs::copy(workstation.file("new.secret"), node.file("new.secret"))?;
        node.run(block(TLS, "**1.", "sh")?)?;
    }
    verify_component_ports(workstation, "ca.pem")?;
    verify_component_ports(workstation, "new.pem")?;
    succeed(
        &mut nodes[0],
        "switchyard cluster status | grep 'two cluster secrets'",
    )?;
    for node in nodes.iter_mut() {
        node.run(block(TLS, "**3.", "sh")?)?;
    }
    workstation.run(inline(TLS, "mv new.secret")?)?;
    verify_component_ports(workstation, "new.pem")?;
    check_status(&mut nodes[0])
}

fn open_the_api(workstation: &mut Machine, nodes: &mut [Machine]) -> Result<()> {
    workstation.run(block(TLS, "## Use the API", "sh")?)?;
    for node in nodes.iter_mut() {
        fs::copy(workstation.file("admin.token"), node.file("admin.token"))?;
        append(node, block(TLS, "## Use the API", "text")?)?;
        node.run(inline(TLS, "install -m 640 -g switchyard admin.token")?)?;
        node.run("systemctl stop switchyard; systemctl start switchyard")?;
        succeed(
            node,
            &format!("switchyard cluster status --config {CONFIG}"),
        )?;
    }
    let upgrade = block(UPGRADES, "## Upgrade each node", "sh")?.lines();
    let upgrade: Vec<_> = upgrade.filter(|it| it.starts_with("switchyard ")).collect();
    let script = block(TLS, "On the nodes, run", "sh")?.to_owned() + &upgrade.join("\n");
    let output = succeed(workstation, &script)?;
    ensure!(output.contains("drained"), "{output}");
    Ok(())
}
