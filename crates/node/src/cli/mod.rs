//! The command line (contract A3): one file for each command.

mod api_client;
mod api_target;
mod args;
mod check_config;
mod cluster;
mod components;
mod connect;
mod demo;
mod exit;
mod health;
mod http_client;
mod manual;
mod output;
mod s2s;
mod serve;
mod top;
mod trace;

use std::process::ExitCode;

use clap::Parser;

use args::{Args, Command};
use exit::Failure;

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    let outcome = match Args::parse().command {
        Command::CheckConfig(args) => check_config::run(&args),
        Command::Cluster(command) => cluster::run(&command),
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Components(args) => components::run(&args),
        Command::Connect(args) => connect::run(&args),
        Command::Demo(args) => demo::run(&args),
        Command::Health(args) => health::run(&args),
        Command::ManPages { dir } => manual::write_pages(&dir),
        Command::S2s(command) => s2s::run(&command),
        Command::Serve(args) => serve::run(&args),
        Command::Top(args) => top::run(&args),
        Command::Trace(args) => trace::run(&args),
    };
    outcome.map_or_else(Failure::report, |()| ExitCode::SUCCESS)
}
