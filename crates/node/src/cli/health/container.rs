//! Finds the node or connector that runs in this container, for `health --container`.

use clap::Parser;

use crate::cli::args::{Args, CliCommand};

/// The oldest `serve` or `connect` among the container's processes. It need not be process 1, which
/// may be an init program.
pub(super) fn main_command() -> Option<CliCommand> {
    let lines = command_lines().into_iter();
    let mut commands = lines.filter_map(|it| Some(Args::try_parse_from(it).ok()?.command));
    commands.find(|it| matches!(it, CliCommand::Serve(_) | CliCommand::Connect(_)))
}

/// The command lines of the processes in this mount namespace, oldest first. Containers can share
/// their process namespace.
#[cfg(target_os = "linux")]
fn command_lines() -> Vec<Vec<String>> {
    use std::fs::read_link;

    if crate::process::is_simulated() {
        return Vec::new();
    }
    let own = read_link("/proc/self/ns/mnt").ok();
    let all = procfs::process::all_processes().into_iter().flatten();
    let mut found: Vec<_> = all
        .flatten()
        .filter(|it| read_link(format!("/proc/{}/ns/mnt", it.pid)).ok() == own)
        .filter_map(|it| Some(((it.stat().ok()?.starttime, it.pid), it.cmdline().ok()?)))
        .collect();
    found.sort();
    found.into_iter().map(|(_, line)| line).collect()
}

#[cfg(not(target_os = "linux"))]
fn command_lines() -> Vec<Vec<String>> {
    Vec::new()
}
