//! How a node divides its open-file limit, and what it does when that is reached.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::{Cluster, Component, TIMEOUT, eventually};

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
