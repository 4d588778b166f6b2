//! `switchyard status`: whether each domain works (contract A9).

use anyhow::anyhow;

use super::api_target::with_client;
use super::args::ApiArgs;
use super::exit::CommandError;
use super::output::{MAX_ROW_WIDTH, TextTable, paragraph, print, print_json, wrapped};
use crate::admin::overview::DomainSummary;
use crate::admin::status::proto::{DomainsRequest, DomainsResponse};
use crate::admin::verdict::DomainState;

/// The reasons get this many columns even beside a very long name.
const MIN_PROBLEM_WIDTH: usize = 40;
/// Further problems or warnings of the cluster are only counted.
const MAX_FINDINGS: usize = 10;

/// Prints the domains, and then the cluster's problems. Fails if a configured domain is down, or if
/// the node cannot tell.
pub(crate) fn run(args: &ApiArgs) -> Result<(), CommandError> {
    let status = with_client(args, async |client| {
        let request = DomainsRequest {
            only_domains: false,
            allow_unknown: true,
        };
        client.domains(request).await
    })?;
    match args.json {
        true => print_json(&status)?,
        false => print(&describe(&status))?,
    }
    if !status.why_unknown.is_empty() {
        return Err(anyhow!(status.why_unknown).into());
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
    let table = match status.domains.is_empty() {
        true if !status.why_unknown.is_empty() => "the domains are not known\n".to_owned(),
        true => "no domain is configured or connected\n".to_owned(),
        false => table(status),
    };
    let findings =
        findings("problem: ", &status.problems) + &findings("warning: ", &status.warnings);
    let gap = if findings.is_empty() { "" } else { "\n" };
    format!("{table}{gap}{findings}")
}

/// The shared columns, and the reasons, which continue on indented lines.
fn table(status: &DomainsResponse) -> String {
    let mut table = TextTable::new(DomainSummary::HEADINGS.map(|(heading, _)| heading));
    let mut reasons = vec!["PROBLEM".to_owned()];
    for DomainSummary { cells, why, .. } in status.domains.iter().map(DomainSummary::new) {
        table.push(cells);
        // A reason may quote a server or a connector.
        let why = why.replace(char::is_control, " ");
        reasons.push(if why.trim().is_empty() {
            "-".to_owned()
        } else {
            why
        });
    }
    let table = table.to_string();
    let widths = table.lines().map(|line| line.chars().count() + 2);
    let indent = widths.max().unwrap_or(0);
    let width = MAX_ROW_WIDTH.max(indent + MIN_PROBLEM_WIDTH);
    let rows = table.lines().zip(reasons);
    rows.map(|(line, why)| wrapped(&format!("{line:indent$}"), &why, width))
        .collect()
}

fn findings(label: &str, all: &[String]) -> String {
    let more = all.len().saturating_sub(MAX_FINDINGS);
    let more = (more > 0).then(|| format!("and {more} more: see \"switchyard cluster status\""));
    let shown = all.iter().take(MAX_FINDINGS).chain(&more);
    shown.map(|text| paragraph(label, text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::status::proto::DomainStatus;

    #[test]
    fn contract_a9_long_reasons_continue_under_their_column() {
        let row = |domain: &str, problems| DomainStatus {
            domain: domain.to_owned(),
            problems,
            ..DomainStatus::default()
        };
        let shown = describe(&DomainsResponse {
            domains: vec![
                row("a.test", vec!["reason ".repeat(80)]),
                row("b.test", Vec::new()),
            ],
            problems: vec!["differs".to_owned(); 1000],
            ..DomainsResponse::default()
        });
        for line in shown.lines().filter(|line| line.contains("reason")) {
            assert!(line.len() <= MAX_ROW_WIDTH, "{shown}");
            assert_eq!(line.find("reason"), shown.find("PROBLEM"), "{shown}");
        }
        assert_eq!(shown.matches("reason").count(), 80);
        assert!(
            shown.contains("\nb.test ") && shown.contains("and 990 more"),
            "{shown}"
        );
    }
}
