//! A connector process.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal};
use tempfile::TempDir;

use crate::os::{self, Child};
use crate::{
    Cluster, Component, PortBlock, SECRET, TIMEOUT, eventually, http, simulation, switchyard,
};

/// A running `switchyard connect`. Its log is shown if the test fails.
pub struct Connector {
    process: Child,
    dir: TempDir,
    ports: PortBlock,
    nodes: Vec<String>,
    shows_log: bool,
}

impl Connector {
    /// Connects to the listeners on the spare ports of these nodes.
    pub fn to(cluster: &Cluster, nodes: &[usize]) -> Result<Self> {
        Self::start(nodes.iter().map(|it| cluster[*it].config().spare), &[])
    }

    /// Connects to `nodes`, with further `options`.
    pub fn start(nodes: impl IntoIterator<Item = impl ToString>, options: &[&str]) -> Result<Self> {
        Self::run(Command::new(switchyard()?), nodes, options)
    }

    /// Connects to the first node, with a limit of `open_files`.
    pub fn limited(cluster: &Cluster, open_files: usize) -> Result<Self> {
        let mut command = Command::new("prlimit");
        command
            .arg(format!("--nofile={open_files}:{open_files}"))
            .arg(switchyard()?);
        Self::run(command, [cluster[0].config().spare], &[])
    }

    /// `command` ends with the binary.
    pub fn run(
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
    pub fn released(binary: &Path, node: SocketAddr, options: &[&str]) -> Result<Self> {
        Self::spawn(Command::new(binary), PortBlock::reserve()?, [node], options)
    }

    /// Like [`Self::run`], without `--http`. It listens on the first of `ports`.
    pub fn spawn(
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
            // A simulation has its history.
            shows_log: !simulation::is_active(),
        };
        connector.wait_for_log("Listening for components")?;
        Ok(connector)
    }

    /// Keeps it from printing its log on drop, for a program whose output is not captured.
    pub fn hide_log(&mut self) {
        self.shows_log = false;
    }

    /// Where components connect.
    pub fn address(&self) -> SocketAddr {
        self.ports.address(0)
    }

    /// The status and body of an HTTP page.
    pub fn get(&self, path: &str) -> Result<(u16, String)> {
        http::get(self.ports.address(1), path)
    }

    /// Waits until it reports that it is ready.
    pub fn wait_ready(&self) -> Result<()> {
        self.wait_for_page("/readyz", 200, r#""ready":true"#)
    }

    /// Waits until it reports that it is unready for this reason.
    pub fn wait_unready(&self, reason: &str) -> Result<()> {
        self.wait_for_page("/readyz", 503, reason)
    }

    /// `sample` is the name without `switchyard_connector_`, any labels, and the value.
    pub fn wait_for_metric(&self, sample: &str) -> Result<()> {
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

    /// The file that it reads its secret from.
    pub fn password_file(&self) -> PathBuf {
        self.dir.path().join("secret")
    }

    /// Connects a component through it.
    pub fn connect(&self, domain: &str) -> Result<Component> {
        Component::connect(self.address(), domain)
    }

    /// Connects until the component is on the first node. On a busy machine the second can respond sooner.
    pub fn connect_to_first(&self, domain: &str) -> Result<Component> {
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
    pub fn refuses(&self, domain: &str, secret: &str, condition: &str) -> Result<String> {
        let mut component = Component::open(self.address(), domain, "")?.send_digest(secret)?;
        component.receive_stream_error(condition)
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        self.process.pid()
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        os::signal(self.pid(), signal)
    }

    /// Waits for the process to exit.
    pub fn wait_exit(&mut self) -> Result<ExitStatus> {
        eventually("the connector to exit", TIMEOUT, || {
            self.process.try_wait()?.context("it runs")
        })
    }

    /// Its output so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Waits until its output contains `words`.
    pub fn wait_for_log(&self, words: &str) -> Result<()> {
        eventually(&format!("the connector to log {words:?}"), TIMEOUT, || {
            ensure!(self.log().contains(words), "it has not");
            Ok(())
        })
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        // The test harness captures this unless the test fails.
        if self.shows_log {
            eprintln!("--- the connector's log\n{}", self.log());
        }
    }
}
