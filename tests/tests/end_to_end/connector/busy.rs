//! An instance that is silent when its node dies (contract B6).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;

use super::fixture::{Connector, recommended, start};

const GATEWAY: &str = "gw.test";

/// The gateway falls silent over `stanzas` messages. Its next node must end it between the two times.
fn ends_between(stanzas: usize, earliest: u64, latest: u64) -> Result<()> {
    start(3, &recommended())?.run(|cluster| {
        let mut users = cluster[2].connect("users.test")?;
        let connector = Connector::to(cluster, &[0, 1])?;
        let mut gateway = connector.connect_to_first(GATEWAY)?;
        let ping = gateway.receive()?;
        gateway.send(&format!(
            "<iq type='result' id='{}'/>",
            ping.attribute("id")
        ))?;
        users.send(&format!("<message from='u@users.test' to='{GATEWAY}'/>").repeat(stanzas))?;
        thread::sleep(Duration::from_millis(500));
        cluster[0].kill();
        connector.wait_for_log("Component resumed")?;
        let is_ended = || cluster[1].log().contains("did not reply to pings");
        thread::sleep(Duration::from_secs(earliest));
        ensure!(!is_ended(), "it was ended within {earliest} s");
        thread::sleep(Duration::from_secs(latest - earliest));
        ensure!(is_ended(), "it was not ended within {latest} s");
        Ok(())
    })
}

#[test]
fn contract_b6_the_time_for_a_burst_survives_a_resumption() -> Result<()> {
    simulate!();
    ends_between(20, 20, 30)
}

#[test]
fn contract_b6_a_resumption_without_a_burst_earns_no_time() -> Result<()> {
    simulate!();
    ends_between(2, 8, 13)
}

#[test]
fn contract_b6_a_burst_after_a_resumption_earns_a_silent_instance_no_time() -> Result<()> {
    simulate!();
    start(3, &recommended())?.run(|cluster| {
        let mut users = cluster[2].connect("users.test")?;
        let connector = Connector::to(cluster, &[0, 1])?;
        let mut gateway = connector.connect_to_first(GATEWAY)?;
        let ping = gateway.receive()?;
        gateway.send(&format!(
            "<iq type='result' id='{}'/>",
            ping.attribute("id")
        ))?;
        let message = format!("<message from='u@users.test' to='{GATEWAY}'/>");
        users.send(&message.repeat(20))?;
        thread::sleep(Duration::from_secs(15));
        cluster[0].kill();
        connector.wait_for_log("Component resumed")?;
        users.send(&message.repeat(100))?;
        thread::sleep(Duration::from_secs(15));
        ensure!(cluster[1].log().contains("did not reply to pings"));
        Ok(())
    })
}

#[test]
fn contract_a9_a_frozen_instance_stays_down_when_it_resumes() -> Result<()> {
    simulate!();
    start(3, &recommended())?.run(|cluster| {
        let mut users = cluster[2].connect("users.test")?;
        let connector = Connector::to(cluster, &[0, 1])?;
        let mut gateway = connector.connect_to_first(GATEWAY)?;
        let ping = gateway.receive()?;
        gateway.send(&format!(
            "<iq type='result' id='{}'/>",
            ping.attribute("id")
        ))?;
        users.send(&format!("<message from='u@users.test' to='{GATEWAY}'/>").repeat(60))?;
        thread::sleep(Duration::from_secs(20));
        cluster[0].kill();
        connector.wait_for_log("Component resumed")?;
        let expect_down = |expected: bool| {
            thread::sleep(Duration::from_secs(1));
            let status = cluster[1].switchyard(&["status"])?.stdout;
            let is_down = |row: &str| row.split_whitespace().take(2).eq([GATEWAY, "down"]);
            ensure!(status.lines().any(is_down) == expected, "{status}");
            Ok(())
        };
        expect_down(true)?;
        gateway.send_message("users.test", "back")?;
        expect_down(false)
    })
}

#[test]
fn contract_b6_a_short_surge_does_not_take_away_the_time_for_a_burst() -> Result<()> {
    simulate!();
    start(1, &recommended())?.run(|cluster| {
        let mut users = cluster[0].connect("users.test")?;
        let connector = Connector::to(cluster, &[0])?;
        let mut gateway = connector.connect_to_first(GATEWAY)?;
        let message = format!("<message from='u@users.test' to='{GATEWAY}'/>");
        for _ in 0..36 {
            users.send(&message.repeat(4))?;
            while let Some(stanza) = gateway.receive_within(Duration::from_millis(100))? {
                if stanza.name == "iq" {
                    let id = stanza.attribute("id");
                    gateway.send(&format!("<iq type='result' id='{id}'/>"))?;
                }
            }
        }
        users.send(&message.repeat(50))?;
        thread::sleep(Duration::from_secs(20));
        ensure!(!cluster[0].log().contains("did not reply to pings"));
        Ok(())
    })
}
