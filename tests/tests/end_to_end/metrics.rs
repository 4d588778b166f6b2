//! Checks a node's metrics against the reference, the dashboard and the alerts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, http};

const REFERENCE: &str = "docs/reference/metrics.md";
const NAMING: [&str; 4] = [
    REFERENCE,
    "deploy/grafana/switchyard.json",
    "deploy/prometheus/alerts.yml",
    "deploy/prometheus/alerts_test.yml",
];

#[test]
fn contract_a4_dashboard_alerts_and_reference_name_the_metrics_that_there_are() -> Result<()> {
    let read =
        |file| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file));
    Cluster::start(1)?.run(|cluster| {
        let (_, page) = http::get(cluster[0].config().http, "/metrics")?;
        let existing = names(&page);
        for file in NAMING {
            let text = read(file)?;
            let named = names(&text);
            let unknown: Vec<_> = named.difference(&existing).collect();
            ensure!(named.len() > 10, "{file} names hardly any metric");
            ensure!(
                unknown.is_empty(),
                "{file} names {unknown:?}, which no node has"
            );
        }
        let reference = read(REFERENCE)?;
        for family in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let (name, kind) = family.split_once(' ').context("a metric without a type")?;
            let row = format!("| `{name}` | {kind} |");
            ensure!(reference.contains(&row), "{REFERENCE} lacks the row {row}");
        }
        Ok(())
    })
}

fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    words
        .filter(|word| word.starts_with("switchyard_") || word.starts_with("process_"))
        .collect()
}
