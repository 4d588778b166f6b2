use anyhow::{Context, bail};

use super::api_client::{ApiAddress, ApiClient, ApiTarget};
use super::api_target::reachable;
use super::args::HealthArgs;
use super::exit::Failure;
use super::http_client;
use super::output::print;
use super::runtime::block_on;
use crate::config::{self, Api};

/// Asks a node whether it is ready; for health checks of containers.
pub(crate) fn run(args: &HealthArgs) -> Result<(), Failure> {
    let Some(file) = &args.config else {
        return Ok(block_on(ask_any(&args.http))?);
    };
    let config = config::load(file)?.config;
    Ok(match config.http {
        Some(http) => block_on(ask(&reachable(http.listen).into())),
        None => block_on(ask_api(&config.api)),
    }?)
}

/// Asks a node without `[http]`, whose API says the same.
async fn ask_api(api: &Api) -> anyhow::Result<()> {
    if api.tls.is_some() || !api.access.is_open() {
        bail!(
            "the configuration has no [http] section, and the API needs TLS or authentication: \
             add [http], which listens on loopback by default"
        );
    }
    let target = ApiTarget::plain(reachable(api.listen).into());
    match ApiClient::connect(target).await?.is_serving().await? {
        true => print("ready\n"),
        false => bail!("not ready (add [http] to the configuration to see the reason)"),
    }
}

/// Succeeds at the first node that is ready.
async fn ask_any(addresses: &[ApiAddress]) -> anyhow::Result<()> {
    if let [address] = addresses {
        return ask(address).await;
    }
    let mut reasons = String::new();
    for address in addresses {
        match ask(address).await {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push_str(&format!("\n  {address}: {}", error.root_cause())),
        }
    }
    bail!("no node in --http is ready:{reasons}")
}

async fn ask(address: &ApiAddress) -> anyhow::Result<()> {
    let response = http_client::get(address.clone(), "/readyz")
        .await
        .with_context(|| {
            format!(
                "cannot get {address}/readyz (check that the node runs and has [http], or pass --config FILE)"
            )
        })?;
    let body = response.body.trim();
    match response.status {
        200 => print("ready\n")?,
        503 => bail!("not ready: {body}"),
        status => bail!("{address}/readyz answers with status {status}"),
    }
    Ok(())
}
