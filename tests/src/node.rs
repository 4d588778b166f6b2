//! One node process and its files.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::Value;

use crate::os::{self, Child};
use crate::{
    Component, ConfigText, Listener, NodeConfig, TIMEOUT, cli, eventually, http, simulation,
};

/// Lines of a node's log that are shown when a test fails.
const TAIL: usize = 60;

/// One node: its files, and its process while it runs.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    config_file: PathBuf,
    log_file: PathBuf,
    /// The command that wraps the binary, or empty to run it directly.
    wrapper: Vec<String>,
    /// `None`: the binary under test.
    binary: Option<PathBuf>,
    process: Option<Child>,
    /// The process id for [`Links`](crate::Links), or 0 while it is stopped.
    process_id: Arc<AtomicU32>,
}

impl Node {
    /// Writes the node's configuration into `dir`. Starts nothing.
    ///
    /// # Errors
    ///
    /// When the file cannot be written.
    pub fn new(dir: &Path, config: NodeConfig) -> Result<Self> {
        let config_file = dir.join(format!("{}.toml", config.name));
        fs::write(&config_file, config.render())?;
        let log_file = dir.join(format!("{}.log", config.name));
        Ok(Self {
            config,
            config_file,
            log_file,
            wrapper: Vec::new(),
            binary: None,
            process: None,
            process_id: Arc::default(),
        })
    }

    /// `node.name`
    #[must_use]
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// The configuration that its file was rendered from.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// The path of its configuration file.
    #[must_use]
    pub fn config_file(&self) -> &Path {
        &self.config_file
    }

