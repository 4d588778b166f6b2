//! A replay that fills the new instance's outbox.

use anyhow::{Result, ensure};
use switchyard_tests::{Host, TIMEOUT, eventually, http};

use super::{MUC, ROOMS, connect, notice, start_nodes, wait_for_record};

/// With their status, they exceed the socket's buffers and the outbox's hard limit.
const JOINS: usize = 1600;

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_j2_d2_another_nodes_messages_keep_their_place_while_a_replay_congests() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(2, &host, "standby", 600_000)?.run(|cluster| {
        let (mut old, mut new) = (connect(cluster, 0)?, connect(cluster, 0)?);
        let (mut users, status) = (cluster[1].connect("users.test")?, "x".repeat(7500));
        for user in 0..JOINS {
            users.send(&format!(
                "<presence from='{user}@users.test/r' to='room@{ROOMS}/{user}'>\
                 <status>{status}</status><x xmlns='{MUC}'/></presence>"
            ))?;
            let request = old.receive()?;
            old.send(&notice(&request, "", ""))?;
            users.receive()?;
        }
        wait_for_record(cluster, JOINS)?;
        old.close()?;
        eventually("the replay", TIMEOUT, || {
            let replayed = http::metric(cluster[0].config().http, "switchyard_room_joins_replayed_total")?;
            ensure!(replayed >= JOINS as u64, "{replayed}");
            Ok(())
        })?;
        let message = |user: &str, body: &str| {
            format!("<message type='groupchat' from='{user}@users.test/r' to='room@{ROOMS}'><body>{body}</body></message>")
        };
        // The last message shows that the link has delivered the others.
        let mut witness = cluster[0].connect("witness.test")?;
        users.send(&[message("0", "a"), message("1", "gated"), message("other", "b")].concat())?;
        users.send_message("witness.test", "sent")?;
        witness.receive_message("sent")?;

        // The first gate opens while the outbox is still full.
        let joins = [new.receive()?, new.receive()?];
        new.send(&notice(&joins[0], "", ""))?;
        let accepted = users.receive()?;
        ensure!(accepted.name == "presence", "{accepted:?}");
        users.send(&message("0", "c"))?;
        let mut bodies = String::new();
        while !bodies.ends_with('c') {
            bodies += new.receive()?.body();
        }
        ensure!(["abc", "bac"].contains(&&*bodies), "{bodies}");
        new.send(&notice(&joins[1], "", ""))?;
        while new.receive()?.body() != "gated" {}
        Ok(())
    })
}
