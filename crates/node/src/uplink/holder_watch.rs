//! Finds out that the node with an uplink has failed, long before its lease expires (contract U1).
//!
//! Only the uplink moves. The node keeps its lease and its components, so a wrong verdict costs a move.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::system;
use switchyard_registry::keepalive::PEER_PING_INTERVAL;
use switchyard_registry::timers::election_timeout;
use switchyard_registry::{Registration, Registry};
use tokio::time::sleep;

use super::machine::{HolderFailure, RecordOwner};
use crate::instances::{ClusterView, refuses_connections};
use crate::task::spawn;
use crate::telemetry::meters::Meters;
use crate::timers::NODE_PROBE_INTERVAL;

/// The silence of a link after which the voters are asked. They need another second.
const MIN_SILENCE: Duration = Duration::from_millis(1750);

/// The latest verdict on one node. That is watched while an uplink keeps this.
pub(super) type Verdict = Mutex<Option<HolderFailure>>;

/// Watches each node once for all of its uplinks.
#[derive(Default)]
pub(super) struct HolderWatch(Mutex<BTreeMap<RecordOwner, Weak<Verdict>>>);

impl HolderWatch {
    /// Watches the node of `row` until the result is dropped.
    pub(super) fn watch(
        &self,
        row: Registration,
        observer: impl FnOnce() -> Observer,
    ) -> Arc<Verdict> {
        let (mut watched, owner) = (self.0.lock(), (row.node, row.incarnation));
        if let Some(running) = watched.get(&owner).and_then(Weak::upgrade) {
            return running;
        }
        watched.retain(|_, verdict| verdict.strong_count() > 0);
        let verdict = Arc::default();
        watched.insert(owner, Arc::downgrade(&verdict));
        spawn(observer().run(row, Arc::downgrade(&verdict)));
        verdict
    }

    pub(super) fn verdict(&self, owner: RecordOwner) -> Option<HolderFailure> {
        *self.0.lock().get(&owner)?.upgrade()?.lock()
    }
}

/// The handles with which a node is watched.
pub(super) struct Observer {
    pub(super) registry: Registry,
    pub(super) cluster: Arc<ClusterView>,
    pub(super) meters: Arc<Meters>,
}

impl Observer {
    async fn run(self, row: Registration, verdict: Weak<Verdict>) {
        let (registry, node) = (&self.registry, row.node);
        // Operators who expect longer pauses raise the election timeout.
        let election = registry.view(|view| election_timeout(&view.timings));
        let limit = MIN_SILENCE.max(election * 7 / 8);
        let link = || self.cluster.topology.link(&row);
        let heard = || link().map(|link| link.bytes_heard.get());
        let (mut silence, mut seen) = (Duration::ZERO, heard());
        loop {
            let was_open = self.cluster.is_connected(&row);
            // Adding up the pauses ignores the time for which this process was not running.
            sleep(NODE_PROBE_INTERVAL).await;
            silence = match std::mem::replace(&mut seen, heard()) == seen {
                true => silence + NODE_PROBE_INTERVAL,
                false => Duration::ZERO,
            };
            let is_open = self.cluster.is_connected(&row);
            if is_open {
                // The uplink moves before the link times out, which would date the gap.
                let since = system::now().checked_sub(silence);
                let since = since.filter(|_| silence > PEER_PING_INTERVAL);
                self.meters.events().note_contact(row.incarnation, since);
            }
            let (refuses, is_silent) = tokio::join!(
                async {
                    !was_open
                        && !is_open
                        && refuses_connections(registry, node, PEER_PING_INTERVAL).await
                },
                async { silence >= limit && registry.is_silent_to_majority(node).await },
            );
            let failure = match (refuses, is_silent && heard() == seen) {
                (true, _) => Some(HolderFailure::Exited),
                (_, true) => Some(HolderFailure::Silent),
                _ => None,
            };
            let Some(verdict) = verdict.upgrade() else {
                return;
            };
            if std::mem::replace(&mut *verdict.lock(), failure) != failure {
                self.cluster.invalidate();
            }
        }
    }
}
