//! After the faults of a round, checks that all nodes apply each domain's policy and that all instances get iq results.

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, TIMEOUT, eventually};

use super::accounts::Accounts;
use super::people::INSTANCES;
use super::policy::{Policy, Probe};

const PROBER: &str = "prober.example";
/// Enough that a hash does not put all on one instance by chance.
const USERS: usize = 24;

pub(crate) fn check(
    cluster: &Cluster,
    accounts: &Accounts,
    domains: &[(String, Policy)],
) -> Result<()> {
    let since = accounts.now();
    for (domain, policy) in domains {
        eventually(
            &format!("iq results at {domain} ({policy:?})"),
            TIMEOUT,
            || {
                let served = accounts.instances_with_result(domain, since);
                ensure!(served >= INSTANCES, "only {served} instances got one");
                Ok(())
            },
        )?;
    }
    let probers = cluster
        .iter()
        .map(|node| eventually("the prober to connect", TIMEOUT, || node.connect(PROBER)));
    let mut probers = probers.collect::<Result<Vec<_>>>()?;
    for (domain, policy) in domains {
        // Links may still be reconnecting after the last fault.
        eventually(
            &format!("{domain} to follow {policy:?}"),
            2 * TIMEOUT,
            || {
                let active = active_nodes(cluster, domain)?;
                let mut sent = Vec::new();
                for (node, prober) in probers.iter_mut().enumerate() {
                    for (from, to) in (0..USERS).flat_map(|user| [(user, user), (user, user + 1)]) {
                        let flow = accounts.begin(PROBER, domain);
                        let id =
                            format!("{}.{flow}.{}", accounts.round, accounts.send(flow, false));
                        accounts.end([flow]);
                        prober.send(&format!(
                        "<message from='u{from}@{PROBER}/{flow}' to='u{to}@{domain}/{flow}' id='{id}'><body/></message>"
                    ))?;
                        sent.push((Probe { node, from, to }, flow));
                    }
                }
                let outcomes: Vec<_> = eventually("the probes to arrive", TIMEOUT / 6, || {
                    let outcomes = sent
                        .iter()
                        .map(|(probe, flow)| Some((*probe, accounts.receiver(*flow)?)));
                    outcomes.collect::<Option<_>>().context("some are missing")
                })?;
                policy.check(&outcomes, &active)
            },
        )?;
    }
    Ok(())
}

/// The node of each active instance in the registry.
fn active_nodes(cluster: &Cluster, domain: &str) -> Result<Vec<usize>> {
    let listing = cluster[0].query(&["components", "--linearizable", "--domain", domain])?;
    let rows = listing["components"].as_array().context("no components")?;
    ensure!(rows.len() == INSTANCES, "the registry lists {rows:?}");
    // Such an instance keeps its role and share until `hold` ends.
    let awaited = listing["awaited"].as_array().context("no awaited list")?;
    ensure!(awaited.is_empty(), "the registry awaits {awaited:?}");
    let active = rows.iter().filter(|row| row["role"] == "active");
    active
        .map(|row| {
            cluster
                .iter()
                .position(|node| row["node"] == node.name())
                .context("unknown node")
        })
        .collect()
}
