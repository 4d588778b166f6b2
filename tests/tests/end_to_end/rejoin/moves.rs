//! Stanzas that cross the move of their join (contract J2).

use anyhow::{Result, ensure};
use switchyard_tests::Host;

use super::{MUC, ROOMS, connect, notice, start, wait_for_record};

#[test]
fn contract_j2_a_room_message_bounces_at_the_copy_that_its_join_has_just_left() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "local", 600_000)?.run(|cluster| {
        let (mut old, mut new) = (connect(cluster, 0)?, connect(cluster, 1)?);
        let mut near_old = cluster[0].connect("users.test")?;
        let mut near_new = cluster[1].connect("users.test")?;
        let from = "from='amy@users.test/r'";
        let message =
            |id| format!("<message {from} to='room@{ROOMS}' type='groupchat' id='{id}'/>");
        near_old.send(&format!(
            "<presence {from} to='room@{ROOMS}/amy'><x xmlns='{MUC}'/></presence>"
        ))?;
        let request = old.receive()?;
        old.send(&notice(&request, "", ""))?;
        near_old.receive()?;
        wait_for_record(cluster, 1)?;
        near_new.send(&message("first"))?;
        ensure!(new.receive()?.name == "presence");
        ensure!(old.receive()?.attribute("type") == "unavailable");
        near_old.send(&message("late"))?;
        near_old.send_message(ROOMS, "other")?;
        old.receive_message("other")?;
        near_old.receive_error("late", "remote-server-timeout", "wait")?;
        Ok(())
    })
}
