//! Nodes that are too far apart for the default timings.

use std::time::Duration;

use anyhow::{Context, Result};
use switchyard_tests::{Cluster, Node, TIMEOUT, eventually};

use super::status::wait_for_status;

#[test]
fn a_long_round_trip_is_logged_with_settings_that_fix_it() -> Result<()> {
    simulate!();
    Cluster::prepare_linked(3, "")?.run(|cluster| {
        cluster.links().set_round_trip(Duration::from_millis(600));
        cluster.iter_mut().try_for_each(Node::start)?;
        let settings = eventually("the warning", TIMEOUT, || {
            let log = cluster[0].log();
            let (_, warning) = log
                .split_once("too long for cluster.heartbeat")
                .context("no warning")?;
            let (_, remedy) = warning.split_once("set ").context("no remedy")?;
            let (settings, _) = remedy.split_once(" in [cluster]").context("no settings")?;
            Ok(settings.replace(", ", "\n"))
        })?;
        wait_for_status(&cluster[0], 1, &["the round trip to"])?;
        for node in cluster.iter_mut() {
            node.kill();
            node.configure(|config| config.cluster_keys.clone_from(&settings))?;
        }
        cluster.start_all()?;
        let mut receiver = cluster[1].connect("b.example")?;
        cluster[0]
            .connect("a.example")?
            .send_message("b.example", "far")?;
        receiver.receive_message("far").map(drop)
    })
}
