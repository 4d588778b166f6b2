//! Probes the peer ports of unreachable holders, once for all of their uplinks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use switchyard_registry::{NodeId, Registry};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::instances::refuses_connections;
use crate::task::spawn;
use crate::timers::NODE_PROBE_INTERVAL;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

type Refusal = BoxFuture<'static, ()>;

/// A node is probed for as long as an uplink waits for the result.
#[derive(Default)]
pub(super) struct Refusals(Mutex<BTreeMap<NodeId, WeakShared<Refusal>>>);

impl Refusals {
    /// Completes when the peer port of `node` refuses a connection. A timeout proves nothing, so the
    /// lease decides then.
    pub(super) fn of(&self, registry: &Registry, node: NodeId) -> Shared<Refusal> {
        let mut probes = self.0.lock();
        probes.retain(|_, probe| probe.upgrade().is_some_and(|it| it.peek().is_none()));
        if let Some(running) = probes.get(&node).and_then(WeakShared::upgrade) {
            return running;
        }
        let task = AbortOnDropHandle::new(spawn(until_refused(registry.clone(), node)));
        let refusal = task.map(drop).boxed().shared();
        probes.extend(refusal.downgrade().map(|probe| (node, probe)));
        refusal
    }
}

async fn until_refused(registry: Registry, node: NodeId) {
    loop {
        sleep(NODE_PROBE_INTERVAL).await;
        if refuses_connections(&registry, node, PROBE_TIMEOUT).await {
            return;
        }
    }
}
