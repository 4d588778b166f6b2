//! `switchyard components release`.

use serde_json::json;

use crate::cli::api_client::{ApiClient, block_on};
use crate::cli::api_target;
use crate::cli::args::ReleaseArgs;
use crate::cli::exit::CommandError;
use crate::cli::output::{print, print_json};

/// Makes the cluster forget a domain that is away or reserved for a server. Fails if it was neither.
pub(super) fn run(args: &ReleaseArgs) -> Result<(), CommandError> {
    let target = api_target::resolve(&args.api)?;
    Ok(block_on(async {
        let client = ApiClient::connect(target).await?;
        let released = client.release(args.domain.to_string()).await?;
        if args.api.json {
            return print_json(&json!({ "released": released }));
        }
        released
            .iter()
            .try_for_each(|domain| print(&format!("{domain} is released\n")))
    })?)
}
