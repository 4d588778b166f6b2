//! The subcommands of `switchyard cluster`. Membership changes, `secret` and `ca` are in this file.

mod certs;
mod recover;
mod status;

use std::error::Error;
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use switchyard_registry::cluster_api::cluster_client::ClusterClient;
use switchyard_registry::cluster_api::{
    AddRequest, ChangeProgress, DrainRequest, PromoteRequest, RemoveRequest, UndrainRequest,
};
use tonic::{Response, Status, Streaming};

use super::api_client::ApiChannel;
use super::api_target::with_client;
use super::args::{ApiArgs, CaArgs, ClusterCommand, NodeArgs};
use super::exit::CommandError;
use super::output::{print, print_json_line};
use crate::config;
use crate::config::read_secret_file;
use crate::tls::{ClusterCa, ClusterSecret};

type Steps = Streaming<ChangeProgress>;

/// Runs a subcommand of `cluster`.
pub(crate) fn run(command: &ClusterCommand) -> Result<(), CommandError> {
    match command {
        ClusterCommand::Add(args) => {
            let node = args.node.clone();
            let address = args.address.to_string();
            let request = AddRequest { node, address };
            change(&args.api, async |mut it| it.add(request).await)
        }
        ClusterCommand::Ca(args) => print_ca(args),
        ClusterCommand::Certs(args) => Ok(certs::run(args)?),
        ClusterCommand::Drain(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, async |mut it| it.drain(DrainRequest { node }).await)
        }
        ClusterCommand::Promote(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, async |mut it| {
                it.promote(PromoteRequest { node }).await
            })
        }
        ClusterCommand::Recover(args) => recover::run(args),
        ClusterCommand::Remove(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, async |mut it| it.remove(RemoveRequest { node }).await)
        }
        ClusterCommand::Secret => Ok(print_secret()?),
        ClusterCommand::Status(args) => status::run(args),
        ClusterCommand::Undrain(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, async |mut it| {
                it.undrain(UndrainRequest { node }).await
            })
        }
    }
}

/// Requests a cluster change, and prints each step of its progress.
fn change(
    args: &ApiArgs,
    start: impl AsyncFnOnce(ClusterClient<ApiChannel>) -> Result<Response<Steps>, Status>,
) -> Result<(), CommandError> {
    with_client(args, async |client| {
        let cluster = ClusterClient::new(client.channel());
        let mut steps = client.call(start(cluster)).await?;
        loop {
            let step = match steps.message().await {
                Ok(Some(step)) => step,
                // A status with a source is a transport error. One without comes from the node.
                Err(status) if status.source().is_none() => bail!("{}", status.message()),
                Ok(None) | Err(_) => bail!(
                    "the node at {} disconnected before the change finished: repeat the command \
                     against another node (--api)",
                    client.address()
                ),
            };
            match args.json {
                true => print_json_line(&step)?,
                false => print(&format!("{}\n", step.message))?,
            }
            if step.done {
                return Ok(());
            }
        }
    })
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
