//! Measures many logins while CPU is scarce, and what they cost the components that are connected.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{hint, thread};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use switchyard_tests::{Cluster, Listener, TIMEOUT};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::args::{Held, Load};
use super::client::Client;
use super::crowd::Listeners;
use super::holder::Holder;
use super::pinning;

/// The time between two messages of the connected pair.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(50);
/// What a node logs when a lease has ended.
const EXPIRY: &str = "Node declared dead";

/// The outcome of all logins.
#[derive(Default)]
struct Logins {
    connected: usize,
    refusals: usize,
    seconds: f64,
}

/// Logs in `count` components, which retry. Fails if that costs a lease or a message.
pub(crate) fn measure(load: &Load, count: usize, runtime: &Runtime) -> Result<()> {
    if !load.no_pin {
        pinning::share_two_cpus()?;
    }
    Cluster::start(load.nodes.unwrap_or(5))?.run(|cluster| {
        let address = |node: usize| cluster[node % cluster.len()].listener(Listener::Disconnect);
        let connect = |node, name: &str| runtime.block_on(Client::connect(address(node), name.into()));
        let pair = (connect(0, "from.load.example")?, connect(1, "to.load.example")?);
        let is_over = AtomicBool::new(false);
        let (logins, messages) = thread::scope(|scope| {
            for _ in 0..load.busy {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed) {
                        hint::black_box(());
                    }
                });
            }
            let messages = scope.spawn(|| exchange_messages(pair, &is_over));
            let logins = log_in(load, &Vec::from_iter((0..cluster.len()).map(address)), count);
            is_over.store(true, Ordering::Relaxed);
            (logins, messages.join())
        });
        let ((logins, _holders), (sent, missing)) = (logins?, messages.ok().context("the pair has panicked")??);
        let expiries = cluster.iter().map(|node| node.log().matches(EXPIRY).count());
        let (expiries, connected) = (expiries.max().unwrap_or(0), logins.connected);
        let summary = format!(
            "{connected} of {count} components after {:.1} s, {} refusals, {expiries} expired leases, \
             {missing} of {sent} messages not delivered",
            logins.seconds, logins.refusals
        );
        ensure!(connected == count && expiries == 0 && missing == 0, "{summary}");
        match load.json {
            true => println!("{}", json!({"seconds": logins.seconds, "refusals": logins.refusals})),
            false => println!("{summary}"),
        }
        Ok(())
    })
}

/// Starts one process for each node, because a single one may have too few descriptors.
fn log_in(load: &Load, nodes: &[SocketAddr], count: usize) -> Result<(Logins, Vec<Holder>)> {
    let (start, mut logins) = (Instant::now(), Logins::default());
    let batch = load.batch.unwrap_or(count).div_ceil(nodes.len());
    let more = ["--retry", "--give-up", &load.give_up.to_string()];
    let first = |node: usize| count * node / nodes.len();
    let spawn = |node| Holder::spawn(nodes[node], first(node)..first(node + 1), batch, &more);
    let mut holders = (0..nodes.len()).map(spawn).collect::<Result<Vec<_>>>()?;
    for holder in &mut holders {
        let (connected, refusals): (usize, usize) = serde_json::from_str(&holder.report()?)?;
        logins.connected += connected;
        logins.refusals += refusals;
    }
    logins.seconds = start.elapsed().as_secs_f64();
    Ok((logins, holders))
}

/// The body of such a process. It keeps its components until standard input closes.
pub(crate) fn hold(load: &Load, held: Held, runtime: &Runtime) -> Result<()> {
    let (listeners, end) = (
        Listeners::new([held.address], None),
        held.first + held.count,
    );
    let (batch, mut clients, mut refusals) = (load.parallel.max(1), Vec::new(), 0);
    let logins = async {
        for first in (held.first..end).step_by(batch) {
            let numbers = first..end.min(first + batch);
            let mut tasks: JoinSet<_> = numbers.map(|it| listeners.clone().retry(it)).collect();
            while let Some(Ok((client, refused))) = tasks.join_next().await {
                clients.push(client);
                refusals += refused;
            }
        }
    };
    let limit = Duration::from_secs(load.give_up);
    // The count shows whether the time was enough.
    let _ = runtime.block_on(async { timeout(limit, logins).await });
    println!("{}", json!([clients.len(), refusals]));
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Sends messages until `is_over`. Returns their number, and how many of them have not arrived.
fn exchange_messages((from, to): (Client, Client), is_over: &AtomicBool) -> Result<(usize, usize)> {
    let message = format!(
        "<message from='{}' to='{}'><body>!</body></message>",
        from.domain, to.domain
    );
    let (mut from, mut to, mut sent) = (from.into_socket()?, to.into_socket()?, 0);
    while !is_over.load(Ordering::Relaxed) {
        // After a disconnection, the rest counts as not delivered.
        let _ = from.write_all(message.as_bytes());
        sent += 1;
        thread::sleep(MESSAGE_INTERVAL);
    }
    to.set_read_timeout(Some(TIMEOUT / 6))?;
    let (mut missing, mut buffer) = (sent, [0; 4096]);
    while missing > 0
        && let Ok(length @ 1..) = to.read(&mut buffer)
    {
        missing -= memchr::memchr_iter(b'!', &buffer[..length]).count();
    }
    Ok((sent, missing))
}
