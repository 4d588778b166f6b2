//! Peers whose TCP stops acknowledging (contract D1, F8, S11).

mod components;
mod cuts;
pub(crate) mod relay;
mod replicas;
mod servers;
mod silent_holders;
mod slow_lines;
mod uplinks;

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use switchyard_tests::{Cluster, Component, Node, SERVED_HOST};

const SENDER: &str = "sender.example";
const RECEIVER: &str = "receiver.example";
const LOST: [&str; 3] = ["lost0", "lost1", "lost2"];
/// Longer than a node needs to detect a silent host.
const SILENCE: Duration = Duration::from_secs(7);

/// Starts nodes whose component listeners have `options`.
fn start(count: usize, options: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in cluster.iter() {
        node.edit(|text| text.replace("hold = ", &format!("{options}\nhold = ")))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn send_lost(sender: &mut Component, to: &str) -> Result<()> {
    LOST.iter().try_for_each(|id| sender.send_message(to, id))
}

/// Bounces keep their order, so this also fails if an earlier, acknowledged stanza bounces.
fn receive_bounces(sender: &mut Component) -> Result<()> {
    for id in LOST {
        sender.receive_error(id, "remote-server-timeout", "wait")?;
    }
    Ok(())
}

fn wait_until_written(node: &Node, kind: &str, stanzas: usize) -> Result<()> {
    let row = json!({"kind": kind, "stanzas_out": stanzas});
    crate::diagnosis::connection(node, &["top"], &row).map(drop)
}

/// Fails if a stanza precedes the response to a ping.
fn receive_nothing(component: &mut Component) -> Result<()> {
    let own = component.domain();
    component.send(&format!(
        "<iq from='{own}' to='{SERVED_HOST}' type='get' id='ping'><ping xmlns='urn:xmpp:ping'/></iq>"
    ))?;
    let next = component.receive()?;
    ensure!(next.attribute("id") == "ping", "{next:?}");
    Ok(())
}
