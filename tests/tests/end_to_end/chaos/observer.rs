//! Checks the registry's invariants while faults are in progress.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::{Instant, thread};

use super::ledger::{Connection, Ledger, Row, rows};
use super::visitors::is_exclusive;

const INTERVAL: Duration = Duration::from_millis(700);

/// Polls one node with linearizable reads. Every response must list all components of undisturbed
/// nodes, and at most one owner for each exclusive name.
pub(crate) fn observe(api: SocketAddr, ledger: &Ledger, is_over: &AtomicBool) -> Result<()> {
    while !is_over.load(Ordering::Relaxed) {
        let asked = Instant::now();
        // It may be dead, stopped, or without a quorum.
        if let Ok(listed) = rows(api, true) {
            check_owners(&listed)?;
            for connection in ledger.lasting(asked) {
                ensure!(
                    has(&listed, &connection),
                    "connected and not listed: {connection:?}"
                );
            }
        }
        thread::sleep(INTERVAL);
    }
    Ok(())
}

fn check_owners(listed: &[Row]) -> Result<()> {
    let exclusive: Vec<&Row> = listed
        .iter()
        .filter(|row| is_exclusive(&row.domain))
        .collect();
    for (at, row) in exclusive.iter().enumerate() {
        let again = exclusive[at + 1..]
            .iter()
            .find(|other| other.domain == row.domain);
        ensure!(
            again.is_none(),
            "two owners of one name: {row:?} and {again:?}"
        );
    }
    Ok(())
}

fn has(listed: &[Row], connection: &Connection) -> bool {
    let node = name(connection.node);
    let is_it = |row: &Row| row.domain == connection.domain && row.node == node;
    listed.iter().any(is_it)
}

fn name(node: usize) -> String {
    format!("node{}", node + 1)
}
