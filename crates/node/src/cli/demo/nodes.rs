//! The demo's nodes: their ports, configuration files and processes.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::future::{join_all, select_all};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::cli::health;

/// How long the cluster may take to form.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// How often readiness is polled.
const READY_INTERVAL: Duration = Duration::from_millis(50);

/// The running nodes of the demo.
#[derive(Debug)]
pub(crate) struct DemoCluster {
    processes: Vec<NodeProcess>,
    /// The killed node, from its restart until it is ready.
    restarting: Option<NodeProcess>,
    directory: TempDir,
}

impl DemoCluster {
    /// Starts the nodes of `plan` in a temporary directory.
    pub(crate) fn start(plan: &[NodePlan]) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("switchyard-demo-")
            .tempdir()
            .context("cannot make a temporary directory")?;
        let start = |node| NodeProcess::start(node, plan, directory.path());
        let processes = plan.iter().map(start).collect::<anyhow::Result<_>>()?;
        Ok(Self {
            processes,
            restarting: None,
            directory,
        })
    }

    /// Completes when any node dies, with the reason.
    pub(crate) async fn died(&mut self) -> anyhow::Error {
        let nodes = self.processes.iter_mut().chain(&mut self.restarting);
        select_all(nodes.map(|node| Box::pin(node.died()))).await.0
    }

    /// Kills the first node.
    pub(crate) async fn kill_first(&mut self) -> anyhow::Result<()> {
        self.processes.remove(0).kill().await
    }

    /// Restarts the killed `node`, or polls it if it is already starting. Returns true once it is
    /// ready.
    pub(crate) async fn restart(
        &mut self,
        node: &NodePlan,
        plan: &[NodePlan],
    ) -> anyhow::Result<bool> {
        if self.restarting.is_none() {
            self.restarting = Some(NodeProcess::start(node, plan, self.directory.path())?);
        }
        let is_ready = is_ready(node.ports.http).await;
        self.processes.extend(self.restarting.take_if(|_| is_ready));
        Ok(is_ready)
    }

    /// Stops all nodes and removes their directory.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        if let Some(node) = &mut self.restarting {
            node.kill().await?;
        }
        self.processes.iter().for_each(NodeProcess::terminate);
        let stopped = self.processes.iter_mut().map(NodeProcess::stopped);
        let stopped: anyhow::Result<()> = join_all(stopped).await.into_iter().collect();
        let removed = self.directory.close();
        stopped?;
        removed.context("cannot remove the temporary directory")
    }
}

/// Waits until every node of `plan` is ready.
pub(crate) async fn ready(plan: &[NodePlan]) -> anyhow::Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    for node in plan {
        while !is_ready(node.ports.http).await {
            if Instant::now() >= deadline {
                let seconds = READY_TIMEOUT.as_secs();
                bail!("{} is not ready after {seconds} s", node.name);
            }
            sleep(READY_INTERVAL).await;
        }
    }
    Ok(())
}

async fn is_ready(address: SocketAddr) -> bool {
    let response = health::get(address, "/readyz").await;
    response.is_ok_and(|response| response.status == 200)
}

/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of log lines shown for a node that died.
const TAIL_LINES: usize = 15;

/// The child process of one node.
#[derive(Debug)]
struct NodeProcess {
    name: String,
    log: PathBuf,
    child: Child,
    /// Held open, so that the node exits when this process does, for any reason.
    _stdin: Option<ChildStdin>,
}

impl NodeProcess {
    /// Starts `node` in `directory`, as a member of the cluster `all`.
    fn start(node: &NodePlan, all: &[NodePlan], directory: &Path) -> anyhow::Result<Self> {
        let config = directory.join(format!("{}.toml", node.name));
        let log = directory.join(format!("{}.log", node.name));
        let data_dir = directory.join(&node.name);
        std::fs::write(&config, node.config(all, &data_dir))
            .with_context(|| format!("cannot write {}", config.display()))?;
        let log_file =
            File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let program = std::env::current_exe().context("cannot find the path of this executable")?;
        let mut child = Command::new(program)
            .args(["serve", "--exit-with-parent", "--config"])
            .arg(&config)
            .stdin(Stdio::piped())
            .stdout(log_file.try_clone()?)
            .stderr(log_file)
            // Ctrl-C must reach only the demo, which then stops its nodes cleanly.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start a node")?;
        Ok(Self {
            name: node.name.clone(),
            log,
            _stdin: child.stdin.take(),
            child,
        })
    }

    /// Completes when the node dies. The error includes the end of its log.
    async fn died(&mut self) -> anyhow::Error {
        match self.child.wait().await {
            Ok(status) => anyhow!(
                "{} died ({status}); the end of its log:\n{}",
                self.name,
                self.log_tail()
            ),
            Err(error) => anyhow!("cannot watch {}: {error}", self.name),
        }
    }

