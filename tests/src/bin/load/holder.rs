//! Child processes that keep components connected.

use std::io::{self, BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::ops::Range;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use tokio::runtime::Runtime;

use super::args::Held;
use super::crowd::Listeners;

/// A child process that keeps components connected.
#[derive(Debug)]
pub(crate) struct Holder(Child);

impl Holder {
    /// Starts the process. It connects `count` components, numbered from `first`, to `address`,
    /// `parallel` at a time.
    pub(crate) fn start(
        address: SocketAddr,
        first: usize,
        count: usize,
        parallel: usize,
    ) -> Result<Self> {
        Self::spawn(address, first..first + count, parallel, &[])
    }

    /// Like [`Self::start`], with `more` arguments.
    pub(crate) fn spawn(
        address: SocketAddr,
        numbers: Range<usize>,
        parallel: usize,
        more: &[&str],
    ) -> Result<Self> {
        let child = Command::new(std::env::current_exe()?)
            .args([
                "--hold",
                &format!("{address},{},{}", numbers.start, numbers.len()),
            ])
            .args(["--parallel", &parallel.to_string()])
            .args(more)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Self(child))
    }

    /// Waits until all its components are registered.
    pub(crate) fn wait(&mut self) -> Result<()> {
        self.report().map(drop)
    }

    /// Waits for the line that it prints after its logins.
    pub(crate) fn report(&mut self) -> Result<String> {
        let stdout = self.0.stdout.as_mut().context("no standard output")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        ensure!(!line.is_empty(), "a process that holds components failed");
        Ok(line)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The body of the child process: connects, prints a line, and waits for standard input to close.
pub(crate) fn hold(held: Held, parallel: usize, runtime: &Runtime) -> Result<()> {
    let listeners = Listeners::new([held.address], None);
    let numbers = held.first..held.first + held.count;
    let clients = runtime.block_on(listeners.connect_all(numbers, parallel))?;
    println!("{}", clients.len());
    // Only the end of input matters.
    let _ = io::stdin().read_to_end(&mut Vec::new());
    Ok(())
}
