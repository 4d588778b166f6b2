//! Publishes this node's declarations, and applies those of the [`Majority`] (contract L6).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::desired_rows::RegistrationError;
use super::majority::{Elector, MAX_ELECTORS, Majority, NameVote, Rulings, Standing};
use crate::cluster::Core;
use crate::table::{AwayEntry, TableCommand};
use crate::{ClusterVersion, DomainKey, Incarnation, Name, NodeId, OnNoQuorum};

const MAX_MARKS_PER_ENTRY: usize = 500;
/// Well below the hour for which the table keeps the marks of a node that has gone down.
const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
const MAX_COUNT_PAUSE: Duration = Duration::from_secs(1);
const WRITE_PAUSE: Duration = Duration::from_millis(20);

/// The names that this node and the others declare.
#[derive(Clone)]
pub struct DeclaredNames {
    core: Core,
    tally: Arc<Mutex<Tally>>,
    /// For [`Self::is_missing_here`], whose callers must not wait for `tally`.
    missing: Arc<RwLock<BTreeSet<DomainKey>>>,
    /// The same for [`Self::is_revoked_here`].
    revoked: Arc<RwLock<BTreeSet<DomainKey>>>,
    /// The entries that the table lacks.
    unpublished: watch::Sender<Vec<AwayEntry>>,
}

struct Tally {
    majority: Majority,
    rulings: Rulings,
    apply: Box<dyn Fn(&Rulings) + Send>,
    /// Unchanged while `rulings` is current.
    changes: watch::Receiver<()>,
}

impl DeclaredNames {
    pub(super) fn new(core: Core) -> Self {
        let tally = Tally {
            majority: Majority::default(),
            rulings: Rulings::new(),
            apply: Box::new(|_| {}),
            changes: core.replica.declaration_changes(),
        };
        Self {
            core,
            missing: Arc::default(),
            revoked: Arc::default(),
            tally: Arc::new(Mutex::new(tally)),
            unpublished: watch::Sender::default(),
        }
    }

    /// Replaces this node's declarations. Calls `apply` now, and whenever the rulings change.
    pub fn declare(
        &self,
        own: BTreeMap<DomainKey, NameVote>,
        apply: impl Fn(&Rulings) + Send + 'static,
    ) {
        let mut tally = self.tally.lock();
        tally.majority.declare(own);
        tally.apply = Box::new(apply);
        self.recount(&mut tally);
        (tally.apply)(&tally.rulings);
    }

    /// Applies the rulings of this node's copy of the table, unless that is done already.
    pub fn update(&self) {
        let mut tally = self.tally.lock();
        if tally.changes.has_changed().unwrap_or(false) && self.recount(&mut tally) {
            (tally.apply)(&tally.rulings);
        }
    }

    /// Whether most nodes declare `domain`, or its prefix, and this node does not.
    #[must_use]
    pub fn is_missing_here(&self, domain: &str) -> bool {
        self.missing.read().contains(domain)
    }

    /// Whether most nodes have removed every secret with which this node declares `domain`.
    #[must_use]
    pub fn is_revoked_here(&self, domain: &str) -> bool {
        self.revoked.read().contains(domain)
    }

    /// Waits until the node has an `incarnation`, and so a current table.
    ///
    /// # Errors
    ///
    /// When a registration would have failed for lack of a quorum.
    pub async fn until_current(
        &self,
        mut incarnation: watch::Receiver<Option<Incarnation>>,
    ) -> Result<(), RegistrationError> {
        let config = &self.core.config;
        let accepts_locally = config.on_no_quorum == OnNoQuorum::AcceptLocal;
        // A local registration needs the rest of the handshake's time.
        let limit = config.timings.propose / if accepts_locally { 8 } else { 1 };
        let has_joined = tokio::select! {
            biased;
            joined = incarnation.wait_for(Option::is_some) => joined.is_ok(),
            () = self.core.quorum.until_lost() => false,
            () = sleep(limit) => false,
        };
        (has_joined || accepts_locally)
            .then_some(())
            .ok_or(RegistrationError::NoQuorum)
    }

