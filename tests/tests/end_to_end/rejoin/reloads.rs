//! Joins outlive a reload that changes the settings of their domain (contract J2, L5).

use anyhow::{Result, ensure};
use switchyard_tests::{Host, SECRET, TIMEOUT, eventually};

use super::{ROOMS, absent, connect, expect_replay, join, start_nodes, wait_for_record};

#[test]
fn contract_j2_joins_are_replayed_when_rejoin_moves_between_listener_and_declaration() -> Result<()>
{
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let (node, mut active) = (&cluster[0], connect(cluster, 0)?);
        let table = format!(
            "\n[[component]]\ndomain = '{ROOMS}'\npassword = '{SECRET}'\nhold = 600000\n\
             ping_timeout = 'infinity'\n"
        );
        // The reset races with the check of the joins, so each direction is repeated.
        for round in 0..40 {
            let request = join(&host, &mut active, "amy", "room/amy")?;
            node.reload(|text| {
                let text = str::to_owned(&text);
                match round % 2 {
                    0 => text.replace("rejoin = true", "#rejoin") + &table,
                    _ => text.replace("#rejoin", "rejoin = true").replace(&table, ""),
                }
            })?;
            active.receive_stream_error("reset")?;
            eventually("the reload", TIMEOUT, || {
                ensure!(node.log().matches("Configuration reloaded").count() > round);
                Ok(())
            })?;
            active = connect(cluster, 0)?;
            expect_replay(&host, &mut active, &["amy room/amy"])?;
            // One join would be blamed for so many lost instances (contract J7).
            active.send(&absent(&request, 307))?;
            host.receive()?;
        }
        Ok(())
    })
}

#[test]
fn contract_j2_a4_open_connections_keep_their_joins_when_rejoin_is_turned_off() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let (mut active, mut standby) = (connect(cluster, 0)?, connect(cluster, 0)?);
        join(&host, &mut active, "amy", "room/amy")?;
        cluster[0].reload(|text| text.replace("rejoin = true", "rejoin = false"))?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        join(&host, &mut active, "bob", "room/bob")?;
        wait_for_record(cluster, 2)?;
        active.close()?;
        // Until then, the marker of another user can be ahead of the replays.
        eventually("the end of the registration", TIMEOUT, || {
            let held = cluster[0].query(&["components", "--domain", ROOMS])?;
            let rows = held["components"].as_array();
            ensure!(rows.is_some_and(|rows| rows.len() == 1), "{held}");
            Ok(())
        })?;
        expect_replay(&host, &mut standby, &["amy room/amy", "bob room/bob"])
    })
}
