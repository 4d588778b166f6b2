//! Runs `switchyard trace` in the background.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{Node, TIMEOUT};

/// A running `switchyard trace --json`, which is killed on drop.
#[derive(Debug)]
pub struct Trace {
    process: Child,
    steps: Receiver<String>,
    stderr: Receiver<String>,
}

impl Trace {
    /// Starts a trace with `options` through the first of `nodes`, and waits until all of them are
    /// tracing.
    ///
    /// # Errors
    ///
    /// When they do not.
    pub fn start(nodes: &[Node], options: &[&str]) -> Result<Self> {
        let api: Vec<_> = nodes
            .iter()
            .map(|node| node.config().api.to_string())
            .collect();
        let mut process = Command::new(crate::switchyard()?)
            .args([
                "trace",
                "--json",
                "--seconds",
                "300",
                "--api",
                &api.join(","),
            ])
            .args(options)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let trace = Self {
            steps: lines(process.stdout.take().context("no output")?),
            stderr: lines(process.stderr.take().context("no output")?),
            process,
        };
        let names: Vec<_> = nodes.iter().map(Node::name).collect();
        trace.wait_for(&format!("tracing on {};", names.join(", ")))?;
        Ok(trace)
    }

    /// Waits for a line with `words` on standard error.
    ///
    /// # Errors
    ///
    /// When none comes.
    pub fn wait_for(&self, words: &str) -> Result<()> {
        let mut printed = String::new();
        while !printed.contains(words) {
            let next = self.stderr.recv_timeout(TIMEOUT);
            printed += &next.with_context(|| format!("no {words:?} in {printed:?}"))?;
        }
        Ok(())
    }

    /// Reads the next steps and checks them, in time order, against `expected`. Each is written as
    /// `ID NODE STEP`, followed by its error if it has one.
    ///
    /// # Errors
    ///
    /// When others come, or fewer.
    pub fn expect(&self, expected: &[&str]) -> Result<Vec<Value>> {
        let mut steps: Vec<Value> = Vec::new();
        for _ in expected {
            let line = self.steps.recv_timeout(TIMEOUT);
            steps.push(serde_json::from_str(
                &line.with_context(|| format!("{expected:?}, but only {steps:#?}"))?,
            )?);
        }
        // A busy node may report late.
        steps.sort_by_key(|step| step["time_us"].as_u64());
        let short = |step: &Value| {
            ["id", "node", "step", "error"]
                .map(|key| step[key].as_str().unwrap_or("?"))
                .join(" ")
        };
        let found: Vec<_> = steps
            .iter()
            .map(|step| short(step).trim().to_owned())
            .collect();
        ensure!(found == expected, "expected {expected:?}, found {found:?}");
        Ok(steps)
    }
}

fn lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = channel();
    thread::spawn(move || {
        BufReader::new(pipe)
            .lines()
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line))
    });
    lines
}

impl Drop for Trace {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
