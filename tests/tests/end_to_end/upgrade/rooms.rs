//! Room joins across a rolling upgrade (contract J).

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, switchyard};

use super::release::Release;
use crate::rooms::scene::play_on;
use crate::rooms::service::Model;

#[test]
#[ignore = "needs a release: tests/upgrade/run"]
fn contract_j1_j3_an_upgrade_keeps_joins_and_forgets_their_passwords() -> Result<()> {
    let (release, mut cluster) = (Release::from_environment()?, Cluster::prepare(3)?);
    for node in cluster.iter_mut() {
        node.install(&release.binary);
    }
    play_on(cluster, "standby", |scene| {
        let mut service = scene.populate(2, &["zoe", "amy"])?;
        for node in 0..3 {
            if node == 2 {
                scene.join_with_password(&service, "bob")?;
                scene.wait_for_record(3)?;
            }
            ensure!(scene.cluster[node].terminate()?.success());
            scene.cluster[node].install(switchyard()?);
            scene.cluster.start_all()?;
            scene.wait_for_uplink()?;
            if node < 2 {
                // The joins move to the upgraded node, and back to a released one.
                for next in [node, 2] {
                    drop(service);
                    service = scene.connect(next, Model::default())?;
                    scene.expect_replay(&service, &["zoe", "amy"])?;
                }
            }
        }
        let service = scene.connect(2, Model::default())?;
        service.expect(&["room: zoe joins", "room: amy joins", "vault: bob leaves"])?;
        scene.expect(&[
            "zoe: is room/zoe",
            "amy: is room/amy",
            "bob: has lost vault/bob",
        ])?;
        scene.wait_for_record(2)?;
        scene.ensure_no_password()
    })
}
