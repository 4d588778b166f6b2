//! How a node divides its open-file limit, and what it does when that is reached.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_registry::registry_api::WatchRequest;
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_tests::{Cluster, Component, TIMEOUT, eventually};
use tonic::Code;

use crate::query::{block_on, channel, next};

/// The limits for components with 256 open files: without s2s, and with outbound s2s.
const WITHOUT_S2S: usize = 168;
const WITH_S2S: usize = 147;

#[test]
fn components_may_use_the_descriptors_of_s2s_until_a_reload_adds_it() -> Result<()> {
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].run_by(vec!["prlimit".to_owned(), "--nofile=256:256".to_owned()]);
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        node.wait_for_log(&format!("connections={WITHOUT_S2S}"))?;
        let mut components = (0..WITHOUT_S2S)
            .map(|number| node.connect(&format!("c{number}.example")))
            .collect::<Result<Vec<_>>>()?;

        node.edit(|text| text + "\n[s2s]\n")?;
        node.signal(Signal::HUP)?;
        node.wait_for_log(&format!("allows only {WITH_S2S} components"))?;
        node.wait_for_log("Configuration not reloaded")?;

        components
            .drain(WITH_S2S..)
            .try_for_each(Component::close)?;
        eventually("the reload to succeed", TIMEOUT, || {
            node.signal(Signal::HUP)?;
            ensure!(node.log().contains("Configuration reloaded"), "it has not");
            Ok(())
        })?;
        node.wait_for_log(&format!("connections={WITH_S2S}"))
    })
}

#[test]
fn contract_g3_a_new_watcher_is_refused_before_another_is_ended() -> Result<()> {
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].run_by(vec!["prlimit".to_owned(), "--nofile=256:256".to_owned()]);
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        block_on(async {
            let mut watches = Vec::new();
            let refusal = loop {
                let mut client = RegistryClient::new(channel(node).await?);
                let mut watch = match client.watch(WatchRequest::default()).await {
                    Ok(watch) => watch.into_inner(),
                    Err(status) => break status,
                };
                ensure!(next(&mut watch).await?.snapshot_end, "no snapshot");
                watches.push(watch);
            };
            ensure!(refusal.code() == Code::ResourceExhausted, "{refusal}");
            ensure!(watches.len() >= WITHOUT_S2S / 2, "{}", watches.len());

            // Other calls and components still find room, and end no watch either.
            node.query(&["components"])?;
            let _component = node.connect("a.example")?;
            for watch in &mut watches {
                ensure!(
                    next(watch).await?.changes.len() == 1,
                    "the login is missing"
                );
            }
            Ok(())
        })
    })
}