    /// Sends SIGKILL and waits for the process to end.
    async fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill().await.context("cannot kill a node")
    }

    /// Sends SIGTERM.
    fn terminate(&self) {
        // A child without an id has already been reaped.
        let id = self.child.id().and_then(|id| i32::try_from(id).ok());
        if let Some(pid) = id.and_then(Pid::from_raw) {
            // An error means that it has just exited.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Waits until the node has stopped; kills it if that takes too long.
    async fn stopped(&mut self) -> anyhow::Result<()> {
        let Ok(status) = timeout(STOP_TIMEOUT, self.child.wait()).await else {
            self.kill().await?;
            return Err(anyhow!(
                "{} did not stop within {} s and was killed; the end of its log:\n{}",
                self.name,
                STOP_TIMEOUT.as_secs(),
                self.log_tail()
            ));
        };
        match status? {
            status if status.success() => Ok(()),
            status => Err(anyhow!(
                "{} stopped with {status}; the end of its log:\n{}",
                self.name,
                self.log_tail()
            )),
        }
    }

    fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
        match tail {
            [] => "  (empty)".to_owned(),
            tail => format!("  {}", tail.join("\n  ")),
        }
    }
}

/// The password of the demo's component ports, which are on loopback only.
pub(crate) const PASSWORD: &str = "demo";

const NODES: usize = 3;

/// The name and addresses of one node.
#[derive(Debug, Clone)]
pub(crate) struct NodePlan {
    /// `node.name`
    pub(crate) name: String,
    pub(crate) ports: NodePorts,
}

/// The addresses of one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodePorts {
    /// `cluster.listen`
    pub(crate) peers: SocketAddr,
    /// `api.listen`
    pub(crate) api: SocketAddr,
    /// `http.listen`
    pub(crate) http: SocketAddr,
    /// `listen.component.port`
    pub(crate) components: SocketAddr,
}

/// Chooses ports for all nodes: the defaults, or ephemeral ones if any default is in use.
pub(crate) fn plan() -> io::Result<Vec<NodePlan>> {
    plan_with(|first, index| first + index).or_else(|_| plan_with(|_, _| 0))
}

/// `port` maps a default port and a node index to the port to bind. 0 means an ephemeral port.
fn plan_with(port: impl Fn(u16, u16) -> u16) -> io::Result<Vec<NodePlan>> {
    // Keep all ports bound until the end, or the kernel could assign one twice.
    let mut held = Vec::new();
    let mut take = |port: u16| -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let address = listener.local_addr()?;
        held.push(listener);
        Ok(address)
    };
    let mut node = |index| -> io::Result<NodePlan> {
        Ok(NodePlan {
            name: format!("node{}", index + 1),
            ports: NodePorts {
                peers: take(port(7371, index))?,
                api: take(port(7381, index))?,
                http: take(port(7391, index))?,
                components: take(port(8881, index))?,
            },
        })
    };
    (0..).take(NODES).map(&mut node).collect()
}

impl NodePlan {
    /// The configuration file of this node, as a member of the cluster `all`.
    pub(crate) fn config(&self, all: &[Self], data_dir: &Path) -> String {
        let member = |node: &Self| format!("\"{}={}\"", node.name, node.ports.peers);
        let members: Vec<String> = all.iter().map(member).collect();
        let NodePorts {
            peers,
            api,
            http,
            components,
        } = self.ports;
        format!(
            "[general]\n\
             hosts = [\"example.org\"]\n\
             \n\
             [node]\n\
             name = \"{name}\"\n\
             data_dir = {data_dir:?}\n\
             \n\
             [cluster]\n\
             name = \"demo\"\n\
             listen = \"{peers}\"\n\
             members = [{members}]\n\
             \n\
             [api]\n\
             listen = \"{api}\"\n\
             \n\
             [http]\n\
             listen = \"{http}\"\n\
             \n\
             [[listen.component]]\n\
             port = {port}\n\
             ip_address = \"{ip}\"\n\
             password = \"{PASSWORD}\"\n",
            name = self.name,
            members = members.join(", "),
            port = components.port(),
            ip = components.ip(),
        )
    }
}

#[allow(clippy::disallowed_types, reason = "these tests are not simulated")]
#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::config::parse;

    #[test]
    fn configurations_of_the_demo_are_valid_and_no_port_is_given_twice() {
        let plan = plan().unwrap();
        let mut addresses = HashSet::new();
        for node in &plan {
            let text = node.config(&plan, Path::new("/tmp/a \"quoted\" directory"));
            let loaded = parse(Path::new("demo.toml"), &text).unwrap();
            assert_eq!(loaded.warnings, [""; 0]);
            let NodePorts {
                peers,
                api,
                http,
                components,
            } = node.ports;
            addresses.extend([peers, api, http, components]);
        }
        assert_eq!(addresses.len(), 4 * NODES);
    }
}
