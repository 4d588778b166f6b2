//! Starts and signals processes of the program under test.

use std::fs::File;
use std::process::{self, Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::thread;
use crate::simulation::{self, Machine, Process};

/// A running `switchyard`, which is killed on drop.
#[derive(Debug)]
pub struct Child(ChildKind);

#[derive(Debug)]
enum ChildKind {
    Real(process::Child),
    Simulated(Process),
}

impl Child {
    /// Starts `command`. A simulation takes only its arguments, and runs it on the machine `name`.
    ///
    /// # Errors
    ///
    /// When it does not start.
    pub fn spawn(name: &str, command: &mut Command, stdout: File, stderr: File) -> Result<Self> {
        if !simulation::is_active() {
            let child = command.stdout(stdout).stderr(stderr).spawn();
            return Ok(Self(ChildKind::Real(
                child.context("the binary does not start")?,
            )));
        }
        let sets_variable = command.get_envs().any(|(_, value)| value.is_some());
        ensure!(
            command.get_program() == crate::switchyard()? && !sets_variable,
            "cannot simulate {command:?}"
        );
        let process = Machine::named(name).switchyard(name, command.get_args());
        process.redirect(stdout, stderr);
        Ok(Self(ChildKind::Simulated(process)))
    }

    /// The process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        match &self.0 {
            ChildKind::Real(child) => child.id(),
            ChildKind::Simulated(process) => process.id(),
        }
    }

    /// The process id, for [`signal`].
    #[must_use]
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.id().cast_signed()).expect("no process has the id 0")
    }

    /// How the process has ended, or `None` while it runs.
    ///
    /// # Errors
    ///
    /// When the system does not tell.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        match &mut self.0 {
            ChildKind::Real(child) => Ok(child.try_wait()?),
            ChildKind::Simulated(process) => Ok(process.status()),
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        match &mut self.0 {
            ChildKind::Real(child) => {
                // It may have exited already.
                let _ = child.kill();
                let _ = child.wait();
            }
            ChildKind::Simulated(process) => {
                process.signal(Signal::KILL);
                // Its destructors release the data directory.
                thread::sleep(Duration::from_millis(1));
            }
        }
    }
}

/// Sends `signal` to a process.
///
/// # Errors
///
/// When the process does not exist.
pub fn signal(pid: Pid, signal: Signal) -> Result<()> {
    if !simulation::is_active() {
        return Ok(kill_process(pid, signal)?);
    }
    let id = pid.as_raw_pid().cast_unsigned();
    let found = Process::all()
        .into_iter()
        .find(|process| process.id() == id);
    found.context("no such process")?.signal(signal);
    Ok(())
}
