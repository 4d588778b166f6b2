//! Measures many logins while CPU is scarce, and what they cost the components that are connected.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{hint, thread};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use switchyard_tests::{Cluster, Listener, TIMEOUT};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use super::args::Load;
use super::client::Client;
use super::crowd::Listeners;
use super::pinning;

/// The time between two messages of the connected pair.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(50);
/// What a node logs when a lease has ended.
const EXPIRY: &str = "Node declared dead";

/// The outcome of all logins.
#[derive(Default)]
struct Logins {
    clients: Vec<Client>,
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
        let listeners = Listeners::new((0..cluster.len()).map(address), None);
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
            let logins = runtime.block_on(log_in(load, &listeners, count));
            is_over.store(true, Ordering::Relaxed);
            (logins, messages.join())
        });
        let (logins, (sent, missing)) = (logins?, messages.ok().context("the pair has panicked")??);
        let expiries = cluster.iter().map(|node| node.log().matches(EXPIRY).count());
        let (expiries, connected) = (expiries.max().unwrap_or(0), logins.clients.len());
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

async fn log_in(load: &Load, listeners: &Listeners, count: usize) -> Result<Logins> {
    let (start, mut logins) = (Instant::now(), Logins::default());
    let deadline = start + Duration::from_secs(load.give_up);
    let batch = load.batch.unwrap_or(count).max(1);
    'batches: for first in (0..count).step_by(batch) {
        let numbers = first..count.min(first + batch);
        let mut tasks: JoinSet<_> = numbers.map(|it| listeners.clone().retry(it)).collect();
        while !tasks.is_empty() {
            let Ok(Some(done)) = timeout_at(deadline.into(), tasks.join_next()).await else {
                break 'batches;
            };
            let (client, refusals) = done.context("a component's task failed")?;
            logins.clients.push(client);
            logins.refusals += refusals;
        }
    }
    logins.seconds = start.elapsed().as_secs_f64();
    Ok(logins)
}

/// Sends messages until `is_over`. Returns their number, and how many of them have not arrived.
fn exchange_messages((from, to): (Client, Client), is_over: &AtomicBool) -> Result<(usize, usize)> {
    let message = format!(
        "<message from='{}' to='{}'><body>!</body></message>",
        from.domain, to.domain
    );
    let (mut from, mut to, mut sent) = (from.into_socket()?, to.into_socket()?, 0);
    while !is_over.load(Ordering::Relaxed) {
        from.write_all(message.as_bytes())?;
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
