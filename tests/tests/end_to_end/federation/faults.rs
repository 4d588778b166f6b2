//! Remote servers fail under load, and every stanza still has an outcome (contract D1, F8).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{
    Component, History, Node, ReceiverStatus, RemoteBehaviour, RemoteServer, TIMEOUT, eventually,
};

use super::fixture::{OWN, PLAIN, start};
use super::two_clusters::{BY_CERTIFICATE, two};

/// The receiving component, on the cluster that fails.
const FAR: &str = "x.b.test";
/// Longer than any stanza is in flight.
const QUIET: Duration = Duration::from_secs(3);

/// Records deliveries to a component until its stream ends or goes quiet.
fn count(history: &mut History, component: &mut Component) {
    while let Ok(Some(stanza)) = component.receive_within(QUIET) {
        // The last element may be a stream error.
        if let Ok(number) = stanza.attribute("id").parse() {
            history.delivered(number);
        }
    }
}

/// One component sends continuously to another, whose cluster is restarted.
fn restarted(restart: impl FnOnce(&mut Node) -> Result<()>, status: ReceiverStatus) -> Result<()> {
    const MESSAGES: u64 = 2000;
    let [first, second] = two([BY_CERTIFICATE; 2])?;
    first.run(|first| {
        second.run(|second| {
            let near = first[0].connect("x.a.test")?;
            let mut far = second[0].connect(FAR)?;
            let (mut sender, mut bounces) = near.split();
            let mut history = History::default();
            for _ in 0..MESSAGES {
                history.send();
            }
            let sending = thread::spawn(move || {
                (0..MESSAGES).try_for_each(|number| {
                    thread::sleep(Duration::from_millis(3));
                    let message = format!("<message from='x.a.test' to='{FAR}' id='{number}'/>");
                    sender.send(&message)
                })
            });
            far.receive()?;
            // That was the first message.
            history.delivered(0);
            restart(&mut second[0])?;
            count(&mut history, &mut far);
            second[0].start()?;
            second[0].wait_ready()?;
            let mut far = eventually("the component is back", TIMEOUT, || second[0].connect(FAR))?;
            count(&mut history, &mut far);
            sending.join().ok().context("the sender panicked")??;
            count(&mut history, &mut far);
            while let Some(bounce) = bounces.receive_within(QUIET)? {
                let (condition, _) = bounce.stanza_error().context("not an error")?;
                history.bounced(bounce.attribute("id").parse()?, condition);
            }
            ensure!(history.delivered_count() > 100, "{history}");
            history.verify(status).with_context(|| history.to_string())
        })
    })
}

#[test]
fn contract_d1_f8_a_server_that_is_restarted_loses_and_doubles_nothing() -> Result<()> {
    simulate!();
    restarted(|node| node.terminate().map(drop), ReceiverStatus::Connected)
}

#[test]
fn contract_d1_f8_a_server_that_dies_leaves_nothing_without_an_outcome() -> Result<()> {
    simulate!();
    restarted(
        |node| {
            node.kill();
            Ok(())
        },
        ReceiverStatus::Killed,
    )
}

/// Stanzas for a thousand servers that never read bounce within the documented time, and delay no
/// others (contract F8, F9).
#[test]
fn contract_f8_f9_a_thousand_silent_servers_delay_nobody() -> Result<()> {
    simulate!();
    const SILENT: usize = 1000;
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    let deaf = RemoteServer::start("deaf.test", RemoteBehaviour::NeverReads)?;
    let line = |n: usize| deaf.line().replace("deaf.test", &format!("deaf{n}.test"));
    let lines: Vec<String> = (0..SILENT).map(line).collect();
    start(&[&friend], PLAIN)?.run(|cluster| {
        let all = format!("address = [{}, ", lines.join(", "));
        cluster[0].reload(|text| text.replacen("address = [", &all, 1))?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        let mut own = cluster[0].connect(OWN)?;
        let mut history = History::unordered();
        let sent = Instant::now();
        // How often the healthy server was reached before the others timed out.
        let mut reached = 0;
        for n in 0..SILENT {
            let number = history.send();
            own.send(&format!(
                "<message from='{OWN}' to='a@deaf{n}.test' id='{number}'/>"
            ))?;
        }
        // The attempts of one burst start in any order, and those above the limit cancel the oldest.
        eventually("every attempt to start", TIMEOUT, || {
            let status = cluster[0].query(&["s2s", "status"])?;
            let streams = status["streams"].as_array().map_or(0, Vec::len);
            ensure!(streams == SILENT, "{streams} streams");
            Ok(())
        })?;
        while history.outstanding() > 0 {
            own.send_message("a@friend.test", "still there?")?;
            ensure!(friend.receive()?.body() == "still there?");
            while let Some(bounce) = own.receive_within(Duration::from_millis(500))? {
                let (condition, _) = bounce.stanza_error().context("not an error")?;
                history.bounced(bounce.attribute("id").parse()?, condition);
            }
            let elapsed = sent.elapsed();
            ensure!(
                elapsed < Duration::from_secs(35),
                "{history} after {elapsed:?}"
            );
            reached += usize::from(history.outstanding() > 0);
        }
        ensure!(reached > 0, "a good one waited for the silent ones");
        history.verify(ReceiverStatus::Connected)
    })
}
