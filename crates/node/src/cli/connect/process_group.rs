//! The connector's command, as a process group.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use switchyard_listener::{Program, ProgramEvent, boot_time};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::helper::Helper;
use super::signals::ForwardedSignals;
use super::watchdog::{KillOrder, Watchdog};
use super::{executable, members};
use crate::process::SignalReceiver;

/// The group is polled, because no signal reports the exit of a process that is not the connector's
/// child.
const POLL: Duration = Duration::from_millis(20);

pub(super) struct ProcessGroup {
    command: Vec<OsString>,
    run: Option<RunningGroup>,
    /// `None` after it has died, until the next start.
    watchdog: Option<Watchdog>,
    order: KillOrder,
    /// The time in `order`, as the supervisor gave it.
    kill_at: Option<Instant>,
    children: SignalReceiver,
    forwarded: ForwardedSignals,
    ticks: Interval,
}

struct RunningGroup {
    /// The first process, and the id of the group.
    leader: Pid,
    has_exited: bool,
    /// Only zombies of another parent are left.
    has_only_zombies: bool,
    last_signal: Result<(), Errno>,
}

impl ProcessGroup {
    /// Takes over reaping all children of this process. Needs a tokio runtime.
    pub(super) fn new(command: Vec<OsString>, forwarded: ForwardedSignals) -> io::Result<Self> {
        // Otherwise the command's orphans stay in its group as zombies wherever process 1 does not
        // reap.
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let mut ticks = interval(POLL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            command,
            run: None,
            children: SignalReceiver::install(Signal::CHILD)?,
            forwarded,
            watchdog: Some(Watchdog::start()?),
            order: KillOrder::default(),
            kill_at: None,
            ticks,
        })
    }

    fn signal(&mut self, signal: Signal) {
        if let Some(run) = &mut self.run {
            run.last_signal = members::signal(run.leader, signal);
        }
    }

    fn set_group(&mut self, group: Option<Pid>) {
        self.order.group = group;
        self.send_order();
    }

    fn send_order(&mut self) {
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.send(&self.order);
        }
    }

    /// Reaps all exited children, and replaces a dead watchdog. Returns the status of the group
    /// leader if it was among them.
    fn reap(&mut self) -> Option<ExitStatus> {
        let mut found = None;
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if let Some(run) = self.run.as_mut().filter(|it| it.leader == pid) {
                run.has_exited = true;
                found = Some(ExitStatus::from_raw(status.as_raw()));
            }
            if self.watchdog.take_if(|it| it.pid == pid).is_some() && self.run.is_some() {
                self.watchdog = Watchdog::start().ok();
                self.send_order();
            }
        }
        found
    }
}

impl Program for ProcessGroup {
    fn start(&mut self) -> io::Result<u32> {
        if self.watchdog.is_none() {
            self.watchdog = Some(Watchdog::start()?);
        }
        let child = Helper::Exec.command(&self.command)?.spawn()?;
        let leader = Pid::from_child(&child);
        self.run = Some(RunningGroup {
            leader,
            has_exited: false,
            has_only_zombies: false,
            last_signal: Ok(()),
        });
        self.set_group(Some(leader));
        Ok(child.id())
    }

    fn check(&self) -> Result<(), String> {
        let program = self.command.first();
        program.map_or(Ok(()), |it| executable::check(it))
    }

    fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    fn kill(&mut self) {
        self.signal(Signal::KILL);
        if let Some(run) = &mut self.run {
            run.has_only_zombies = members::have_exited(run.leader);
        }
    }

    fn check_signals(&self) -> io::Result<()> {
        self.run.as_ref().map_or(Ok(()), |run| {
            run.last_signal?;
            members::check_permission(run.leader)
        })
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<ProgramEvent> {
        while let Some(signal) = self.forwarded.take(cx) {
            // Only to the first process, as from systemd: its children may have no handler.
            if let Some(run) = self.run.as_ref().filter(|it| !it.has_exited) {
                let _best_effort = kill_process(run.leader, signal);
            }
        }
        while self.children.poll_recv(cx).is_ready() {
            if let Some(status) = self.reap() {
                return Poll::Ready(ProgramEvent::Exited(status));
            }
        }
        while let Some(run) = self.run.as_ref().filter(|it| it.has_exited) {
            if run.has_only_zombies || members::is_empty(run.leader) {
                self.run = None;
                self.set_group(None);
                return Poll::Ready(ProgramEvent::Gone);
            }
            if self.ticks.poll_tick(cx).is_pending() {
                break;
            }
        }
        Poll::Pending
    }

    fn guard(&mut self, token: Option<&str>, kill_at: Option<Instant>) {
        if (self.order.token.as_deref(), self.kill_at) != (token, kill_at) {
            (self.order.token, self.kill_at) = (token.map(str::to_owned), kill_at);
            self.order.kill_at = kill_at.map(|at| boot_time() + (at - Instant::now()));
            self.send_order();
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        // After a panic, the watchdog still has to release the instance.
        if let Some(watchdog) = self.watchdog.take().filter(|_| self.run.is_none()) {
            watchdog.stop();
        }
    }
}
