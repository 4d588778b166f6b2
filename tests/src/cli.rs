//! Runs the command line of the binary under test.

use std::ffi::OsStr;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::os::{Child, Instant, thread};

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    /// Its exit code.
    pub code: i32,
    /// What it wrote to its standard output.
    pub stdout: String,
    /// What it wrote to its standard error.
    pub stderr: String,
}

const LIMIT: Duration = Duration::from_secs(60);

/// Runs `switchyard ARGUMENTS` to completion.
///
/// # Errors
///
/// When it does not start, or has to be killed because it does not end.
pub fn run<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> Result<Output> {
    let (stdout, stderr) = (NamedTempFile::new()?, NamedTempFile::new()?);
    let mut command = Command::new(crate::switchyard()?);
    command
        .args(arguments)
        .env_remove("SWITCHYARD_API")
        .env_remove("RUST_LOG")
        .stdin(Stdio::null());
    let code = wait(Child::spawn(
        "operator",
        &mut command,
        stdout.reopen()?,
        stderr.reopen()?,
    )?);
    let (stdout, stderr) = (fs::read_to_string(stdout)?, fs::read_to_string(stderr)?);
    let code = code.with_context(|| format!("{stdout}{stderr}"))?;
    Ok(Output {
        code,
        stdout,
        stderr,
    })
}

/// Runs a command that must succeed and print one JSON value. A cluster status that lists problems
/// is also accepted, and must exit with 1.
///
/// # Errors
///
/// When it does not.
pub fn json<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> Result<Value> {
    let output = run(arguments)?;
    let value = serde_json::from_str::<Value>(&output.stdout);
    let is_status = |value: &Value| value["cluster_id"].is_string();
    let has_problems = value
        .as_ref()
        .is_ok_and(|it| is_status(it) && it["problems"][0].is_string());
    ensure!(
        output.code == i32::from(has_problems),
        "exit code {}: {}",
        output.code,
        output.stderr
    );
    value.with_context(|| format!("no JSON: {}", output.stdout))
}

fn wait(mut child: Child) -> Result<i32> {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(status) = child.try_wait()? {
            return status.code().context("ended by a signal");
        }
        if Instant::now() >= deadline {
            bail!("still running after {LIMIT:?}");
        }
        thread::sleep(Duration::from_millis(5));
    }
}
