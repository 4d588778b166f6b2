//! The connector process, and helpers that its tests share.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use switchyard_tests::os::{self, Child};
use switchyard_tests::{
    Cluster, Component, Node, PortBlock, SECRET, TIMEOUT, eventually, http, simulation, switchyard,
};
use tempfile::TempDir;

/// A running `switchyard connect`. Its log is shown if the test fails.
pub(super) struct Connector {
    process: Child,
    dir: TempDir,
    ports: PortBlock,
    nodes: Vec<String>,
}

impl Connector {
    /// Connects to the listeners on the spare ports of these nodes.
    pub(super) fn to(cluster: &Cluster, nodes: &[usize]) -> Result<Self> {
        Self::start(nodes.iter().map(|it| cluster[*it].config().spare), &[])
    }

    pub(super) fn start(
        nodes: impl IntoIterator<Item = impl ToString>,
        options: &[&str],
    ) -> Result<Self> {
        Self::run(Command::new(switchyard()?), nodes, options)
    }

    /// Connects to the first node, with a limit of `open_files`.
    pub(super) fn limited(cluster: &Cluster, open_files: usize) -> Result<Self> {
        let mut command = Command::new("prlimit");
        command
            .arg(format!("--nofile={open_files}:{open_files}"))
            .arg(switchyard()?);
        Self::run(command, [cluster[0].config().spare], &[])
    }

    /// `command` ends with the binary.
    pub(super) fn run(
        command: Command,
        nodes: impl IntoIterator<Item = impl ToString>,
        options: &[&str],
    ) -> Result<Self> {
        let ports = PortBlock::reserve()?;
        let http = ports.address(1).to_string();
        let options = [&["--http", &http], options].concat();
        Self::spawn(command, ports, nodes, &options)
    }

    /// The connector of a release, which may lack `--http`.
    pub(super) fn released(binary: &Path, node: SocketAddr, options: &[&str]) -> Result<Self> {
        Self::spawn(Command::new(binary), PortBlock::reserve()?, [node], options)
    }

