//! One connector with several `--password-file`s.

use std::fs;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::{Component, SECRET};

use super::fixture::{Connector, replicas, start, talk, wait_for};

fn log_in(connector: &Connector, domain: &str, secret: &str) -> Result<Component> {
    Component::open(connector.address(), domain, "")?.authenticate(secret)
}

#[test]
fn each_component_keeps_its_own_secret_through_rotation_and_resumption() -> Result<()> {
    simulate!();
    let keys = "hold = 30000\npasswords = {'b.test' = ['new', 'old']}";
    start(1, keys)?.run(|cluster| {
        let file = cluster.dir().join("b.secret").display().to_string();
        fs::write(&file, "old")?;
        let connector = Connector::start([cluster[0].config().spare], &["--password-file", &file])?;
        let mut a = connector.connect("a.test")?;
        let mut b = log_in(&connector, "b.test", "old")?;
        connector.refuses("c.test", "old", "not-authorized")?;
        connector.refuses("b.test", "new", "not-authorized")?;

        fs::write(&file, "new")?;
        cluster[0].terminate()?;
        cluster.start_all()?;
        talk(&mut a, &mut b, "resumed")?;
        b.close()?;
        talk(&mut a, &mut log_in(&connector, "b.test", "new")?, "rotated")?;

        fs::write(&file, "unknown")?;
        connector.wait_for_log("the secret in --password-file number 2 is not")?;
        connector.wait_for_metric("secrets_refused 1")?;
        connector.wait_ready()
    })
}

#[test]
fn contract_c7_a_command_finds_its_secret_and_no_other_can_take_its_place() -> Result<()> {
    simulate!();
    let keys = replicas("standby") + "\npasswords = {'b.test' = ['new', 'old']}";
    start(1, &keys)?.run(|cluster| {
        let [old, new] = ["old", "new"].map(|it| cluster.dir().join(it).display().to_string());
        fs::write(&old, "old")?;
        fs::write(&new, "new")?;
        let files = ["--password-file", &old, "--password-file", &new];
        let command = [
            "--timeout",
            "600",
            "--domain",
            "b.test",
            "--",
            "sleep",
            "600",
        ];
        let options = [&files[..], &command].concat();
        let connector = Connector::start([cluster[0].config().spare], &options)?;
        connector.wait_for_log("Command started")?;
        connector.refuses("b.test", SECRET, "not-authorized")?;
        let mut a = connector.connect("a.test")?;
        log_in(&connector, "b.test", "old")?.close()?;
        let mut b = log_in(&connector, "b.test", "new")?;
        cluster[0].terminate()?;
        cluster.start_all()?;
        talk(&mut a, &mut b, "resumed")?;
        ensure!(connector.log().matches("Command started").count() == 1);

        // The watchdog has to find the secret too.
        connector.signal(Signal::KILL)?;
        wait_for(&cluster[0], "b.test", "role", &[]).map(drop)
    })
}
