//! An instance that is silent when its node dies (contract B6).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;

use super::fixture::{Connector, recommended, start};

const GATEWAY: &str = "gw.test";

#[test]
fn contract_b6_the_next_node_ends_a_silent_instance_after_one_timeout() -> Result<()> {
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
        users.send(&format!("<message from='u@users.test' to='{GATEWAY}'/>").repeat(20))?;
        thread::sleep(Duration::from_millis(500));
        cluster[0].kill();
        connector.wait_for_log("Component resumed")?;
        let is_ended = || cluster[1].log().contains("did not reply to pings");
        thread::sleep(Duration::from_secs(8));
        ensure!(!is_ended(), "it was ended within 8 s");
        thread::sleep(Duration::from_secs(5));
        ensure!(is_ended(), "it was not ended within 13 s");
        Ok(())
    })
}
