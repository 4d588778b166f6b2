//! The subcommands of `switchyard cluster`. Membership changes, `secret` and `ca` are in this file.

mod certs;
mod recover;
mod status;

use std::path::Path;

use anyhow::{Context, anyhow};
use switchyard_registry::cluster_api::{
    AddRequest, DrainRequest, PromoteRequest, RemoveRequest, UndrainRequest,
};

use super::api_client::{ApiClient, ClusterChange, block_on};
use super::api_target;
use super::args::{ApiArgs, CaArgs, ClusterCommand, NodeArgs};
use super::exit::CommandError;
use super::output::{print, print_json_line};
use crate::config;
use crate::config::read_secret_file;
use crate::tls::{ClusterCa, ClusterSecret};

/// Runs a subcommand of `cluster`.
pub(crate) fn run(command: &ClusterCommand) -> Result<(), CommandError> {
    match command {
        ClusterCommand::Add(args) => {
            let node = args.node.clone();
            let address = args.address.to_string();
            change(&args.api, ClusterChange::Add(AddRequest { node, address }))
        }
        ClusterCommand::Ca(args) => print_ca(args),
        ClusterCommand::Certs(args) => Ok(certs::run(args)?),
        ClusterCommand::Drain(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, ClusterChange::Drain(DrainRequest { node }))
        }
        ClusterCommand::Promote(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, ClusterChange::Promote(PromoteRequest { node }))
        }
        ClusterCommand::Recover(args) => recover::run(args),
        ClusterCommand::Remove(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, ClusterChange::Remove(RemoveRequest { node }))
        }
        ClusterCommand::Secret => Ok(print_secret()?),
        ClusterCommand::Status(args) => status::run(args),
        ClusterCommand::Undrain(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, ClusterChange::Undrain(UndrainRequest { node }))
        }
    }
}

/// Requests a cluster change, and prints each step of its progress.
fn change(args: &ApiArgs, change: ClusterChange) -> Result<(), CommandError> {
    let target = api_target::resolve(args)?;
    Ok(block_on(async {
        let client = ApiClient::connect(target).await?;
        let mut progress = client.change(change).await?;
        while let Some(step) = progress.next().await? {
            match args.json {
                true => print_json_line(&step)?,
                false => print(&format!("{}\n", step.message))?,
            }
        }
        Ok(())
    })?)
}

/// Prints a new secret. Needs no running node.
fn print_secret() -> anyhow::Result<()> {
    print(&(ClusterSecret::generate()? + "\n"))
}

/// Prints the CA of each secret. Needs no running node.
fn print_ca(args: &CaArgs) -> Result<(), CommandError> {
    let pem = match &args.config {
        Some(file) => ca_of_config(file)?,
        None => {
            let all = args.secret_files.iter().map(|file| ca_of_secret(file));
            let all = all.collect::<anyhow::Result<String>>();
            // The path is not shown, because it may be the secret by mistake.
            all.context("--secret-file").map_err(CommandError::Option)?
        }
    };
    Ok(print(&pem)?)
}

fn ca_of_config(file: &Path) -> Result<String, CommandError> {
    let config = config::load(file)?.config;
    match config.cluster_ca() {
        Some(ca) => Ok(ca.pem().to_owned()),
        None => Err(CommandError::Option(anyhow!(
            "{} has no cluster.secret_file or cluster.secret_env (with [cluster.tls], the CA is its cacertfile)",
            file.display()
        ))),
    }
}

fn ca_of_secret(file: &Path) -> anyhow::Result<String> {
    let (secret, _mode) = read_secret_file(file)?;
    let ca = ClusterCa::derive(&[ClusterSecret::new(&secret)?])?;
    Ok(ca.pem().to_owned())
}