    fn spawn(
        mut command: Command,
        ports: PortBlock,
        nodes: impl IntoIterator<Item = impl ToString>,
        options: &[&str],
    ) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("secret"), format!("{SECRET}\r\n"))?;
        let nodes: Vec<_> = nodes.into_iter().map(|it| it.to_string()).collect();
        let log = File::create(dir.path().join("log"))?;
        command
            .args(["connect", "--password-file"])
            .arg(dir.path().join("secret"))
            .arg("--listen")
            .arg(ports.address(0).to_string())
            .args(nodes.iter().flat_map(|node| ["--node", node]))
            .args(options)
            .current_dir(dir.path())
            .env_remove("RUST_LOG")
            .stdin(Stdio::null());
        let name = format!("connector{}", ports.address(0).port());
        let process = Child::spawn(&name, &mut command, log.try_clone()?, log)?;
        let connector = Self {
            process,
            dir,
            ports,
            nodes,
        };
        connector.wait_for_log("Listening for components")?;
        Ok(connector)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.ports.address(0)
    }

    pub(super) fn get(&self, path: &str) -> Result<(u16, String)> {
        http::get(self.ports.address(1), path)
    }

    pub(super) fn wait_ready(&self) -> Result<()> {
        self.wait_for_page("/readyz", 200, r#""ready":true"#)
    }

    pub(super) fn wait_unready(&self, reason: &str) -> Result<()> {
        self.wait_for_page("/readyz", 503, reason)
    }

    /// `sample` is the name without `switchyard_connector_`, any labels, and the value.
    pub(super) fn wait_for_metric(&self, sample: &str) -> Result<()> {
        self.wait_for_page(
            "/metrics",
            200,
            &format!("\nswitchyard_connector_{sample}\n"),
        )
    }

    fn wait_for_page(&self, path: &str, status: u16, words: &str) -> Result<()> {
        eventually(&format!("{words:?} in {path}"), TIMEOUT, || {
            let page = self.get(path)?;
            ensure!(page.0 == status && page.1.contains(words), "{page:?}");
            Ok(())
        })
    }

    pub(super) fn password_file(&self) -> PathBuf {
        self.dir.path().join("secret")
    }

    pub(super) fn connect(&self, domain: &str) -> Result<Component> {
        Component::connect(self.address(), domain)
    }

    /// Connects until the component is on the first node. On a busy machine the second can respond sooner.
    pub(super) fn connect_to_first(&self, domain: &str) -> Result<Component> {
        let line = format!("connected domain={domain} node={}", self.nodes[0]);
        eventually("a connection to the first node", TIMEOUT, || {
            let component = self.connect(domain)?;
            if self.log().contains(&line) {
                return Ok(component);
            }
            component.close_and_receive_rest()?;
            bail!("it went to another node")
        })
    }

    /// Expects the handshake with `secret` to get the stream error `condition`. Returns its text.
    pub(super) fn refuses(&self, domain: &str, secret: &str, condition: &str) -> Result<String> {
        let mut component = Component::open(self.address(), domain, "")?.send_digest(secret)?;
        component.receive_stream_error(condition)
    }

    pub(super) fn pid(&self) -> Pid {
        self.process.pid()
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        os::signal(self.pid(), signal)
    }

    pub(super) fn wait_exit(&mut self) -> Result<ExitStatus> {
        eventually("the connector to exit", TIMEOUT, || {
            self.process.try_wait()?.context("it runs")
        })
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    pub(super) fn wait_for_log(&self, words: &str) -> Result<()> {
        eventually(&format!("the connector to log {words:?}"), TIMEOUT, || {
            ensure!(self.log().contains(words), "it has not");
            Ok(())
        })
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        // The test harness captures this unless the test fails. A simulation has its history.
        if !simulation::is_active() {
            eprintln!("--- the connector's log\n{}", self.log());
        }
    }
}

/// Starts `count` nodes, each with a listener on its spare port that has these `keys`.
pub(super) fn start(count: usize, keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    start_prepared(&mut cluster, keys)?;
    Ok(cluster)
}

pub(super) fn start_prepared(cluster: &mut Cluster, keys: &str) -> Result<()> {
    add_listener(cluster, keys)?;
    cluster.start_all()
}

/// Gives each node a listener on its spare port that has these `keys`.
pub(super) fn add_listener(cluster: &mut Cluster, keys: &str) -> Result<()> {
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\npassword = '{SECRET}'\n{keys}\n"
            );
        })?;
    }
    Ok(())
}

/// The keys of a listener for several instances. The long `hold` keeps a slow machine from ending an instance.
pub(super) fn replicas(policy: &str) -> String {
    format!("conflict_behaviour = 'share'\nbalance = '{policy}'\nhold = 30000")
}

/// The keys that the guides recommend for a gateway.
pub(super) fn recommended() -> String {
    format!(
        "{}\nping_timeout = 10000\nrejoin = true",
        replicas("standby")
    )
}

/// Waits until `node` lists exactly these values of `field` for the instances of `domain`. Returns the rows.
pub(super) fn wait_for(
    node: &Node,
    domain: &str,
    field: &str,
    values: &[&str],
) -> Result<Vec<Value>> {
    eventually(&format!("{field} of {domain}"), TIMEOUT, || {
        let listed = node.query(&["components", "--domain", domain])?;
        let rows = listed["components"].as_array().context("no rows")?;
        ensure!(rows.iter().map(|it| &it[field]).eq(values), "{rows:?}");
        Ok(rows.clone())
    })
}

/// Sends a message each way, and checks that it is the next stanza to arrive.
pub(super) fn talk(one: &mut Component, other: &mut Component, body: &str) -> Result<()> {
    one.send_message(other.domain(), body)?;
    other.receive_message(body)?;
    other.send_message(one.domain(), body)?;
    one.receive_message(body).map(drop)
}
