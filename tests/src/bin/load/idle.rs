//! What declared domains without traffic cost: in the background, in another component's login, and
//! in `status`.

use std::fs;
use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use switchyard_tests::{Cluster, Host, Listener, SECRET, TIMEOUT, eventually, http};
use tokio::runtime::Runtime;

use super::args::{IdleConnection, Load};
use super::client::Client;
use super::crowd::{Listeners, domain};
use super::fleet::{self, VOTERS};
use super::pids;
use super::usage::{self, CpuSample};

/// The nodes have finished their start when they write nothing to the registry for this long.
const SETTLED: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A pause follows each login and logout, so that the nodes cannot merge the work of several.
const LOGIN_PAUSE: Duration = Duration::from_millis(25);
const VISITOR: &str = "visitor.load.example";

/// What the nodes have used while an action was repeated.
struct Cost {
    actions: f64,
    seconds: f64,
    cpu_seconds: f64,
    bytes: f64,
}

/// Declares `domains` domains, and prints what they cost.
pub(crate) fn measure(load: &Load, domains: usize, runtime: &Runtime) -> Result<()> {
    let (nodes, period) = (
        load.nodes.unwrap_or(VOTERS),
        Duration::from_secs(load.seconds),
    );
    ensure!(
        nodes > 0 && !period.is_zero(),
        "--nodes and --seconds must be at least 1"
    );
    fleet::prepare(nodes)?.run(|cluster| {
        let _components = start(load, domains, cluster, runtime)?;
        settle(cluster)?;
        let idle = Cost::of(cluster, period, || {
            thread::sleep(period);
            Ok(())
        })?;
        let logins = Cost::of(cluster, period, || visit(cluster, runtime))?;
        let statuses = Cost::of(cluster, period / 2, || {
            let status = cluster[0].switchyard(&["status"])?;
            ensure!(status.stdout.lines().count() > domains, "{}", status.stderr);
            Ok(())
        })?;
        let percent = idle.cpu_seconds / idle.seconds * 100.0 / nodes as f64;
        let traffic = idle.bytes / idle.seconds / 1000.0;
        let (login, status) = (logins.millis_beyond(&idle), statuses.millis_beyond(&idle));
        let report = json!({
            "idle_cpu_percent": percent,
            "idle_kb_per_second": traffic,
            "login_cpu_ms": login,
            "status_cpu_ms": status,
        });
        match load.json {
            true => println!("{report}"),
            false => println!(
                "{domains} idle domains on {nodes} node(s): {percent:.2} % of a CPU per node, {traffic:.0} kB/s on \
                 loopback, {login:.2} CPU ms for a login and logout, {status:.1} CPU ms for `status`"
            ),
        }
        Ok(())
    })
}

/// Starts the nodes, and waits until each domain has its connection.
fn start(
    load: &Load,
    domains: usize,
    cluster: &mut Cluster,
    runtime: &Runtime,
) -> Result<Vec<Client>> {
    let host = Host::start("")?;
    let server = match load.with {
        Some(IdleConnection::Uplink) => format!("server = '{}'\n", host.address()),
        _ => String::new(),
    };
    let table = |domain: String| {
        format!("[[component]]\ndomain = '{domain}'\npassword = '{SECRET}'\n{server}")
    };
    let tables: String = (0..domains).map(domain).map(table).collect();
    for node in cluster.iter() {
        fs::write(
            node.config_file(),
            fs::read_to_string(node.config_file())? + &tables,
        )?;
    }
    cluster.start_all()?;
    match load.with {
        None => {}
        Some(IdleConnection::Component) => {
            let addresses = cluster
                .iter()
                .map(|node| node.listener(Listener::Disconnect));
            let listeners = Listeners::new(addresses, None);
            return runtime.block_on(listeners.connect_all(0..domains, load.parallel));
        }
        Some(IdleConnection::Uplink) => {
            for domain in (0..domains).map(domain) {
                eventually("an uplink", TIMEOUT, || {
                    ensure!(host.connections(&domain) == 1, "{domain} has none");
                    Ok(())
                })?;
            }
        }
    }
    Ok(Vec::new())
}

/// Waits until the nodes have published their declarations, which continues after they are ready.
fn settle(cluster: &Cluster) -> Result<()> {
    let committed = || http::metric(cluster[0].config().http, "switchyard_raft_commit_index");
    eventually("the registry to settle", SETTLE_TIMEOUT, || {
        let before = committed()?;
        thread::sleep(SETTLED);
        ensure!(committed()? == before, "the nodes still write to it");
        Ok(())
    })
}

/// Logs in and out.
fn visit(cluster: &Cluster, runtime: &Runtime) -> Result<()> {
    let address = cluster[0].listener(Listener::Disconnect);
    let client = runtime.block_on(Client::connect(address, VISITOR.to_owned()))?;
    let mut socket = client.into_socket()?;
    thread::sleep(LOGIN_PAUSE);
    socket.write_all(b"</stream:stream>")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    io::copy(&mut socket, &mut io::sink())?;
    thread::sleep(LOGIN_PAUSE);
    Ok(())
}

impl Cost {
    fn of(cluster: &Cluster, period: Duration, action: impl Fn() -> Result<()>) -> Result<Self> {
        let (before, (bytes, _)) = (CpuSample::take(&pids(cluster))?, usage::loopback()?);
        let (start, mut actions) = (Instant::now(), 0.0);
        while start.elapsed() < period {
            action()?;
            actions += 1.0;
        }
        Ok(Self {
            actions,
            seconds: start.elapsed().as_secs_f64(),
            bytes: (usage::loopback()?.0 - bytes) as f64,
            cpu_seconds: CpuSample::take(&pids(cluster))?
                .since(&before)
                .as_secs_f64(),
        })
    }

    /// The CPU time of one action, without what the nodes would have used anyway.
    fn millis_beyond(&self, idle: &Self) -> f64 {
        let background = idle.cpu_seconds / idle.seconds * self.seconds;
        (self.cpu_seconds - background) * 1000.0 / self.actions
    }
}
