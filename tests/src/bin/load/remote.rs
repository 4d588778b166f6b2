//! Measures the cost of federation (contract F).

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Listener};
use tokio::io::AsyncWriteExt;
use tokio::runtime::Runtime;

use super::args::Load;
use super::client::{Client, Stream};
use super::pair::{Pair, Progress};
use super::peer::Peer;
use super::{pids, pinning, stanzas, usage};

/// The timeout for one more stream to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(40);
/// Ample time for the nodes to finish background work.
const SETTLED: Duration = Duration::from_secs(2);

/// Sends stanzas to users of a remote server, one stream per pair, and reports the rate and the CPU
/// time of the sending server: Switchyard, or the one that `--server` names.
pub(crate) fn measure_stanzas(load: &Load, runtime: &Runtime) -> Result<()> {
    let peer = Peer::start(load.peer)?;
    if let Some(server) = load.server {
        return send(
            load,
            runtime,
            &peer,
            server.address,
            &[server.pid],
            "the server",
        );
    }
    start(load, 1, &peer, (0..load.pairs).map(receiver))?.run(|cluster| {
        let address = cluster[0].listener(Listener::Disconnect);
        send(load, runtime, &peer, address, &pids(cluster), "1 node")
    })
}

fn send(
    load: &Load,
    runtime: &Runtime,
    peer: &Peer,
    address: SocketAddr,
    servers: &[u32],
    what: &str,
) -> Result<()> {
    if !load.no_pin {
        pinning::pin(servers)?;
    }
    let progress = Arc::new(Progress::default());
    for index in 0..load.pairs {
        let sender = Client::connect(address, format!("from{index}.load.example"));
        let (sender, to) = (runtime.block_on(sender)?, receiver(index));
        let pair = Pair::new(sender, &to, load.body, load.window(), load.rate)?;
        peer.expect(to, pair.start(&progress));
    }
    stanzas::report(load, &format!("{what}, s2s with TLS"), &progress, servers)
}

/// Has one component per node write to its share of `count` domains, and reports the cost of the
/// outbound streams.
pub(crate) fn measure_streams(load: &Load, count: usize, runtime: &Runtime) -> Result<()> {
    let peer = Peer::start(load.peer)?;
    let nodes = load.nodes.unwrap_or(1);
    start(load, nodes, &peer, (0..count + nodes).map(receiver))?.run(|cluster| {
        let servers = pids(cluster);
        let mut senders = Vec::new();
        for (index, node) in cluster.iter().enumerate() {
            let domain = format!("from{index}.load.example");
            let connecting = Client::connect(node.listener(Listener::Disconnect), domain);
            senders.push(runtime.block_on(connecting)?);
        }
        let wait_for = |wanted: usize| {
            let start = Instant::now();
            while peer.opened.load(Ordering::Relaxed) < wanted {
                let opened = peer.opened.load(Ordering::Relaxed);
                ensure!(start.elapsed() < OPEN_TIMEOUT, "{opened} streams are open");
                thread::sleep(Duration::from_millis(1));
            }
            anyhow::Ok(())
        };
        let mut open = |numbers: Range<usize>| {
            let wanted = numbers.end;
            for number in numbers {
                wait_for((number + 1).saturating_sub(load.parallel))?;
                let Client { domain, stream, .. } = &mut senders[number % nodes];
                let message = format!("<message from='{domain}' to='{}'/>", receiver(number));
                if let Stream::Plain(stream) = stream {
                    runtime.block_on(stream.write_all(message.as_bytes()))?;
                }
            }
            wait_for(wanted)
        };
        // Warm up each node, so that one-time costs are not counted.
        open(0..nodes)?;
        thread::sleep(SETTLED);
        let (memory, cpu) = (usage::memory_kib(&servers)?, usage::cpu_time(&servers)?);
        let start = Instant::now();
        open(nodes..nodes + count)?;
        let elapsed = start.elapsed();
        thread::sleep(SETTLED);
        let cpu = usage::cpu_time(&servers)? - cpu;
        let more = usage::memory_kib(&servers)?.saturating_sub(memory);
        let idle = usage::share_of_cpu(&servers, Duration::from_secs(load.seconds))?;
        println!(
            "{nodes} node(s), {count} streams over TLS to other servers: {:.0} opened/s, {:.0} CPU µs and {:.1} KiB each, \
             {memory} KiB before; idle: {idle:.1} % of one CPU",
            count as f64 / elapsed.as_secs_f64(),
            cpu.as_secs_f64() * 1e6 / count as f64,
            more as f64 / count as f64,
        );
        Ok(())
    })
}

/// Starts `nodes` nodes that route `domains` to `peer`.
fn start(
    load: &Load,
    nodes: usize,
    peer: &Peer,
    domains: impl Iterator<Item = String>,
) -> Result<Cluster> {
    let (ip, port) = (peer.address.ip(), peer.address.port());
    let mut addresses = String::new();
    for domain in domains {
        write!(
            addresses,
            "{{host = \"{domain}\", ip_address = \"{ip}\", port = {port}}},"
        )?;
    }
    let mut cluster = Cluster::prepare(nodes)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = format!(
                "\n[s2s.outgoing]\naddress = [{addresses}]\n\
                 [s2s.outgoing.tls]\nmode = \"starttls_required\"\nverify_mode = \"none\"\n"
            );
        })?;
    }
    cluster.start_all()?;
    if !load.no_pin {
        pinning::pin(&pids(&cluster))?;
    }
    Ok(cluster)
}

fn receiver(index: usize) -> String {
    format!("to{index}.peer.example")
}
