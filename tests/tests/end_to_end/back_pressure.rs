//! A component that does not read slows down only its own senders (contract D4).

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{
    Cluster, Component, ComponentReceiver, ComponentSender, Element, Node, TIMEOUT, eventually,
    http,
};

/// More than all buffers on the path can hold: sockets, the outbox, the link's window.
const MESSAGES: usize = 20_000;
const BODY: usize = 4_000;

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d4_a_slow_receiver_slows_its_senders_and_nobody_else() -> Result<()> {
    simulate!();
    start_without_write_timeout(2)?.run(|cluster| {
        let mut a = cluster[0].connect("a.example")?;
        for far in [0, 1] {
            let slow = cluster[far].connect(&format!("slow{far}.example"))?;
            let flood = cluster[0].connect(&format!("flood{far}.example"))?;
            let mut b = cluster[far].connect(&format!("b{far}.example"))?;
            flood_and_others(slow, flood, &mut a, &mut b)
                .with_context(|| format!("from node 0 to node {far}"))?;
        }
        Ok(())
    })
}

/// A hung component does not block the other receivers of its sender.
#[test]
fn contract_d4_one_hung_component_blocks_no_other() -> Result<()> {
    simulate!();
    start_without_write_timeout(2)?.run(|cluster| {
        for node in 0..2 {
            let _hung = cluster[node].connect("hung.example")?;
            let mut healthy = cluster[node].connect("healthy.example")?;
            // The bounces of one round must not reach the sender of the next.
            let from = format!("sender{node}.example");
            let (mut sender, mut bounces) = cluster[0].connect(&from)?.split();
            let padding = "x".repeat(32 * 1024);
            let to_hung = format!(
                "<message from='{from}' to='hung.example'><body>{padding}</body></message>"
            );
            let mut delays = Vec::new();
            // Two bursts, each far larger than the sockets and outboxes can hold.
            for (number, in_a_row) in [600, 1, 600].into_iter().chain([1; 300]).enumerate() {
                let sent = Instant::now();
                sender.send(&to_hung.repeat(in_a_row))?;
                sender.send(&format!(
                    "<message from='{from}' to='healthy.example'><body>{number}</body></message>"
                ))?;
                healthy.receive_message(&number.to_string())?;
                delays.push(sent.elapsed());
            }
            ensure_overtaken(&cluster[0], "hung.example", &delays, 2)
                .with_context(|| format!("receivers on node {node}"))?;
            let refused = bounces.receive_within(Duration::from_millis(10))?;
            ensure!(refused.is_none(), "there was room: {refused:?}");
            sender.abort();
        }
        Ok(())
    })
}

