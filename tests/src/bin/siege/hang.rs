//! A component hangs, and its sender may resume. Every stanza for it must bounce (contract B6).

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use switchyard_tests::{Component, NodeFault, TIMEOUT, eventually};

use super::accounts::Accounts;
use super::bounces::Class;
use super::stage::Stage;
use super::wire::reply_to_ping;

const STANZAS: usize = 5;

pub(crate) fn inject(stage: &Stage, accounts: &Accounts, rng: &mut Rng) -> Result<String> {
    // A node that fails loses the stanzas of a hung component.
    stage.service.wait_for_recovery();
    let cluster = &stage.cluster;
    let [from, to] = ["caller", "hung"].map(|it| format!("{it}{}.example", rng.u32(..)));
    let connector = &stage.connectors[rng.usize(..stage.connectors.len())];
    let mut sender = Component::connect(connector.address, &from)?;
    let own = eventually("the sender's node", TIMEOUT, || {
        let listing = cluster[0].query(&["components", "--domain", &from])?;
        let node = &listing["components"][0]["node"];
        cluster
            .iter()
            .position(|it| node == it.name())
            .context("it is not listed")
    })?;
    let node = if rng.bool() {
        own
    } else {
        rng.usize(..cluster.len())
    };
    let mut hung = eventually("the receiver to connect", TIMEOUT, || {
        cluster[node].connect(&to)
    })?;
    let ping = hung.receive()?;
    hung.send(&reply_to_ping(&ping).context("no ping")?)?;
    let mut open: BTreeSet<_> = (0..STANZAS).map(|it| it.to_string()).collect();
    open.iter()
        .try_for_each(|id| sender.send_message(&to, id))?;
    // The node acknowledges them meanwhile.
    thread::sleep(Duration::from_millis(rng.u64(1000..1500)));
    // The connector resumes after a reset, or after two seconds of silence.
    let outage = [0, 100, 2500, 3000][rng.usize(..4)];
    if outage > 0 {
        accounts.log.record(NodeFault::Other(own));
        stage.service.disturbed(|| {
            connector.sever(own);
            thread::sleep(Duration::from_millis(outage));
            connector.heal();
        });
        accounts.log.end_all();
    }
    let what = format!(
        "of {to} on node{}, sender on node{} severed for {outage}",
        node + 1,
        own + 1
    );
    let mut classes = BTreeSet::new();
    eventually(&format!("the bounces {what}"), TIMEOUT, || {
        while let Some(stanza) = sender.receive_within(Duration::ZERO)? {
            if stanza.stanza_error().is_some() && open.remove(stanza.attribute("id")) {
                classes.insert(Class::of(str::from_utf8(&stanza.raw)?));
            }
        }
        ensure!(open.is_empty(), "{open:?} have none");
        Ok(format!("{what}, bounced as {classes:?}"))
    })
}
