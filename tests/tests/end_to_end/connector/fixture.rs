//! Helpers that the tests of the connector share.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
pub(super) use switchyard_tests::Connector;
use switchyard_tests::{Cluster, Component, Node, SECRET, TIMEOUT, eventually};

/// Starts `count` nodes, each with a listener on its spare port that has these `keys`.
pub(super) fn start(count: usize, keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    start_prepared(&mut cluster, keys)?;
    Ok(cluster)
}

pub(super) fn start_prepared(cluster: &mut Cluster, keys: &str) -> Result<()> {
    add_listener(cluster, keys)?;
    cluster.start_all()
}

/// Gives each node a listener on its spare port that has these `keys`.
pub(super) fn add_listener(cluster: &mut Cluster, keys: &str) -> Result<()> {
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\npassword = '{SECRET}'\n{keys}\n"
            );
        })?;
    }
    Ok(())
}

/// The keys of a listener for several instances. The long `hold` keeps a slow machine from ending an instance.
pub(super) fn replicas(policy: &str) -> String {
    format!("conflict_behaviour = 'share'\nbalance = '{policy}'\nhold = 30000")
}

/// The keys that the guides recommend for a gateway.
pub(super) fn recommended() -> String {
    format!(
        "{}\nping_timeout = 10000\nrejoin = true",
        replicas("standby")
    )
}

/// Waits until `node` lists exactly these values of `field` for the instances of `domain`. Returns the rows.
pub(super) fn wait_for(
    node: &Node,
    domain: &str,
    field: &str,
    values: &[&str],
) -> Result<Vec<Value>> {
    eventually(&format!("{field} of {domain}"), TIMEOUT, || {
        let listed = node.query(&["components", "--domain", domain])?;
        let rows = listed["components"].as_array().context("no rows")?;
        ensure!(rows.iter().map(|it| &it[field]).eq(values), "{rows:?}");
        Ok(rows.clone())
    })
}

/// Sends a message each way, and checks that it is the next stanza to arrive.
pub(super) fn talk(one: &mut Component, other: &mut Component, body: &str) -> Result<()> {
    one.send_message(other.domain(), body)?;
    other.receive_message(body)?;
    other.send_message(one.domain(), body)?;
    one.receive_message(body).map(drop)
}
