//! The processes that a connector starts from its own executable.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::Context;
use rustix::process::{Pid, getpid, getppid};

use crate::process::executable;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Helper {
    /// Prepares the process and then execs the command. Doing that between fork and exec would need
    /// `unsafe` code.
    Exec,
    Watchdog,
}

/// `exec:` and the connector's process id, or `watchdog`.
const VARIABLE: &str = "SWITCHYARD_CONNECT_HELPER";

impl Helper {
    /// The helper role of this process, if it has one.
    pub(super) fn of_this_process() -> Option<Self> {
        match std::env::var(VARIABLE).ok()?.split(':').next()? {
            "exec" => Some(Self::Exec),
            "watchdog" => Some(Self::Watchdog),
            _ => None,
        }
    }

    /// The connector's own command line, with `command` after `--`, in a new process group.
    pub(super) fn command(self, command: &[OsString]) -> io::Result<Command> {
        let mut own = std::env::args_os();
        let mut helper = Command::new(executable()?);
        helper
            .arg0(own.next().unwrap_or_default())
            .args(own.take_while(|it| it != "--"))
            .arg("--")
            .args(command)
            .env(
                VARIABLE,
                match self {
                    Self::Exec => format!("exec:{}", getpid().as_raw_nonzero()),
                    Self::Watchdog => "watchdog".to_owned(),
                },
            )
            // These are meant for the connector.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("WATCHDOG_USEC")
            .env_remove("WATCHDOG_PID")
            .stdin(Stdio::null())
            .process_group(0);
        Ok(helper)
    }
}

/// Replaces this process with `command`, which the kernel kills when the connector dies, unless
/// it has changed its user. Returns only the error.
pub(super) fn exec(command: &[OsString]) -> anyhow::Result<std::convert::Infallible> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let parent = format!("exec:{}", Pid::as_raw(getppid()));
    anyhow::ensure!(
        std::env::var(VARIABLE)? == parent,
        "the connector has exited"
    );
    let (program, args) = command.split_first().context("the command is empty")?;
    #[cfg(target_os = "linux")]
    restore_huge_pages();
    let error = Command::new(program).args(args).env_remove(VARIABLE).exec();
    Err(error).with_context(|| program.display().to_string())
}

/// The allocator disables transparent huge pages before `main`, and `exec` keeps that. The earlier
/// setting is lost, so this takes that of the connector's parent.
#[cfg(target_os = "linux")]
fn restore_huge_pages() {
    let status = |pid| procfs::process::Process::new(pid)?.status();
    let parent = status(Pid::as_raw(getppid())).and_then(|connector| status(connector.ppid));
    if !parent.is_ok_and(|it| it.thp_enabled == Some(false)) {
        let _unsupported = rustix::thread::disable_transparent_huge_pages(false);
    }
}
