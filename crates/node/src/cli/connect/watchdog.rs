//! A process that kills the command if the connector dies or hangs, and then releases its instance.
//! While the command survives, it keeps the role instead.
//!
//! The connector writes each new [`KillOrder`] to a pipe, as one line. End of file means that the
//! connector is dead.

use std::future::pending;
use std::io::{self, PipeWriter, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use switchyard_listener::timers::{COMMIT_TIMEOUT, KILL_RETRY, SUSPEND_CHECK_INTERVAL};
use switchyard_listener::{ConnectorConfig, Domain, boot_time};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, sleep, timeout};

use super::helper::Helper;
use super::members;
use super::signals::ForwardedSignals;
use crate::serve::Signals;

const EXIT_POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct KillOrder {
    pub(super) group: Option<Pid>,
    pub(super) token: Option<String>,
    /// A [`boot_time`], so that neither a suspend nor a wait in the pipe postpones it.
    pub(super) kill_at: Option<Duration>,
}

/// The connector's handle to the watchdog process.
pub(super) struct Watchdog {
    pub(super) pid: Pid,
    pipe: PipeWriter,
}

impl KillOrder {
    fn to_line(&self) -> String {
        let kill_at = self.kill_at.map(|at| at.as_millis().to_string());
        let (group, token) = (Pid::as_raw(self.group), self.token.as_deref());
        format!(
            "{group},{},{}\n",
            token.unwrap_or_default(),
            kill_at.unwrap_or_default()
        )
    }

    fn from_line(line: &str) -> Option<Self> {
        let mut fields = line.split(',');
        let (group, token, kill_at) = (fields.next()?, fields.next()?, fields.next()?);
        Some(Self {
            group: group
                .parse()
                .ok()
                .filter(|it| *it > 1)
                .and_then(Pid::from_raw),
            token: (!token.is_empty()).then(|| token.to_owned()),
            kill_at: kill_at.parse().ok().map(Duration::from_millis),
        })
    }
}

impl Watchdog {
    pub(super) fn start() -> io::Result<Self> {
        let (input, pipe) = io::pipe()?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        let mut command = Helper::Watchdog.command(&["watchdog".into()])?;
        let pid = Pid::from_child(&command.stdin(input).spawn()?);
        Ok(Self { pid, pipe })
    }

    pub(super) fn send(&mut self, order: &KillOrder) {
        // A watchdog that has stopped reading must not block the connector. A line is written whole
        // or not at all.
        let _best_effort = self.pipe.write(order.to_line().as_bytes());
    }

    pub(super) fn stop(self) {
        if kill_process(self.pid, Signal::KILL).is_ok() {
            let _reaped = waitpid(Some(self.pid), WaitOptions::empty());
        }
    }
}

/// The main loop of the watchdog process, which exits after the connector. `configure` has to
/// succeed only to release the instance or keep its role.
pub(super) async fn run(
    domain: &Domain,
    configure: impl Fn() -> Option<ConnectorConfig>,
) -> anyhow::Result<()> {
    // A service manager may signal all processes of the service.
    let _ignored = (Signals::install()?, ForwardedSignals::install()?);
    let input = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let (mut lines, mut order) = (BufReader::new(input).lines(), KillOrder::default());
    loop {
        let overdue = async {
            match order.kill_at.filter(|_| order.group.is_some()) {
                Some(kill_at) => wait_until(kill_at, boot_time).await,
                None => pending().await,
            }
            execute(&order, domain, &configure).await;
        };
        // A connector that writes again takes over.
        let line = tokio::select! {
            biased;
            line = lines.next_line() => line,
            () = overdue => {
                order = KillOrder::default();
                continue;
            }
        };
        let Ok(Some(line)) = line else {
            execute(&order, domain, &configure).await;
            return Ok(());
        };
        order = KillOrder::from_line(&line).unwrap_or(order);
    }
}

/// A single timer would not count suspended time.
async fn wait_until(deadline: Duration, clock: impl Fn() -> Duration) {
    while let Some(left) = deadline.checked_sub(clock()).filter(|it| !it.is_zero()) {
        sleep(left.min(SUSPEND_CHECK_INTERVAL)).await;
    }
}

async fn execute(
    order: &KillOrder,
    domain: &Domain,
    configure: impl Fn() -> Option<ConnectorConfig>,
) {
    if let Some(group) = order.group {
        match kill(group).await {
            Ok(()) => tracing::warn!(
                event = "command_orphaned",
                %domain,
                "The connector has died or hangs: killed its command"
            ),
            Err(error) => {
                tracing::error!(
                    event = "command_kill_failed",
                    %domain, %error,
                    "Cannot kill the command: keeping the role until it exits"
                );
                tokio::select! {
                    () = kill_until_gone(group) => {}
                    () = keep_role(order, domain, &configure) => {}
                }
                tracing::info!(event = "command_stopped", %domain, "Command stopped");
            }
        }
    }
    if let Some(token) = order.token.clone()
        && let Some(config) = configure()
    {
        release(config, domain, token).await;
    }
}

/// Tells a node that the command of the instance with `token` is gone.
pub(super) async fn release(config: ConnectorConfig, domain: &Domain, token: String) {
    let _lease_runs_out = timeout(COMMIT_TIMEOUT, config.release(domain, token)).await;
}

/// Succeeds once all processes of the group have exited.
async fn kill(group: Pid) -> io::Result<()> {
    let deadline = Instant::now() + KILL_RETRY;
    let mut signalled = members::signal(group, Signal::KILL);
    while !members::have_exited(group) {
        signalled?;
        if Instant::now() >= deadline {
            return Err(io::Error::other("it has not exited after SIGKILL"));
        }
        sleep(EXIT_POLL).await;
        signalled = members::signal(group, Signal::KILL);
    }
    Ok(())
}

async fn kill_until_gone(group: Pid) {
    while kill(group).await.is_err() {
        sleep(KILL_RETRY).await;
    }
}

/// Never returns.
async fn keep_role(
    order: &KillOrder,
    domain: &Domain,
    configure: impl Fn() -> Option<ConnectorConfig>,
) {
    loop {
        // Without a deadline there is no lease, and other copies run anyway.
        if let Some(token) = order.token.clone().filter(|_| order.kill_at.is_some())
            && let Some(config) = configure()
        {
            config.keep_role(domain, token).await;
        }
        sleep(KILL_RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn contract_c7_the_deadline_counts_suspended_time() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let suspended_after_a_second = || match start.elapsed() {
            awake if awake < second => awake,
            awake => awake + 60 * second,
        };
        wait_until(10 * second, suspended_after_a_second).await;
        assert!((second..=second + SUSPEND_CHECK_INTERVAL).contains(&start.elapsed()));
    }
}
