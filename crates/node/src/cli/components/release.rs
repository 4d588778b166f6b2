//! `switchyard components release`.

use serde_json::json;
use switchyard_registry::cluster_api::ReleaseRequest;
use switchyard_registry::cluster_api::domains_client::DomainsClient;

use crate::cli::api_target::with_client;
use crate::cli::args::ReleaseArgs;
use crate::cli::exit::CommandError;
use crate::cli::output::{print, print_json};

/// Makes the cluster forget a domain that is away or reserved for a server. Fails if it was neither.
pub(super) fn run(args: &ReleaseArgs) -> Result<(), CommandError> {
    with_client(&args.api, async |client| {
        let (mut domains, domain) = (
            DomainsClient::new(client.channel()),
            args.domain.to_string(),
        );
        let request = domains.release(ReleaseRequest { domain });
        let released = client.call(request).await?.released;
        if args.api.json {
            return print_json(&json!({ "released": released }));
        }
        released
            .iter()
            .try_for_each(|domain| print(&format!("{domain} is released\n")))
    })
}
