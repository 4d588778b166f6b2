//! Stanzas that have left a gate keep their order if the instance ends before it gets them
//! (contract D2, J2).

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::thread::sleep;
use switchyard_tests::{Cluster, Host, TIMEOUT, eventually};

use super::gaps::holder;
use super::impaired::{gate_message, say};
use super::{ROOMS, connect, notice, start};

/// Nothing shows that a stanza has reached its gate or queue, which takes less than this.
const PAUSE: Duration = Duration::from_millis(200);

fn whisper(host: &Host, id: &str, body: &str) -> Result<()> {
    let addresses = format!("from='amy@host.test/r' to='bob@{ROOMS}'");
    let message = format!("<message id='private {id}' {addresses}><body>{body}</body></message>");
    host.send(ROOMS, &message)
}

/// Sends two newer messages, and connects the next gateway to `node`. Returns the ids that it gets.
fn next_gateway_gets(cluster: &Cluster, host: &Host, node: usize) -> Result<Vec<String>> {
    say(host, "then")?;
    whisper(host, "then", "")?;
    sleep(PAUSE);
    let mut gateway = eventually("a connection", TIMEOUT, || connect(cluster, node))?;
    let request = gateway.receive()?;
    sleep(PAUSE);
    gateway.send(&notice(&request, "", ""))?;
    let mut ids = Vec::new();
    while let Some(stanza) = gateway.receive_within(TIMEOUT)? {
        ids.push(stanza.attribute("id").to_owned());
    }
    Ok(ids)
}

#[test]
fn contract_d2_j2_messages_keep_their_order_if_a_stopping_node_reads_the_acceptance() -> Result<()>
{
    simulate!();
    for (policy, has_uplink) in [("standby", false), ("standby", true), ("sender", false)] {
        let host = Host::start("")?;
        start(&host, policy, 15_000)?.run(|cluster| {
            let first = holder(cluster, 1)?;
            let stopping = (first + usize::from(!has_uplink)) % 3;
            let (mut gateway, replayed) = gate_message(cluster, &host, first, stopping)?;
            whisper(&host, "old", "")?;
            sleep(PAUSE);
            cluster[stopping].signal(Signal::TERM)?;
            while gateway.receive().is_ok_and(|it| it.name != "stream:error") {}
            gateway.send(&notice(&replayed, "", ""))?;
            sleep(PAUSE);
            drop(gateway);
            let others = Vec::from_iter((0..3).filter(|node| *node != stopping));
            let next = if has_uplink { others[0] } else { first };
            let ids = next_gateway_gets(cluster, &host, next)?;
            let (private, room): (Vec<_>, Vec<_>) =
                ids.iter().partition(|id| id.starts_with("private"));
            ensure!(
                room == ["old", "then"] && private == ["private old", "private then"],
                "{policy}, {has_uplink}: {ids:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_d2_j2_messages_keep_their_order_if_the_gateway_crashes_on_the_first() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 15_000)?.run(|cluster| {
        let healthy = holder(cluster, 1)?;
        let (mut gateway, replayed) = gate_message(cluster, &host, healthy, (healthy + 1) % 3)?;
        // More than the socket takes.
        for number in 0..200 {
            whisper(&host, &format!("old {number:03}"), &"x".repeat(16 * 1024))?;
        }
        sleep(PAUSE);
        gateway.send(&notice(&replayed, "", ""))?;
        sleep(PAUSE);
        drop(gateway);
        let mut ids = next_gateway_gets(cluster, &host, healthy)?;
        ids.retain(|id| id.starts_with("private"));
        ensure!(ids.len() > 1 && ids.is_sorted(), "{ids:?}");
        Ok(())
    })
}

/// The instance's node takes over a whole batch if one of its stanzas must wait at a gate.
#[test]
fn contract_d2_j2_a_message_beside_a_gated_one_does_not_overtake_its_conversation() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 15_000)?.run(|cluster| {
        let healthy = holder(cluster, 1)?;
        let node = (healthy + 1) % 3;
        let (gateway, _) = gate_message(cluster, &host, healthy, node)?;
        let mut standby = connect(cluster, node)?;
        let message = |user: &str, id: usize, size: usize| {
            let addresses = format!("from='{user}@host.test/r' to='bob@{ROOMS}'");
            let body = "x".repeat(size);
            format!("<message id='{id:03}' {addresses}><body>{body}</body></message>")
        };
        // More than the socket takes, but too little for backpressure.
        let last = 16;
        for id in 0..last {
            host.send(ROOMS, &message("carol", id, 16 * 1024))?;
            sleep(PAUSE / 10);
        }
        host.send(ROOMS, &(message("carol", last, 0) + &message("amy", 0, 0)))?;
        sleep(PAUSE);
        drop(gateway);
        let mut ids = Vec::new();
        while let Some(stanza) = standby.receive_within(TIMEOUT)? {
            if stanza.attribute("from").starts_with("carol") {
                ids.push(stanza.attribute("id").parse::<usize>()?);
            }
        }
        ensure!(!ids.is_empty() && ids.is_sorted(), "{ids:?}");
        while let Some(bounce) = host.receive_within(PAUSE) {
            ids.extend(bounce.attribute("id").parse::<usize>());
        }
        ensure!(ids.contains(&last), "{ids:?}");
        Ok(())
    })
}
