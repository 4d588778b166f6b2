//! A member that has never joined has no say in what most nodes declare (contract L6).

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Cut, SECRET, TIMEOUT, eventually};

use super::stale::{KEYS, refuses, succeed};
use super::{IRC, reload, table};

#[test]
fn contract_l6_a_member_that_never_joined_changes_nothing_for_the_others() -> Result<()> {
    simulate!();
    Cluster::prepare_linked(4, "")?.run(|cluster| {
        // The fourth node responds to the others, but its own requests do not reach them.
        (0..3).for_each(|to| cluster.links().cut(3, to, Cut::Broken));
        cluster.iter_mut().try_for_each(|node| node.start())?;
        cluster[..3]
            .iter_mut()
            .try_for_each(|node| node.wait_ready())?;
        cluster[3].kill();

        let both = table(IRC, "['new', 'old']", KEYS);
        reload(&cluster[0], "", &both)?;
        reload(&cluster[1], "", &both)?;
        eventually("the reservation", TIMEOUT, || {
            refuses(&cluster[2], IRC, "", SECRET)
        })?;

        reload(&cluster[2], "", &both)?;
        let mut old = succeed(&cluster[2], IRC, "old")?;
        for node in &cluster[..2] {
            reload(node, &both, &table(IRC, "'new'", KEYS))?;
        }
        old.receive_stream_error("reset")?;
        let status = cluster[0].cluster(&["status"])?;
        ensure!(status.stdout.contains("cluster version 4"), "{status:?}");
        Ok(())
    })
}
