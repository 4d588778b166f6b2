//! A long namespace costs its length once, however many names use it (contract G3).

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Component, SECRET};

use crate::usage::peak;

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g3_a_long_namespace_is_not_copied_for_each_use() -> Result<()> {
    let _turn = crate::undisturbed();
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].configure(|config| {
        let (ip, port) = (config.spare.ip(), config.spare.port());
        config.more = format!(
            "[[listen.component]]\nip_address = '{ip}'\nport = {port}\npassword = '{SECRET}'\nrejoin = true\n"
        );
    })?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        let (room, mut users) = (
            Component::connect(node.config().spare, "muc.test")?,
            node.connect("users.test")?,
        );
        // The test's parser would copy the namespace too.
        let _room = room.into_socket();
        let namespace = "n".repeat(100_000);
        let attributes: String = (0..1000).map(|it| format!(" p:a{it}=''")).collect();
        let before = peak(node)?;
        for payload in [
            format!("<a xmlns='{namespace}'>{}</a>", "<b/>".repeat(2000)),
            format!("<a xmlns:p='{namespace}&#110;'{attributes}/>"),
        ] {
            users.send(&format!(
                "<presence from='u@users.test' to='r@muc.test/n'>{payload}</presence>"
            ))?;
            users.send_message("users.test", "routed")?;
            users.receive_message("routed")?;
            let growth = peak(node)? - before;
            ensure!(growth < 32 * 1024, "{growth} KiB");
        }
        Ok(())
    })
}
