//! A node's memory use and metrics.

use std::fs;

use anyhow::{Context, Result};
use switchyard_tests::{Node, http};

/// Resident memory of a node, in KiB.
pub(super) fn resident(node: &Node) -> Result<u64> {
    status(node, "VmRSS:")
}

/// The peak of [`resident`].
pub(super) fn peak(node: &Node) -> Result<u64> {
    status(node, "VmHWM:")
}

fn status(node: &Node, field: &str) -> Result<u64> {
    let pid = node.pid().context("it does not run")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with(field));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(number.context("no such field")?.parse()?)
}

/// The value of a metric without labels.
pub(super) fn metric(node: &Node, name: &str) -> Result<u64> {
    let (_, page) = http::get(node.config().http, "/metrics")?;
    let line = page.lines().find_map(|line| line.strip_prefix(name));
    Ok(line.with_context(|| format!("no {name}"))?.trim().parse()?)
}

/// The stanzas that all listeners have read.
pub(super) fn stanzas_read(node: &Node) -> Result<u64> {
    let (_, page) = http::get(node.config().http, "/metrics")?;
    let lines = page
        .lines()
        .filter(|it| it.starts_with("switchyard_stanzas_in_total{"));
    lines
        .map(|it| Ok(it.rsplit(' ').next().unwrap_or_default().parse::<u64>()?))
        .sum()
}
