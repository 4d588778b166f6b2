//! Runs `switchyard trace` in the background.

use std::cell::Cell;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::os::Child;
use crate::{Node, TIMEOUT, eventually};

/// A running `switchyard trace --json`, which is killed on drop.
#[derive(Debug)]
pub struct Trace {
    _process: Child,
    steps: Lines,
    stderr: Lines,
}

/// A growing file, and how many of its lines have been taken.
#[derive(Debug)]
struct Lines {
    file: NamedTempFile,
    taken: Cell<usize>,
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
        let mut command = Command::new(crate::switchyard()?);
        command
            .args([
                "trace",
                "--json",
                "--seconds",
                "300",
                "--api",
                &api.join(","),
            ])
            .args(options);
        let (steps, stderr) = (Lines::new()?, Lines::new()?);
        let trace = Self {
            _process: Child::spawn(
                "operator",
                &mut command,
                steps.file.reopen()?,
                stderr.file.reopen()?,
            )?,
            steps,
            stderr,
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
            let next = self.stderr.next();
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
            let line = self.steps.next();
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

impl Lines {
    fn new() -> Result<Self> {
        Ok(Self {
            file: NamedTempFile::new()?,
            taken: Cell::new(0),
        })
    }

    fn next(&self) -> Result<String> {
        eventually("a line", TIMEOUT, || {
            let text = fs::read_to_string(&self.file)?;
            let line = text.split_inclusive('\n').nth(self.taken.get());
            let line = line
                .and_then(|line| line.strip_suffix('\n'))
                .context("none is complete")?;
            self.taken.update(|taken| taken + 1);
            Ok(line.to_owned())
        })
    }
}
