//! A member that has never joined keeps no feature off.

use anyhow::{Result, ensure};
use switchyard_registry::ClusterVersion;
use switchyard_tests::{Cluster, Cut, Host, SecondConnection};

use super::release::wait_for_cluster_version;
use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";

#[test]
fn contract_b4_a_member_that_never_joined_does_not_prevent_a_handover() -> Result<()> {
    let host = Host::start_with("", SecondConnection::KickOld)?;
    Cluster::prepare_linked(3, "")?.run(|cluster| {
        // The third node responds to the other initial members, but its own requests do not reach them.
        (0..2).for_each(|to| cluster.links().cut(2, to, Cut::Broken));
        for node in &mut cluster[..] {
            node.configure(|config| config.more = host.uplink(GATEWAY))?;
            node.start()?;
        }
        cluster[0].wait_ready()?;
        cluster[1].wait_ready()?;
        cluster[2].kill();
        wait_for_cluster_version(&cluster[0], ClusterVersion::CURRENT.0)?;
        host.wait_for(GATEWAY, 1)?;

        let holder = &cluster[holder(cluster)?];
        let drained = holder.cluster(&["drain", holder.name()])?;
        ensure!(drained.code == 0, "{drained:?}");
        host.wait_for(GATEWAY, 2)?;
        ensure!(host.gaps() == 0, "the uplink closed before it moved");
        Ok(())
    })
}
