//! `switchyard components disconnect`.

use anyhow::{bail, ensure};
use switchyard_registry::registry_api::ListRequest;

use crate::admin::traffic::proto::DisconnectRequest;
use crate::cli::api_client::ApiClient;
use crate::cli::api_target;
use crate::cli::args::DisconnectArgs;
use crate::cli::exit::Failure;
use crate::cli::output::{print, print_json};
use crate::cli::runtime::block_on;

/// Ends the connections and the awaited instances of a component. Fails if there was none, or if one may be left.
pub(super) fn run(args: &DisconnectArgs) -> Result<(), Failure> {
    let (target, domain) = (api_target::resolve(&args.api)?, &args.domain);
    Ok(block_on(async {
        let client = ApiClient::connect(target).await?;
        let request = DisconnectRequest {
            domain: domain.to_string(),
            at: args.node.clone(),
            node: 0,
        };
        let done = client.disconnect(request).await?;
        if args.api.json {
            print_json(&done)?;
        } else {
            if !done.nodes.is_empty() {
                print(&format!(
                    "{domain} was disconnected from {}; it may connect again\n",
                    done.nodes.join(", ")
                ))?;
            }
            for instance in &done.dismissed {
                print(&format!(
                    "instance {instance} of {domain} is no longer awaited\n"
                ))?;
            }
        }
        ensure!(
            done.silent.is_empty(),
            "{domain} may still be connected to {}, which did not respond: see \"switchyard \
             cluster status\"",
            done.silent.join(", ")
        );
        if done.nodes.is_empty() && done.dismissed.is_empty() {
            bail!(not_there(&client, args).await?);
        }
        Ok(())
    })?)
}

async fn not_there(client: &ApiClient, args: &DisconnectArgs) -> anyhow::Result<String> {
    let domain = &args.domain;
    let request = ListRequest {
        domain: Some(domain.to_string()),
        ..ListRequest::default()
    };
    let listed = client
        .list(request)
        .await?
        .components
        .into_iter()
        .map(|it| it.node);
    let elsewhere: Vec<_> = listed
        .filter(|node| Some(node) != args.node.as_ref())
        .collect();
    Ok(match &args.node {
        Some(node) if !elsewhere.is_empty() => format!(
            "{domain} is not connected to {node}, but to {}",
            elsewhere.join(", ")
        ),
        _ => {
            format!("{domain} is not connected to a reachable node: see \"switchyard components\"")
        }
    })
}