    /// Waits until the table has this node's declarations, or there is no quorum.
    pub async fn flush(&self) {
        let mut unpublished = self.unpublished.subscribe();
        tokio::select! {
            biased;
            _ = unpublished.wait_for(Vec::is_empty) => {}
            () = self.core.quorum.until_lost() => {}
        }
    }

    /// Follows the table. Never returns.
    pub(super) async fn follow(&self) {
        let mut changes = self.core.replica.declaration_changes();
        loop {
            let began = Instant::now();
            self.update();
            // Many declarations arrive as a series of entries, which need not each be counted.
            sleep((began.elapsed() * 4).min(MAX_COUNT_PAUSE)).await;
            if timeout(REFRESH_INTERVAL, changes.changed()).await.is_err() {
                self.tally.lock().changes.mark_changed();
            }
        }
    }

    /// Writes the entries that the table lacks. Never returns.
    pub(super) async fn publish(&self) {
        let mut unpublished = self.unpublished.subscribe();
        // `wait_for` cannot fail, because `self` holds the sender.
        while unpublished
            .wait_for(|entries| !entries.is_empty())
            .await
            .is_ok()
        {
            self.core.until_version(ClusterVersion::V2).await;
            self.update();
            let (entries, limit) = (
                unpublished.borrow().clone(),
                self.core.config.timings.propose,
            );
            for entries in entries.chunks(MAX_MARKS_PER_ENTRY) {
                let batch = TableCommand::Expected(entries.to_vec()).into();
                let mut applied = self.core.replica.applied();
                if let Err(error) = self.core.submit(&batch, Instant::now() + limit).await {
                    tracing::debug!(%error, "Failed to publish declarations");
                    let _ = timeout(limit, applied.changed()).await;
                    break;
                }
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    /// True if the rulings have changed.
    fn recount(&self, tally: &mut Tally) -> bool {
        tally.changes.mark_unchanged();
        let (electors, hour) = self.electors();
        self.unpublished
            .send_replace(tally.majority.unpublished(&electors, hour));
        let rulings = tally.majority.rulings(&electors);
        let mut missing = BTreeSet::new();
        for name in rulings.keys().filter(|name| !tally.majority.is_own(name)) {
            missing.extend(Name::of_prefix(name.clone()).domains(&self.core.config.hosts));
            missing.insert(name.clone());
        }
        *self.missing.write() = missing;
        let revoked = rulings
            .iter()
            .filter(|(name, ruling)| tally.majority.is_own(name) && ruling.revokes_all());
        *self.revoked.write() = revoked.map(|(name, _)| name.clone()).collect();
        std::mem::replace(&mut tally.rulings, rulings) != tally.rulings
    }

    /// The first members, voters before learners, and the table's hour.
    fn electors(&self) -> (Vec<Elector>, u64) {
        let is_leader = self.core.is_leader();
        self.core.replica.read(|state| {
            let (table, membership) = (&state.table, &state.membership);
            let mut members: Vec<_> = membership.nodes().collect();
            members.retain(|(id, _)| !table.is_removed(NodeId(**id)));
            members.sort_by_key(|(id, member)| {
                (
                    membership.voter_ids().all(|voter| voter != **id),
                    &member.name,
                )
            });
            let is_down = |id| table.node(id).is_none_or(|row| row.incarnation.is_none());
            let electors = members
                .iter()
                .take(MAX_ELECTORS)
                .map(|(id, member)| Elector {
                    node: member.name.clone(),
                    standing: if member.name == self.core.config.node {
                        Standing::Own
                    } else if is_leader && is_down(NodeId(**id)) {
                        Standing::Represented
                    } else {
                        Standing::Other
                    },
                    marks: BTreeMap::from_iter(table.away.declarations(&member.name)),
                });
            (electors.collect(), table.away.hour())
        })
    }
}
