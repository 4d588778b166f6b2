//! The commands below `cluster`.

mod recover;
mod secret;
mod status;

use switchyard_registry::cluster_api::{
    AddRequest, DrainRequest, PromoteRequest, RemoveRequest, UndrainRequest,
};

use super::api_client::{ApiClient, Change};
use super::api_target;
use super::args::{ApiArgs, ClusterCommand, NodeArgs};
use super::exit::Failure;
use super::output::{print, print_json_line};
use super::runtime::block_on;

/// Looks at or changes the cluster.
pub(crate) fn run(command: &ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Add(args) => {
            let node = args.node.clone();
            let address = args.address.to_string();
            change(&args.api, Change::Add(AddRequest { node, address }))
        }
        ClusterCommand::Ca(args) => secret::print_ca(args),
        ClusterCommand::Certs(args) => Ok(super::certs::run(args)?),
        ClusterCommand::Drain(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, Change::Drain(DrainRequest { node }))
        }
        ClusterCommand::Promote(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, Change::Promote(PromoteRequest { node }))
        }
        ClusterCommand::Recover(args) => recover::run(args),
        ClusterCommand::Remove(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, Change::Remove(RemoveRequest { node }))
        }
        ClusterCommand::Secret => Ok(secret::print_secret()?),
        ClusterCommand::Status(args) => status::run(args),
        ClusterCommand::Undrain(NodeArgs { node, api }) => {
            let node = node.clone();
            change(api, Change::Undrain(UndrainRequest { node }))
        }
    }
}

/// Has a node make a change, and prints how it goes as it goes.
fn change(args: &ApiArgs, change: Change) -> Result<(), Failure> {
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
