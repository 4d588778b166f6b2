//! An uplink moves while stanzas wait.

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Component, Host, SecondConnection};

use super::{GATEWAY, SECOND, USER, expect_bounce, start};
use crate::simulated::simulated;
use crate::uplinks::holder;

#[test]
fn contract_b4_waiting_stanzas_bounce_when_the_uplink_moves() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let old = holder(cluster)?;
            Component::connect(cluster[old].config().spare, GATEWAY)?.close()?;
            host.send_message(USER, GATEWAY, "first")?;
            let drained = cluster[old].cluster(&["drain", cluster[old].name()])?;
            ensure!(drained.code == 0, "{drained:?}");
            expect_bounce(&host, "first", SECOND)?;
            host.send_message(USER, GATEWAY, "second")?;
            let mut gateway = cluster[holder(cluster)?].connect(GATEWAY)?;
            gateway.receive_message("second")?;
            let late = gateway.receive_within(10 * SECOND)?;
            ensure!(late.is_none(), "{late:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_d4_what_backpressure_has_left_in_a_closing_uplink_arrives_or_bounces() -> Result<()> {
    simulated(|| {
        for second in [SecondConnection::KickOld, SecondConnection::Refuse] {
            let host = Host::start_with("", second)?;
            start(3, &host)?.run(|cluster| {
                let old = &cluster[holder(cluster)?];
                let mut gateway = cluster[(holder(cluster)? + 1) % 3].connect(GATEWAY)?;
                let reader = thread::spawn(move || {
                    let (since, mut ids) = (Instant::now(), Vec::new());
                    while let Ok(Some(message)) = gateway.receive_within(20 * SECOND) {
                        ids.push(message.attribute("id").to_owned());
                        thread::sleep(SECOND / 10 * u32::from(since.elapsed() < 60 * SECOND));
                    }
                    ids
                });
                let (since, body, mut sent) = (Instant::now(), "x".repeat(8000), 0);
                while since.elapsed() < 2 * SECOND {
                    sent += 1;
                    let start = format!("<message from='{USER}' to='{GATEWAY}' id='{sent}'>");
                    host.send(GATEWAY, &format!("{start}<body>{body}</body></message>"))?;
                }
                old.cluster(&["drain", old.name()])?;
                let mut ids = reader.join().ok().context("the gateway has panicked")?;
                while let Some(bounce) = host.receive_within(SECOND) {
                    ids.push(bounce.attribute("id").to_owned());
                }
                let outcomes = ids.len();
                ids.sort();
                ids.dedup();
                ensure!(
                    [outcomes, ids.len()] == [sent; 2],
                    "{outcomes} of {sent}, {} distinct",
                    ids.len()
                );
                Ok(())
            })?;
        }
        Ok(())
    })
}
