//! How a node divides its open-file limit, and what it does when that is reached.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use switchyard_tests::{Cluster, Component, Listener, SECRET, TIMEOUT, eventually};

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

/// The receiver's TCP delays its last acknowledgement, and the node cannot keep a second descriptor
/// to read that after the close.
#[test]
fn contract_d1_a_node_without_descriptors_does_not_bounce_what_a_closing_connection_has_received()
-> Result<()> {
    Cluster::start(1)?.run(|cluster| {
        let (node, address) = (&cluster[0], cluster[0].listener(Listener::KickOld));
        let mut sender = node.connect("sender.example")?;
        let mut old = Component::connect(address, "a.example")?;
        let new = Component::open(address, "a.example", "")?;
        let pid = node.pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let limit = Rlimit {
            current: Some(3),
            maximum: Some(1024),
        };
        prlimit(Some(pid.context("no process")?), Resource::Nofile, limit)?;
        // Prompt replies make Linux delay its acknowledgements.
        for _ in 0..20 {
            old.send_message("sender.example", "request")?;
            sender.receive_message("request")?;
            sender.send_message("a.example", "response")?;
            old.receive_message("response")?;
        }
        let _new = new.authenticate(SECRET)?;
        old.receive_stream_error("conflict")?;
        drop(old);
        let bounce = sender.receive_within(Duration::from_secs(1))?;
        ensure!(bounce.is_none(), "{bounce:?}");
        Ok(())
    })
}
