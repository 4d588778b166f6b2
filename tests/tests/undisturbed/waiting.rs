//! Stanzas that are queued for away components use memory in proportion to their size (contract D4,
//! G3). Run with `--nocapture` for the measurements.

use std::io::Write;
use std::net::TcpStream;
use std::thread;

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Component, TIMEOUT, eventually};

use super::usage::{metric, resident};

/// Few stanzas per sender and domain, which is the most expensive case.
const SENDERS: usize = 25;
const DOMAINS: usize = 200;
const STANZAS: usize = 100_000;
const LENGTH: usize = 200;
/// Stanzas per domain in each write.
const TURNS: usize = 2;

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d4_queued_stanzas_take_at_most_twice_their_bytes() -> Result<()> {
    let _turn = crate::undisturbed();
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].edit(|text| text.replace("\nhold = 2000\n", "\nhold = 60000\n"))?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        for domain in 0..DOMAINS {
            node.connect(&format!("away{domain}.example"))?
                .close_and_receive_rest()?;
        }
        let senders: Vec<Component> = (0..SENDERS)
            .map(|sender| node.connect(&format!("sender{sender}.example")))
            .collect::<Result<_>>()?;
        let before = resident(node)?;
        thread::scope(|scope| {
            let sending = senders
                .into_iter()
                .map(|sender| scope.spawn(|| send_to_all(sender)));
            let sending: Vec<_> = sending.collect();
            let sockets = sending
                .into_iter()
                .map(|thread| thread.join().expect("no thread panics"));
            let _sockets = sockets.collect::<Result<Vec<_>>>()?;
            eventually("everything to wait", TIMEOUT, || {
                let waiting = metric(node, "switchyard_waiting_stanzas")?;
                ensure!(waiting == STANZAS as u64, "{waiting}");
                Ok(())
            })?;
            let held = (resident(node)? - before) * 1024;
            let bytes = metric(node, "switchyard_waiting_bytes")?;
            println!(
                "{STANZAS} waiting stanzas of {LENGTH} bytes: {held} bytes, {:.2} times theirs",
                held as f64 / bytes as f64
            );
            ensure!(bytes == (STANZAS * LENGTH) as u64, "{bytes}");
            ensure!(held <= 2 * bytes);
            Ok(())
        })
    })
}

/// Writes to the domains round-robin, so that consecutive stanzas never share a queue.
fn send_to_all(sender: Component) -> Result<TcpStream> {
    let from = sender.domain().to_owned();
    let mut socket = sender.into_socket().into_std();
    let turn: String = (0..DOMAINS)
        .map(|domain| {
            let tag = format!("<message from='{from}' to='away{domain}.example'><body>");
            let end = "</body></message>";
            let body = "x".repeat(LENGTH - tag.len() - end.len());
            tag + &body + end
        })
        .collect();
    let turns = turn.repeat(TURNS);
    for _ in 0..STANZAS / SENDERS / DOMAINS / TURNS {
        socket.write_all(turns.as_bytes())?;
    }
    Ok(socket)
}
