//! `switchyard status`: whether each domain works (contract A9).

use anyhow::{Context, anyhow};

use super::api_client::{ApiClient, block_on};
use super::api_target;
use super::args::ApiArgs;
use super::exit::CommandError;
use super::output::{TextTable, paragraph, print, print_json};
use crate::admin::overview::DomainSummary;
use crate::admin::status::DomainState;
use crate::admin::status::proto::{DomainsRequest, DomainsResponse};

/// Prints the domains, and then the cluster's problems. Fails if a configured domain is down.
pub(crate) fn run(args: &ApiArgs) -> Result<(), CommandError> {
    let target = api_target::resolve(args)?;
    let status = block_on(async {
        let client = ApiClient::connect(target).await?;
        let status = client.domains(DomainsRequest::default()).await?;
        status.with_context(|| {
            format!(
                "the node at {} has no status of domains: it runs an older version, or this is not its API port",
                client.address()
            )
        })
    })?;
    match args.json {
        true => print_json(&status)?,
        false => print(&describe(&status))?,
    }
    let mut down = status.domains;
    down.retain(|it| it.configured && it.level() == DomainState::Down);
    match &down[..] {
        [] => Ok(()),
        [only] => Err(anyhow!("{} is down", only.domain).into()),
        several => Err(anyhow!("{} domains are down", several.len()).into()),
    }
}

fn describe(status: &DomainsResponse) -> String {
    let mut table = TextTable::new(with_last(DomainSummary::HEADINGS.map(|it| it.0), "PROBLEM"));
    for DomainSummary { cells, why, .. } in status.domains.iter().map(DomainSummary::new) {
        // A reason may quote a server or a connector.
        let why = why.replace(char::is_control, " ");
        table.push(with_last(
            cells,
            if why.is_empty() { "-".to_owned() } else { why },
        ));
    }
    let table = match status.domains.is_empty() {
        true => "no domain is configured or connected\n".to_owned(),
        false => table.to_string(),
    };
    let problems = status.problems.iter().map(|it| paragraph("problem: ", it));
    let warnings = status.warnings.iter().map(|it| paragraph("warning: ", it));
    let findings: String = problems.chain(warnings).collect();
    let gap = if findings.is_empty() { "" } else { "\n" };
    format!("{table}{gap}{findings}")
}

fn with_last<T>([a, b, c, d, e, f]: [T; 6], last: T) -> [T; 7] {
    [a, b, c, d, e, f, last]
}
