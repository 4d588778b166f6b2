//! The events of a standby pair say why each takeover happened (contract A8).

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::{TIMEOUT, eventually, http};

use super::{BOT, Copy};
use crate::connector::fixture::{Connector, replicas, start, wait_for};
use crate::events::expect;

#[test]
fn contract_a8_every_node_lists_logs_and_counts_each_takeover_once_with_its_cause() -> Result<()> {
    simulate!();
    start(3, &replicas("standby"))?.run(|cluster| {
        let mut first = Copy::start(cluster, &[0])?;
        let _bot = first.activated()?;
        let mut second = Copy::start(cluster, &[1])?;
        first.signal_command(Signal::KILL)?;
        let _bot = second.activated()?;
        wait_for(&cluster[2], BOT, "role", &["standby", "active"])?;
        second.connector.signal(Signal::TERM)?;
        let _bot = first.activated()?;
        let _third = Copy::start(cluster, &[2])?;
        first.connector.signal(Signal::KILL)?;

        let causes = [
            "on node2 took over from 127.0.0.1 on node1: its command was killed by signal 9",
            "on node1 took over from 127.0.0.1 on node2: its connector was stopped",
            "on node3 took over from 127.0.0.1 on node1: its connector d",
        ];
        for node in cluster.iter() {
            expect(node, "takeover", &causes)?;
            eventually("three lines and counts", TIMEOUT, || {
                ensure!(node.log().matches("Standby promoted").count() == 3);
                ensure!(http::metric(node.config().http, "switchyard_takeovers_total")? == 3);
                Ok(())
            })?;
            ensure!(!node.log().contains("closed by the component"));
        }
        expect(&cluster[0], "draining", &["its connector was stopped"])?;
        cluster[0].wait_for_log("its command was killed by signal 9 (SIGKILL)")
    })
}

#[test]
fn contract_a8_a_crash_loop_shows_its_exit_status_and_is_no_takeover() -> Result<()> {
    start(1, &replicas("standby"))?.run(|cluster| {
        let options = ["--domain", BOT, "--", "sh", "-c", "exit 3"];
        let _connector = Connector::start([cluster[0].config().spare], &options)?;
        eventually("two crashes", TIMEOUT, || {
            let shown = cluster[0]
                .switchyard(&["components", "--domain", BOT])?
                .stdout;
            ensure!(
                shown
                    .matches("  its command exited with status 3\n")
                    .count()
                    >= 2,
                "{shown}"
            );
            Ok(())
        })?;
        expect(&cluster[0], "takeover", &[]).map(drop)
    })
}