/// One of two instances on other nodes does not read. The other's conversations continue.
#[test]
fn contract_d4_r2_one_hung_instance_blocks_no_conversation_of_another() -> Result<()> {
    simulate!();
    const STANZAS: usize = 900;
    const TAKEN: usize = 200;
    start_without_write_timeout(3)?.run(|cluster| {
        let mut sender = cluster[0].connect("sender.example")?;
        let mut instances = [
            cluster[1].connect("bot.example")?,
            cluster[2].connect("bot.example")?,
        ];
        eventually("both instances in the sender's table", TIMEOUT, || {
            let listed = cluster[0].query(&["components", "--domain", "bot.example"])?;
            let rows = listed["components"].as_array().map_or(0, Vec::len);
            ensure!(rows == 2, "{listed}");
            Ok(())
        })?;
        let [hung, other] = &mut instances;
        let (to_hung, to_other) = (hung.user_of(&mut sender)?, other.user_of(&mut sender)?);
        let padding = "x".repeat(32 * 1024);
        let (mut sender, mut bounces) = sender.split();
        let mut delays = Vec::new();
        for number in 0..STANZAS {
            let sent = Instant::now();
            sender.send(&format!(
                "<message from='{to_hung}' to='bot.example' id='{number}'><body>{padding}</body></message>\
                 <message from='{to_other}' to='bot.example'><body>{number}</body></message>"
            ))?;
            other.receive_message(&number.to_string())?;
            delays.push(sent.elapsed());
        }
        ensure_overtaken(&cluster[0], "bot.example", &delays, 1)?;

        // The backlog bounces when the sender's node stops, to wherever the sender is connected
        // then.
        let mut present = cluster[2].connect("sender.example")?;
        let mut outcomes = vec![0; STANZAS];
        let mut note = |stanza: &Element| {
            // The earlier probes have no id.
            if let Ok(number) = stanza.attribute("id").parse::<usize>() {
                outcomes[number] += 1;
            }
        };
        // Part of the backlog is delivered before the node stops.
        for _ in 0..TAKEN {
            note(&hung.receive()?);
        }
        ensure!(cluster[0].terminate()?.success());
        while let Ok(Some(bounce)) = bounces.receive_within(Duration::from_secs(1)) {
            note(&bounce);
        }
        for receiver in [&mut present, hung] {
            while let Some(stanza) = receiver.receive_within(Duration::from_secs(2))? {
                note(&stanza);
            }
        }
        let wrong = (0..STANZAS).find(|number| outcomes[*number] != 1);
        ensure!(wrong.is_none(), "{wrong:?} of {outcomes:?}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_unwritten_stanzas_of_a_vanished_receiver_bounce_across_nodes() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        let flood = cluster[0].connect("flood.example")?;
        let stuck = cluster[1].connect("stuck.example")?;
        let (mut flood, mut bounces) = flood.split();
        let (stuck, _unread) = stuck.split();
        let sent = AtomicUsize::new(0);
        thread::scope(|scope| {
            let sending = scope.spawn(|| {
                send_all(&mut flood, "flood.example", "stuck.example", |count| {
                    sent.store(count, Ordering::Relaxed);
                })
            });
            wait_until_stuck(&sent)?;
            stuck.abort();
            let bounced = Cell::new(0);
            let take = |bounce: Element| {
                ensure!(bounce.attribute("type") == "error", "not an error");
                let was_written = String::from_utf8_lossy(&bounce.raw).contains("acknowledged");
                bounced.set(bounced.get() + u64::from(!was_written));
                Ok(())
            };
            // Every unwritten stanza bounces. `dead_hosts` covers the written ones.
            let accounted = bounces.receive_until(TIMEOUT, take, || {
                let written =
                    http::metric(cluster[1].config().http, "switchyard_stanzas_out_total")?;
                let (sent, bounced) = (sent.load(Ordering::Relaxed), bounced.get());
                ensure!(
                    bounced + written == MESSAGES as u64,
                    "{sent} sent, {bounced} answered, {written} written"
                );
                Ok(())
            });
            let sending = sending.join().expect("no thread panics");
            accounted.with_context(|| format!("the sender ended with {sending:?}"))?;
            sending?;
            ensure!(bounced.get() > 0, "the receiver was never stuck");
            let total = bounced.get();
            bounces.receive_until(TIMEOUT, take, || Ok(()))?;
            ensure!(bounced.get() == total);
            Ok(())
        })
    })
}

/// Waits until the sender has made no progress for a while.
fn wait_until_stuck(sent: &AtomicUsize) -> Result<()> {
    let mut before = None;
    eventually("the sender is held up", TIMEOUT, || {
        thread::sleep(Duration::from_millis(500));
        let now = sent.load(Ordering::Relaxed);
        ensure!(now < MESSAGES, "everything is buffered");
        let stuck = now > 0 && before == Some(now);
        before = Some(now);
        ensure!(stuck, "it is at message {now}");
        Ok(())
    })
}

/// Starts nodes that never disconnect a hung component, so that a disconnect cannot be what frees its sender.
fn start_without_write_timeout(count: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in cluster.iter() {
        node.edit(|text| text.replace("hold = ", "write_timeout = 86400000\nhold = "))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Checks that other traffic passed a backlog for `hung` that is still queued on `node`, and that the sender paused
/// at most once per burst. `delays` are the delivery times of the other traffic, one stanza after the other.
fn ensure_overtaken(node: &Node, hung: &str, delays: &[Duration], bursts: usize) -> Result<()> {
    /// How long a node waits before it treats a receiver as hung.
    const DETECTION: Duration = Duration::from_secs(3);
    /// An undisturbed stanza takes about a millisecond.
    const PROMPT: Duration = Duration::from_millis(100);
    /// The last stanzas, which were sent when the backlog existed.
    const SAMPLE: usize = 200;
    let listed = node.query(&["components", "--domain", hung])?;
    ensure!(
        listed["waiting"][0]["domain"] == hung,
        "no backlog: {listed}"
    );
    let pauses: Vec<_> = delays.iter().filter(|it| **it >= DETECTION).collect();
    ensure!(pauses.len() <= bursts, "the sender paused for {pauses:?}");
    // A timer in the node would delay every stanza behind the backlog. A loaded machine delays only some.
    let mut latest = delays[delays.len() - SAMPLE..].to_vec();
    latest.sort_unstable();
    let quartile = latest[SAMPLE / 4];
    ensure!(quartile < PROMPT, "three in four took {quartile:?} or more");
    Ok(())
}

fn flood_and_others(
    slow: Component,
    flood: Component,
    a: &mut Component,
    b: &mut Component,
) -> Result<()> {
    let (flood_domain, slow_domain) = (flood.domain().to_owned(), slow.domain().to_owned());
    let (mut flood, mut bounces) = flood.split();
    let (slow_sender, mut slow) = slow.split();
    thread::scope(|scope| {
        let sending = scope.spawn(|| send_all(&mut flood, &flood_domain, &slow_domain, |_| {}));
        // While the flood is blocked, other components on the same nodes and link are unaffected.
        for i in 0..500 {
            a.send_message(b.domain(), &format!("{i}"))?;
            b.receive_message(&format!("{i}"))?;
            b.send_message("a.example", &format!("{i}"))?;
            a.receive_message(&format!("{i}"))?;
        }
        ensure!(
            !sending.is_finished(),
            "the sender was not slowed down: everything is buffered"
        );
        // Once the receiver reads, every stanza arrives in order or bounces.
        let received = receive_all(&mut slow, &mut bounces)?;
        sending.join().expect("no thread panics")?;
        ensure!(received == MESSAGES, "{received} of {MESSAGES}");
        drop(slow_sender);
        Ok(())
    })
}

fn send_all(
    flood: &mut ComponentSender,
    from: &str,
    to: &str,
    progress: impl Fn(usize),
) -> Result<()> {
    let body = "z".repeat(BODY);
    (0..MESSAGES).try_for_each(|i| {
        flood.send(&format!(
            "<message from='{from}' to='{to}' id='{i}'><body>{body}</body></message>"
        ))?;
        progress(i + 1);
        Ok(())
    })
}

/// Counts deliveries and bounces until every message has one, or nothing arrives for a long time.
/// Reads both eagerly, because a node stops reading from a sender that does not read its bounces.
fn receive_all(slow: &mut ComponentReceiver, bounces: &mut ComponentReceiver) -> Result<usize> {
    const MOMENT: Duration = Duration::from_millis(1);
    let mut outcomes = vec![0; MESSAGES];
    let mut last = None;
    let mut total = 0;
    let mut latest = Instant::now();
    while total < MESSAGES && latest.elapsed() < TIMEOUT {
        for (bounced, receiver) in [(false, &mut *slow), (true, &mut *bounces)] {
            while let Some(stanza) = receiver.receive_within(MOMENT)? {
                latest = Instant::now();
                let id: usize = stanza
                    .attribute("id")
                    .parse()
                    .context("an unknown stanza")?;
                ensure!(bounced || Some(id) > last, "{id} after {last:?}");
                last = if bounced { last } else { Some(id) };
                outcomes[id] += 1;
                ensure!(outcomes[id] == 1, "two outcomes of {id}");
                total += 1;
            }
        }
    }
    Ok(total)
}
