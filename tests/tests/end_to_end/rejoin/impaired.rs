//! One impaired node ends no join that the others serve (contract J3).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread::sleep;
use switchyard_tests::{Cluster, Host, HostFailure, SECRET, TIMEOUT, eventually};

use super::{ROOMS, join, wait_for_record};

#[test]
fn contract_j3_a_node_that_lacks_the_component_ends_no_join_in_an_outage() -> Result<()> {
    simulate!();
    const HOLD: Duration = Duration::from_secs(2);
    let (host, mut cluster) = (Host::start("")?, Cluster::prepare(3)?);
    let table = format!(
        "\n[[component]]\ndomain = '{ROOMS}'\npassword = '{SECRET}'\nserver = '{}'\nhold = {}\n\
         ping_timeout = 'infinity'\n",
        host.address(),
        HOLD.as_millis()
    );
    for node in &cluster[1..] {
        node.edit(|text| text + &table)?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let connect = || eventually("a connection", TIMEOUT, || cluster[1].connect(ROOMS));
        let mut service = connect()?;
        join(&host, &mut service, "amy", "room/amy")?;
        wait_for_record(cluster, 1)?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        service.close()?;
        // Nothing shows that a timer has not fired.
        sleep(2 * HOLD + Duration::from_secs(1));
        wait_for_record(cluster, 1)?;
        host.fail(HostFailure::None);
        ensure!(connect()?.receive()?.attribute("from") == "amy@host.test/r");
        Ok(())
    })
}
