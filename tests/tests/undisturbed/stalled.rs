//! Stalled pairs stay within the memory budgets, and do not stop a healthy pair (contract D4, G3).

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use socket2::SockRef;
use switchyard_tests::{Cluster, Node, TIMEOUT, eventually, http};

use super::usage::{metric, resident};

/// Parts shrink before the budget is full, so only the excess of each stalled pair can fill it.
/// That excess depends on timing, so these groups stall one after the other until it is full.
/// Each has the size of its bodies: small stanzas alone leave too little excess.
const GROUPS: [(Range<usize>, usize); 4] = [
    (0..400, 230),
    (400..550, 16_000),
    (550..700, 16_000),
    (700..PAIRS, 16_000),
];
const PAIRS: usize = 850;
const OUTBOXES: u64 = 4 << 20;
const WAITING: u64 = 28 << 20;
/// The bound in `docs/reference/limits.md`.
const MAX_GROWTH: u64 = (OUTBOXES + WAITING) / 5 * 6;
/// What one stalled sender writes at most. It bounds the kernel's socket memory.
const FLOOD: usize = 1 << 20;

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d4_g3_stalled_pairs_fit_the_budgets_and_a_healthy_pair_flows() -> Result<()> {
    stall_pairs(1)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d4_g3_the_same_holds_across_nodes() -> Result<()> {
    stall_pairs(2)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g3_a_stalled_pair_holds_one_long_stanza() -> Result<()> {
    const LONG: usize = 60_000;
    const STALLED: usize = 300;
    let _turn = crate::undisturbed();
    start(1)?.run(|cluster| {
        let node = &cluster[0];
        let (_receivers, senders) = (
            connect(node, "to", STALLED)?,
            connect(node, "from", STALLED)?,
        );
        flood(node, &senders, 0..STALLED, LONG)?;
        let counted = metric(node, "switchyard_outbox_bytes")?;
        let each = counted.saturating_sub(OUTBOXES) as usize / STALLED;
        ensure!(each > 0 && each < LONG / 2 * 3, "each pair holds {each}");
        Ok(())
    })
}

fn start(nodes: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    for node in cluster.iter() {
        node.edit(|text| {
            text.replace("hold = ", "write_timeout = 86400000\nhold = ")
                .replace("[node]", &format!("[node]\nmax_outbox_bytes = {OUTBOXES}"))
                + &format!("\n[waiting]\nmax_bytes = {WAITING}\n")
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn connect(node: &Node, end: &str, pairs: usize) -> Result<Vec<TcpStream>> {
    let one = |pair| {
        Ok(node
            .connect(&format!("{end}{pair}.example"))?
            .into_socket()
            .into_std())
    };
    (0..pairs).map(one).collect()
}

fn stall_pairs(nodes: usize) -> Result<()> {
    let _turn = crate::undisturbed();
    start(nodes)?.run(|cluster| {
        let (first, last) = (&cluster[0], &cluster[nodes - 1]);
        let (_receivers, senders) = (connect(last, "to", PAIRS)?, connect(first, "from", PAIRS)?);
        // This also pages in the code for routing.
        healthy_pair(first, last, "-early")?;
        let before = [resident(first)?, resident(last)?];
        let mut counted = [0; 2];
        for (group, body) in GROUPS {
            flood(first, &senders, group, body)?;
            let held = |node| metric(node, "switchyard_outbox_bytes");
            counted = [held(first)?, held(last)?];
            if counted.iter().all(|it| *it >= OUTBOXES) {
                break;
            }
        }
        for ((node, before), counted) in [first, last].into_iter().zip(before).zip(counted) {
            let growth = resident(node)?.saturating_sub(before) * 1024;
            println!("{}: grew by {growth}; {counted} in outboxes", node.name());
            ensure!(counted >= OUTBOXES, "the budget is not full");
            ensure!(growth < MAX_GROWTH, "grew by {growth}");
        }
        healthy_pair(first, last, "-late")
    })
}

fn message(pair: &str, body: &str) -> String {
    format!(
        "<message from='from{pair}.example' to='to{pair}.example'><body>{body}</body></message>"
    )
}

/// Writes until `node` reads from none of the senders in `group`.
fn flood(node: &Node, senders: &[TcpStream], group: Range<usize>, body: usize) -> Result<()> {
    let mut floods = Vec::new();
    for (pair, socket) in group.clone().zip(&senders[group]) {
        SockRef::from(socket).set_send_buffer_size(32 * 1024)?;
        socket.set_nonblocking(true)?;
        let burst =
            message(&pair.to_string(), &"x".repeat(body)).repeat(46_000_usize.div_ceil(body));
        floods.push((socket, burst.into_bytes(), 0));
    }
    let mut read = 0;
    eventually("all senders to be blocked", 4 * TIMEOUT, || {
        for (socket, burst, sent) in &mut floods {
            while *sent < FLOOD {
                match socket.write(&burst[*sent % burst.len()..]) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    written => *sent += written?,
                }
            }
        }
        thread::sleep(Duration::from_millis(500));
        let before = std::mem::replace(
            &mut read,
            http::metric(node.config().http, "switchyard_stanzas_in_total")?,
        );
        let is_queued = metric(node, "switchyard_waiting_bytes")? > 0;
        ensure!(read == before && is_queued, "{read} stanzas were read");
        Ok(())
    })
}

/// Sends a burst of small stanzas and a few large ones. All must arrive, in order.
fn healthy_pair(first: &Node, last: &Node, pair: &str) -> Result<()> {
    let mut receiver = last.connect(&format!("to{pair}.example"))?;
    let mut sender = first.connect(&format!("from{pair}.example"))?;
    let body = |number: usize| {
        let length = if number % 500 == 499 { 200_000 } else { 230 };
        number.to_string() + &"x".repeat(length)
    };
    let bodies: Vec<_> = (0..2000).map(body).collect();
    let burst: String = bodies.iter().map(|it| message(pair, it)).collect();
    thread::scope(|scope| {
        let sending = scope.spawn(|| sender.send(&burst));
        for (number, body) in bodies.iter().enumerate() {
            let received = receiver.receive_message(body);
            ensure!(received.is_ok(), "stanza {number} is missing");
        }
        sending.join().ok().context("the sender panicked")?
    })
}
