//! What a node lists, compared with what is connected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::{Node, cli};

use super::connections::{Key, SUFFIX, is_exclusive};

/// The incarnation of each live node.
pub(super) type Incarnations = BTreeMap<usize, u64>;

/// The rows of `switchyard components --json` that end with [`SUFFIX`], each with its incarnation.
pub(super) struct Listing(Vec<(Key, u64)>);

impl Listing {
    pub(super) fn fetch(api: SocketAddr, options: &[&str]) -> Result<Self> {
        let api = api.to_string();
        let listed = cli::json(
            ["components", "--json", "--api", &api]
                .iter()
                .chain(options),
        )?;
        let mut rows = Vec::new();
        for row in listed["components"].as_array().context("no components")? {
            let fields = row["domain"].as_str().zip(read_node(row));
            let (domain, (node, incarnation)) = fields.with_context(|| format!("what is {row}"))?;
            if domain.ends_with(SUFFIX) {
                rows.push(((domain.to_owned(), node), incarnation));
            }
        }
        Ok(Self(rows))
    }

    /// It must have all of `connected`, and at most one owner for each exclusive name.
    pub(super) fn check_includes(&self, connected: &[Key]) -> Result<()> {
        let mut owned = BTreeSet::new();
        for ((domain, _), _) in &self.0 {
            ensure!(
                !is_exclusive(domain) || owned.insert(domain),
                "two owners of {domain}: {:?}",
                self.0
            );
        }
        for key in connected {
            let is_listed = self.0.iter().any(|(listed, _)| listed == key);
            ensure!(is_listed, "connected and not listed: {key:?}");
        }
        Ok(())
    }

    /// It must have each of `connected` once, and nothing else.
    pub(super) fn check_equals(&self, connected: &[Key]) -> Result<()> {
        let mut seen = BTreeSet::new();
        for (key, _) in &self.0 {
            ensure!(seen.insert(key), "listed twice: {key:?}");
            ensure!(connected.contains(key), "listed and not connected: {key:?}");
        }
        self.check_includes(connected)
    }

    pub(super) fn check_incarnations(&self, current: &Incarnations) -> Result<()> {
        for (key, incarnation) in &self.0 {
            ensure!(
                current.get(&key.1) == Some(incarnation),
                "{key:?} has the former incarnation {incarnation}: {current:?}"
            );
        }
        Ok(())
    }
}

/// The incarnations of all nodes, according to `node`.
pub(super) fn incarnations(node: &Node) -> Result<Incarnations> {
    let status = node.query(&["cluster", "status"])?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let nodes = nodes.iter().filter_map(read_node);
    Ok(nodes.filter(|(_, incarnation)| *incarnation > 0).collect())
}

/// The index and incarnation of a row's node.
fn read_node(row: &Value) -> Option<(usize, u64)> {
    let number: usize = row["node"].as_str()?.strip_prefix("node")?.parse().ok()?;
    Some((number - 1, row["incarnation"].as_u64()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_extra_repeated_or_stale_row_and_a_second_owner_are_found() {
        let listing = |domain: &str, nodes: &[usize]| {
            Listing(
                nodes
                    .iter()
                    .map(|node| ((domain.to_owned(), *node), 7))
                    .collect(),
            )
        };
        let connected = [0, 1].map(|node| ("shared".to_owned(), node));
        let right = listing("shared", &[0, 1]);
        right.check_equals(&connected).unwrap();
        for wrong in [&[0][..], &[0, 1, 2], &[0, 1, 1]] {
            listing("shared", wrong)
                .check_equals(&connected)
                .unwrap_err();
        }
        right.check_incarnations(&[(0, 7), (1, 7)].into()).unwrap();
        right
            .check_incarnations(&[(0, 7), (1, 8)].into())
            .unwrap_err();
        listing("exclusive", &[0, 1])
            .check_includes(&[])
            .unwrap_err();
    }
}
