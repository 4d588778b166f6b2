//! `--api A,B,C`.

use anyhow::{Result, ensure};
use switchyard_tests::os::TcpListener;
use switchyard_tests::{Cluster, TIMEOUT, cli, eventually};

#[test]
fn contract_a3_nodes_that_are_down_hang_or_are_not_ready_are_passed_over() -> Result<()> {
    simulate!();
    Cluster::start(1)?.run(|cluster| {
        let waiting = cluster.add_node(&[])?;
        cluster[waiting].start()?;
        cluster[waiting].wait_for_log("Listening")?;
        let hanging = TcpListener::bind("127.0.0.1:0")?;
        let (hangs, down) = (hanging.local_addr()?, cluster[0].config().spare);
        let (ready, waits) = (cluster[0].config().api, cluster[waiting].config().api);
        let ask = |api: &str| cli::run(["cluster", "status", "--json", "--api", api]);
        for (api, expected) in [
            (format!("{down},{hangs}, {waits},{ready}"), "node1"),
            (format!("{down},{waits}"), "node2"),
        ] {
            eventually("an answer", TIMEOUT, || {
                let output = ask(&api)?;
                let expected = format!("\"answered_by\": \"{expected}\"");
                ensure!(output.stdout.contains(&expected), "{output:?}");
                Ok(())
            })?;
        }
        let nobody = ask(&format!("{down},{hangs}"))?;
        let reasons = [
            format!("{down}: Connection refused"),
            format!("{hangs} did not answer"),
        ];
        let says_why = reasons.iter().all(|reason| nobody.stderr.contains(reason));
        ensure!(nobody.code == 1 && says_why, "{nobody:?}");
        ensure!(ask(&format!("{ready},,"))?.code == 2);
        Ok(())
    })
}
