//! Per-process resource limits.

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::fleet::{self, VOTERS};

const LIMIT_LINE: &str = "Total connection limit for components";
/// Usable ephemeral ports from one address to one listener: Linux's default range, less a margin.
const PORTS: usize = 26_000;

/// Raises the open-file limit of this process and its children to the hard limit.
pub(crate) fn raise_open_files() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    )?)
}

/// How many components one process can connect to one node. Starts a node to read its limit.
pub(crate) fn components_per_node() -> Result<usize> {
    let mut cluster = fleet::prepare(VOTERS)?;
    let node = &mut cluster[0];
    node.start()?;
    node.wait_for_log(LIMIT_LINE)?;
    let log = node.log();
    node.kill();
    let line = log.lines().find(|line| line.contains(LIMIT_LINE));
    let limit = line.and_then(|line| line.split_once(" connections=")?.1.split(' ').next());
    let limit: usize = limit
        .context("the node logs no connection limit")?
        .parse()?;
    Ok(limit.min(PORTS))
}