    /// The process id, if it is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// A shared cell with the process id, which is 0 while it is stopped.
    pub(crate) fn process_id(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.process_id)
    }

    /// The address of a component listener.
    #[must_use]
    pub fn listener(&self, listener: Listener) -> SocketAddr {
        self.config.components[listener as usize]
    }

    /// Connects a component to the listener with `conflict_behaviour = "disconnect"`.
    ///
    /// # Errors
    ///
    /// As [`Component::connect`].
    pub fn connect(&self, domain: &str) -> Result<Component> {
        Component::connect(self.listener(Listener::Disconnect), domain)
            .with_context(|| format!("{domain} on {}", self.name()))
    }

    /// True from its start until it is killed or terminated.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process. Does not wait for it.
    ///
    /// # Errors
    ///
    /// When it runs already or does not start.
    pub fn start(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "{} runs already", self.name());
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log_file)?;
        let child = Child::spawn(self.name(), &mut self.command()?, log.try_clone()?, log)?;
        self.process_id.store(child.id(), Ordering::Relaxed);
        self.process = Some(child);
        Ok(())
    }

    /// Changes the configuration of a stopped node.
    ///
    /// # Errors
    ///
    /// When it runs, or the file cannot be written.
    pub fn configure(&mut self, change: impl FnOnce(&mut NodeConfig)) -> Result<()> {
        ensure!(self.process.is_none(), "{} runs", self.name());
        change(&mut self.config);
        Ok(fs::write(&self.config_file, self.config.render())?)
    }

    /// Removes the data directory of a stopped node.
    ///
    /// # Errors
    ///
    /// When it runs, or has none.
    pub fn wipe(&self) -> Result<()> {
        ensure!(self.process.is_none(), "{} runs", self.name());
        fs::remove_dir_all(&self.config.data_dir).context("no data directory to remove")
    }

    /// Wraps the binary in this command from the next start on.
    pub fn run_by(&mut self, wrapper: Vec<String>) {
        self.wrapper = wrapper;
    }

    /// Uses this binary from the next start on.
    pub fn install(&mut self, binary: &Path) {
        self.binary = Some(binary.to_owned());
    }

    fn command(&self) -> Result<Command> {
        let binary = self.binary.as_deref().unwrap_or(crate::switchyard()?);
        let mut command = match self.wrapper.split_first() {
            None => Command::new(binary),
            Some((wrapper, arguments)) => {
                let mut command = Command::new(wrapper);
                command.args(arguments).arg(binary);
                command
            }
        };
        command
            // The node ends when its standard input does, even if the test was killed.
            .args(["serve", "--exit-with-parent", "--config"])
            .arg(&self.config_file)
            .env_remove("RUST_LOG")
            .stdin(Stdio::piped());
        Ok(command)
    }

    /// Waits until `/readyz` says that it is ready.
    ///
    /// # Errors
    ///
    /// When its process ends, or it is not ready in time.
    pub fn wait_ready(&mut self) -> Result<()> {
        let name = self.name().to_owned();
        let mut ended = None;
        let ready = eventually(&format!("{name} to be ready"), TIMEOUT, || {
            if let Some(status) = self.poll_exit()? {
                ended = Some(status);
                return Ok(());
            }
            let (status, body) = http::get(self.config.http, "/readyz")?;
            ensure!(status == 200, "{status} {body}");
            Ok(())
        });
        if let Some(status) = ended {
            bail!("{name} ended at its start: {status}");
        }
        ready
    }

    fn poll_exit(&mut self) -> Result<Option<ExitStatus>> {
        let process = self.process.as_mut().context("it does not run")?;
        process.try_wait()
    }

    /// Waits until the process ends by itself.
    ///
    /// # Errors
    ///
    /// When it is not running, or does not exit in time. It is then left running.
    pub fn wait_exit(&mut self) -> Result<ExitStatus> {
        let what = format!("{} to end by itself", self.name());
        let status = eventually(&what, TIMEOUT, || self.poll_exit()?.context("it runs"))?;
        self.kill();
        Ok(status)
    }

    /// Ends the process at once, as `kill -9` does. Nothing happens if it does not run.
    pub fn kill(&mut self) {
        self.process_id.store(0, Ordering::Relaxed);
        self.process = None;
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    ///
    /// When it is not running, or does not exit in time. It is then killed.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let status = self.wait_exit();
        self.kill();
        status
    }

    /// Sends SIGSTOP to simulate a hung machine, until [`Self::resume`]. Returns once all threads
    /// have stopped.
    ///
    /// # Errors
    ///
    /// When it does not run.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        if simulation::is_active() {
            return Ok(());
        }
        let threads = format!("/proc/{}/task", self.pid().context("it does not run")?);
        eventually("the process to stand still", TIMEOUT, || {
            for thread in fs::read_dir(&threads)? {
                let stat = fs::read_to_string(thread?.path().join("stat"))?;
                // The state follows the command name, which may contain any character.
                let state = stat.rsplit(") ").next().unwrap_or_default();
                ensure!(state.starts_with('T'), "a thread goes on");
            }
            Ok(())
        })
    }

    /// Resumes a paused process.
    ///
    /// # Errors
    ///
    /// When it does not run.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Changes the configuration file with `edit`. To keep the file as it is, pass `|text| text`.
    ///
    /// # Errors
    ///
    /// When the file cannot be written.
    pub fn edit<T: Into<ConfigText>>(&self, edit: impl FnOnce(ConfigText) -> T) -> Result<()> {
        let text = edit(fs::read_to_string(&self.config_file)?.into()).into();
        Ok(fs::write(&self.config_file, &*text)?)
    }

    /// Calls [`Self::edit`] and sends SIGHUP.
    ///
    /// # Errors
    ///
    /// When the edit fails, or the process does not run.
    pub fn reload<T: Into<ConfigText>>(&self, edit: impl FnOnce(ConfigText) -> T) -> Result<()> {
        self.edit(edit)?;
        self.signal(Signal::HUP)
    }

    /// Sends `signal` to the process.
    ///
    /// # Errors
    ///
    /// When it does not run.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let process = self.process.as_ref().context("it does not run")?;
        os::signal(process.pid(), signal)
    }

    /// Runs `switchyard ARGUMENTS --json` against this node's API.
    ///
    /// # Errors
    ///
    /// When the command fails or prints no JSON.
    pub fn query(&self, arguments: &[&str]) -> Result<Value> {
        let api = self.config.api.to_string();
        cli::json(arguments.iter().copied().chain(["--api", &api, "--json"]))
            .with_context(|| format!("asking {}", self.name()))
    }

    /// Waits until the node's registry no longer lists `domain`.
    ///
    /// # Errors
    ///
    /// When it still does after `timeout`.
    pub fn wait_until_forgotten(&self, domain: &str, timeout: Duration) -> Result<()> {
        eventually(&format!("{domain} to be forgotten"), timeout, || {
            let listed = self.query(&["components", "--domain", domain])?;
            let is_forgotten = listed["components"].as_array().is_some_and(Vec::is_empty);
            ensure!(is_forgotten, "{listed}");
            Ok(())
        })
    }

    /// Runs `switchyard cluster ARGUMENTS` against this node's API, with any exit code.
    ///
    /// # Errors
    ///
    /// When it does not end.
    pub fn cluster(&self, arguments: &[&str]) -> Result<cli::Output> {
        self.switchyard(&[&["cluster"], arguments].concat())
    }

    /// Runs `switchyard ARGUMENTS` against this node's API, with any exit code.
    ///
    /// # Errors
    ///
    /// When it does not end.
    pub fn switchyard(&self, arguments: &[&str]) -> Result<cli::Output> {
        let api = self.config.api.to_string();
        cli::run(arguments.iter().copied().chain(["--api", &api]))
    }

    /// Waits until the node has logged `words`.
    ///
    /// # Errors
    ///
    /// When it has not, for [`TIMEOUT`].
    pub fn wait_for_log(&self, words: &str) -> Result<()> {
        let what = format!("{} to log {words:?}", self.name());
        eventually(&what, TIMEOUT, || {
            ensure!(self.log().contains(words), "it has not");
            Ok(())
        })
    }

    /// The node's log, across all restarts.
    #[must_use]
    pub fn log(&self) -> String {
        let log = fs::read(&self.log_file).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// The last lines of [`Self::log`].
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use crate::Cluster;

    #[test]
    #[should_panic(expected = "no \"absent\" in")]
    fn a_replacement_that_matches_nothing_fails_although_the_file_changes() {
        let cluster = Cluster::prepare(1).unwrap();
        let edited = cluster[0].edit(|text| text.replace("absent", "other") + "# more");
        edited.unwrap();
    }
}
