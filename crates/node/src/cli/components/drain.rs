//! `switchyard components drain`.

use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use switchyard_registry::registry_api::ListRequest;
use tokio::time::{Instant, sleep};

use crate::admin::traffic::proto::DrainInstanceRequest;
use crate::cli::api_client::ApiClient;
use crate::cli::api_target;
use crate::cli::args::DrainInstanceArgs;
use crate::cli::exit::Failure;
use crate::cli::output::{print, print_json};
use crate::cli::runtime::block_on;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the connection to close and unregister after the drain.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Drains an instance and waits until it has disconnected.
pub(super) fn run(args: &DrainInstanceArgs) -> Result<(), Failure> {
    let (target, domain, instance) = (
        api_target::resolve(&args.api)?,
        args.domain.as_str(),
        &args.instance,
    );
    Ok(block_on(async {
        let client = ApiClient::connect(target).await?;
        let deadline = Instant::now() + Duration::from_secs(args.seconds.into());
        client
            .drain_instance(DrainInstanceRequest {
                domain: domain.to_owned(),
                instance: instance.clone(),
                seconds: args.seconds,
                node: 0,
            })
            .await?;
        let remaining = loop {
            let request = ListRequest {
                domain: Some(domain.to_owned()),
                ..ListRequest::default()
            };
            let listed = client.list(request).await?;
            let mut all = listed.components.iter().chain(&listed.awaited);
            if all.all(|it| it.instance != *instance) {
                break listed.components.len();
            }
            ensure!(
                Instant::now() < deadline + CLOSE_TIMEOUT,
                "instance {instance} of {domain} is still registered: see \"switchyard cluster status\""
            );
            sleep(POLL_INTERVAL).await;
        };
        let timed_out = Instant::now() >= deadline;
        if args.api.json {
            return print_json(
                &json!({ "domain": domain, "instance": instance, "remaining": remaining, "timed_out": timed_out }),
            );
        }
        let outcome = if timed_out {
            "was disconnected at the timeout"
        } else {
            "is drained and disconnected"
        };
        print(&format!(
            "instance {instance} of {domain} {outcome}; instances remaining: {remaining}\n"
        ))
    })?)
}
