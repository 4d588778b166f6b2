//! Machine-readable log formats.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::Cluster;
use switchyard_tests::os::TcpListener;

#[test]
fn every_line_is_json_from_start_to_exit_and_none_comes_from_a_library() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        cluster[0]
            .edit(|text| text.replace("\"info\"", "\"all\"") + "[log]\nformat = \"json\"\n")?;
        cluster.start_all()?;
        let node = &mut cluster[0];
        node.connect("a.example")?.close()?;
        node.terminate()?;
        let _taken = TcpListener::bind(node.config().api)?;
        node.start()?;
        node.wait_exit()?;

        let lines: Vec<Value> = node
            .log()
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?;
        ensure!(lines[0]["version"] == env!("CARGO_PKG_VERSION") && lines[0]["commit"].is_string());
        ensure!(lines.iter().any(|line| line["msg"] == "Component connected"
            && line["event"] == "component_connected"
            && line["domain"] == "a.example"));
        ensure!(lines.last().is_some_and(|last| last["level"] == "error"));
        for line in lines {
            let target = line["target"].as_str().context("no target")?;
            ensure!(target.starts_with("switchyard"), "{line}");
        }
        Ok(())
    })
}

#[test]
fn the_journal_gets_priorities_and_a_reload_changes_the_format() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let as_systemd = r#"export JOURNAL_STREAM=$(stat -Lc %d:%i /proc/$$/fd/2); exec "$@""#;
        cluster[0].run_by(["sh", "-c", as_systemd, "sh"].map(str::to_owned).into());
        cluster[0].edit(|text| text.replace("\"info\"", "\"warning\""))?;
        cluster.start_all()?;
        let node = &cluster[0];
        ensure!(
            node.log()
                .starts_with("<6>INFO Starting Switchyard version=")
        );
        node.reload(|text| text + "[log]\nformat = \"xml\"\n")?;
        node.wait_for_log("\n<3>ERROR Configuration not reloaded")?;
        ensure!(node.log().matches("<6>").count() == 1);
        node.reload(|text| {
            text.replace("\"xml", "\"logfmt")
                .replace("\"warning", "\"info")
        })?;
        node.wait_for_log(" level=info msg=\"Configuration reloaded\" ")?;
        node.wait_for_log("\n<6>time=")
    })
}
