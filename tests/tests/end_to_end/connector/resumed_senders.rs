//! Bounces for a sender that has resumed since it sent the stanzas (contract B6, C5, U7).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::{Component, Host, HostFailure, TIMEOUT};

use super::fixture::{replicas, start, wait_for};
use crate::resumable::Resumable;

const COUNT: usize = 8;

/// Each has another recipient, so that their bounces would spread over the sender's instances.
fn messages(from: &str, to: &str, ids: std::ops::Range<usize>) -> Vec<String> {
    let message = |id| format!("<message from='x@{from}' to='u{id}@{to}' id='{id}'/>");
    ids.map(message).collect()
}

fn expect_bounces(sender: &mut Resumable, ids: std::ops::Range<usize>) -> Result<()> {
    for id in ids {
        let bounce = sender.receive()?;
        let is_timeout = bounce.stanza_error() == Some(("remote-server-timeout", "wait"));
        ensure!(
            is_timeout && bounce.attribute("id") == id.to_string(),
            "{id}: {bounce:?}"
        );
    }
    Ok(())
}

fn expect_nothing(sender: &mut Resumable) -> Result<()> {
    let more = sender.receive_within(Duration::from_millis(500))?;
    ensure!(more.is_none(), "{more:?}");
    Ok(())
}

#[test]
fn contract_b6_c5_a_stanza_for_a_hung_receiver_bounces_once_after_its_sender_has_resumed()
-> Result<()> {
    simulate!();
    let keys = format!("{}\nping_timeout = 10000", replicas("sender"));
    start(3, &keys)?.run(|cluster| {
        let address = |node: usize| cluster[node].config().spare;
        let (mut senders, mut siblings) = (Vec::new(), Vec::new());
        for (first, next) in [(0, 0), (0, 1), (1, 1), (1, 0)] {
            let domain = format!("from{first}to{next}.test");
            let sender = Resumable::connect(address(first), &domain)?;
            // Only the sender's own node knows which instance has sent a message.
            if first == 0 {
                siblings.push(Component::connect(address(2), &domain)?);
                wait_for(&cluster[0], &domain, "role", &["active"; 2])?;
            }
            senders.push((sender, domain, first, next));
        }
        let mut hung = Component::connect(address(0), "hung.test")?;
        let id = hung.receive()?.attribute("id").to_owned();
        hung.send(&format!("<iq type='result' id='{id}'/>"))?;

        let mut burst = 0;
        for (sender, domain, first, next) in &mut senders {
            sender.send(&messages(domain, "hung.test", 0..COUNT))?;
            sender.wait_for_acknowledgement()?;
            let end = COUNT + usize::from(*first == 0);
            let uncertain = messages(domain, "hung.test", COUNT..end);
            sender.send(&uncertain)?;
            for _ in 0..end {
                while hung.receive()?.name != "message" {}
            }
            burst += end;
            sender.resume(address(*next), &uncertain)?;
            expect_bounces(sender, COUNT..end)?;
        }
        // Such a burst gives the receiver a tenth of the timeout for each stanza.
        let deadline = Instant::now() + Duration::from_secs(burst as u64) + TIMEOUT;
        let end = loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let element = hung.receive_within(left)?.context("the receiver stays")?;
            if element.name != "iq" {
                break element;
            }
        };
        ensure!(end.child("connection-timeout").is_some(), "{end:?}");
        for (sender, ..) in &mut senders {
            expect_bounces(sender, 0..COUNT)?;
            expect_nothing(sender)?;
        }
        Ok(())
    })
}

#[test]
fn contract_c5_bounces_from_a_closing_receiver_on_another_node_precede_the_acknowledgement()
-> Result<()> {
    simulate!();
    let keys = format!("{}\nwrite_timeout = 3000", replicas("sender"));
    start(2, &keys)?.run(|cluster| {
        let address = |node: usize| cluster[node].config().spare;
        let mut sender = Resumable::connect(address(0), "from.test")?;
        let mut receiver = Resumable::connect(address(1), "to.test")?;
        wait_for(&cluster[0], "to.test", "role", &["active"])?;
        wait_for(&cluster[1], "from.test", "role", &["active"])?;
        sender.send(&messages("from.test", "to.test", 0..COUNT))?;
        // Its node takes the stanzas over, and waits for their acknowledgement before it bounces them.
        receiver.end_after_messages(COUNT)?;
        sender.wait_for_acknowledgement()?;
        ensure!(sender.unread() == COUNT, "{} bounces", sender.unread());
        expect_bounces(&mut sender, 0..COUNT)?;
        expect_nothing(&mut sender)
    })
}

#[test]
fn contract_u7_c5_an_unconfirmed_stanza_bounces_once_after_its_sender_has_resumed() -> Result<()> {
    simulate!();
    const BOT: &str = "bot.host.test";
    let host = Host::start("")?;
    start(1, &host.uplink(BOT))?.run(|cluster| {
        let address = cluster[0].config().spare;
        let mut sender = Resumable::connect(address, BOT)?;
        host.wait_for(BOT, 1)?;
        host.wait_for_probes()?;
        host.fail(HostFailure::Discarding);
        sender.send(&messages(BOT, "host.test", 0..COUNT))?;
        sender.wait_for_acknowledgement()?;
        let uncertain = messages(BOT, "host.test", COUNT..COUNT + 1);
        sender.send(&uncertain)?;
        sender.resume(address, &uncertain)?;
        expect_bounces(&mut sender, COUNT..COUNT + 1)?;
        host.hang_up()?;
        expect_bounces(&mut sender, 0..COUNT)?;
        expect_nothing(&mut sender)?;
        sender.close()
    })
}
