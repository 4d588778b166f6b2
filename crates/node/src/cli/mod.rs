//! The command line (contract A3), with one module per command.
//!
//! Owns argument parsing, the API client, terminal output and exit codes. Calls `config` to load
//! files, `serve` to run a node, and `admin` for the API's types and views; also `allocator`,
//! `api_access`, `logging`, `process`, `telemetry`, `tls`, `units`, `uplink` and `version`. Start
//! at [`main`], then read `args.rs`, whose doc comments are the `--help` text.

mod api_client;
mod api_target;
mod args;
mod check_config;
mod cluster;
mod components;
mod connect;
mod demo;
mod events;
mod examples;
mod exit;
mod health;
mod manual;
mod output;
mod s2s;
mod serve;
mod service_user;
mod status;
mod top;
mod trace;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

use args::{Args, CliCommand};
use exit::CommandError;

use crate::process::{SocketWatchdog, print_usage};

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    if let Some(interval) = SocketWatchdog::interval_of_this_process() {
        return serve::run_watchdog(interval)
            .map_or_else(CommandError::report, |()| 0)
            .into();
    }
    run(std::env::args_os().collect()).into()
}

/// Runs a command line, which starts with the program's name, and returns the exit code.
#[must_use]
pub fn run(arguments: Vec<OsString>) -> u8 {
    let command = match Args::try_parse_from(arguments) {
        Ok(args) => args.command,
        Err(usage) => {
            print_usage(&usage);
            return u8::try_from(usage.exit_code()).unwrap_or(u8::MAX);
        }
    };
    let outcome = match command {
        CliCommand::CheckConfig(args) => check_config::run(&args),
        CliCommand::Cluster(command) => cluster::run(&command),
        CliCommand::Completions { shell } => manual::print_completions(shell),
        CliCommand::Components(args) => components::run(&args),
        CliCommand::Connect(args) => connect::run(&args),
        CliCommand::Demo(args) => demo::run(&args),
        CliCommand::Events(args) => events::run(&args),
        CliCommand::Health(args) => health::run(&args),
        CliCommand::ManPages { dir } => manual::write_pages(&dir),
        CliCommand::S2s(command) => s2s::run(&command),
        CliCommand::Serve(args) => serve::run(&args),
        CliCommand::Status(args) => status::run(&args),
        CliCommand::Top(args) => top::run(&args),
        CliCommand::Trace(args) => trace::run(&args),
    };
    outcome.map_or_else(CommandError::report, |()| 0)
}
