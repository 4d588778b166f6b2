//! Publishes this node's declarations, and applies those of the [`Majority`] (contract L6).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::desired_rows::RegistrationError;
use super::fingerprints::FingerprintKey;
use super::majority::{
    Elector, MAX_ELECTORS, Majority, NameVote, Rulings, Standing, has_unkeyed_marks,
};
use super::scrub::{UnkeyedMarks, scrub};
use super::shared_key::SharedKey;
use crate::cluster::Core;
use crate::pb::peer as pb;
use crate::pb::peer::declarations_client::DeclarationsClient;
use crate::raft::wire::ChannelKind;
use crate::table::{AwayEntry, TableCommand};
use crate::timers::HELLO_TIMEOUT;
use crate::{DomainKey, Incarnation, Name, NodeId, OnNoQuorum, PeerAddress};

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
    /// The entries that the table lacks.
    unpublished: watch::Sender<Vec<AwayEntry>>,
    /// Set once this node has asked the others for their key.
    has_key: watch::Sender<bool>,
    /// Whether a running node seems to use another key.
    keys_differ: watch::Sender<bool>,
    unkeyed: watch::Sender<UnkeyedMarks>,
}

struct Tally {
    majority: Majority,
    shared: SharedKey,
    rulings: Rulings,
    apply: Box<dyn Fn(&Rulings) + Send>,
    /// Unchanged while `rulings` is current.
    changes: watch::Receiver<()>,
}

/// What the table shows of the declarations.
struct Census {
    /// The first members, voters before learners.
    electors: Vec<Elector>,
    hour: u64,
    keys_differ: bool,
    has_unkeyed: bool,
}

impl DeclaredNames {
    pub(super) fn new(core: Core) -> Self {
        let tally = Tally {
            majority: Majority::default(),
            shared: SharedKey::default(),
            rulings: Rulings::new(),
            apply: Box::new(|_| {}),
            changes: core.replica.declaration_changes(),
        };
        Self {
            core,
            missing: Arc::default(),
            tally: Arc::new(Mutex::new(tally)),
            unpublished: watch::Sender::default(),
            has_key: watch::Sender::default(),
            keys_differ: watch::Sender::default(),
            unkeyed: watch::Sender::default(),
        }
    }

    /// Replaces this node's declarations. Calls `apply` now, and whenever the rulings change.
    /// `derived_key` comes from the cluster secret, if there is one.
    pub fn declare(
        &self,
        own: BTreeMap<DomainKey, NameVote>,
        derived_key: Option<[u8; 32]>,
        apply: impl Fn(&Rulings) + Send + 'static,
    ) {
        let mut tally = self.tally.lock();
        tally.shared.configure(derived_key.map(FingerprintKey));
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

    /// Whether this node has asked the others for the key that it needs to compare secrets.
    #[must_use]
    pub fn has_key(&self) -> bool {
        *self.has_key.borrow()
    }

    /// Waits until the node has an `incarnation`, and so a current table, and [a key](Self::has_key).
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
        let joined = async {
            self.until_keyed().await;
            incarnation.wait_for(Option::is_some).await.is_ok()
        };
        let has_joined = tokio::select! {
            biased;
            joined = joined => joined,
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

    /// Does all background work. Never returns.
    pub(super) async fn run(&self) {
        let scrub = scrub(&self.core, self.unkeyed.subscribe());
        tokio::join!(biased; self.follow(), self.share_key(), self.publish(), scrub);
    }

    /// This node's key, for a peer.
    pub(crate) fn shared_key(&self) -> Option<pb::FingerprintKey> {
        self.tally.lock().shared.message()
    }

    /// Adopts a peer's key if it outranks this node's, and returns whether it did.
    pub(crate) fn offer_key(&self, key: Option<pb::FingerprintKey>) -> bool {
        self.change_key(|shared| shared.receive(key))
    }

    fn change_key<T>(&self, change: impl FnOnce(&mut SharedKey) -> T) -> T {
        let mut tally = self.tally.lock();
        let before = tally.shared.key;
        let outcome = change(&mut tally.shared);
        if tally.shared.key != before && self.recount(&mut tally) {
            (tally.apply)(&tally.rulings);
        }
        outcome
    }

    async fn until_keyed(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.has_key.subscribe().wait_for(|has_key| *has_key).await;
    }

    /// Agrees on a key with the running nodes: after joining, and whenever one seems to use another.
    async fn share_key(&self) {
        let (core, mut keys_differ) = (&self.core, self.keys_differ.subscribe());
        let boot = || {
            core.replica
                .read(|state| state.table.node(core.id()).map(|row| row.boot))
        };
        // Cannot fail: the replica holds the sender.
        let _ = core
            .replica
            .applied()
            .wait_for(|_| boot() > Some(core.last_boot))
            .await;
        let mut random = FingerprintKey::default();
        for part in random.0.as_chunks_mut().0 {
            match core.environment.random() {
                Ok(number) => *part = number.to_le_bytes(),
                Err(error) => return core.fail(format!("cannot get random numbers: {error}")),
            }
        }
        let revision = core.replica.read(|state| state.revision());
        self.change_key(|shared| shared.propose(revision, random));
        loop {
            self.exchange_keys().await;
            // Pauses while the same difference lasts.
            let _ = timeout(HELLO_TIMEOUT, keys_differ.wait_for(|differ| !differ)).await;
            let _ = keys_differ.wait_for(|differ| *differ).await;
        }
    }

    async fn exchange_keys(&self) {
        let (core, key) = (&self.core, self.shared_key());
        let mut peers = core.replica.routes().nodes();
        peers.retain(|(id, _)| *id != core.id());
        let calls = peers.into_iter().map(|(id, node)| {
            let (header, key) = (Some(core.identity.header(id.0)), key.clone());
            let peer = PeerAddress {
                address: node.address.to_string(),
                name: Some(node.name.to_string()),
            };
            timeout(HELLO_TIMEOUT, async move {
                let mut client =
                    DeclarationsClient::new(core.channel(peer, ChannelKind::Control).ok()?);
                let response = client.exchange_key(pb::ExchangeKeyRequest { header, key });
                response.await.ok()?.into_inner().key
            })
        });
        let mut calls: FuturesUnordered<_> = calls.collect();
        while let Some(response) = calls.next().await {
            // Logins need not wait for a silent node once another has supplied its key.
            if self.offer_key(response.ok().flatten()) {
                self.settle_key();
            }
        }
        self.settle_key();
    }

    fn settle_key(&self) {
        if !self.has_key() {
            self.change_key(SharedKey::prefer_derived);
            self.has_key.send_replace(true);
            self.tally.lock().changes.mark_changed();
            self.update();
        }
    }

    /// Follows the table. Never returns.
    async fn follow(&self) {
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
    async fn publish(&self) {
        self.until_keyed().await;
        let mut unpublished = self.unpublished.subscribe();
        // `wait_for` cannot fail, because `self` holds the sender.
        while unpublished
            .wait_for(|entries| !entries.is_empty())
            .await
            .is_ok()
        {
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
        tally.majority.set_key(tally.shared.key);
        let Census {
            electors,
            hour,
            keys_differ,
            has_unkeyed,
        } = self.census(&tally.shared.key);
        let unpublished = tally.majority.unpublished(&electors, hour);
        self.unkeyed.send_replace(match has_unkeyed {
            true => UnkeyedMarks::Present,
            false if self.has_key() && !keys_differ && unpublished.is_empty() => {
                UnkeyedMarks::Absent
            }
            false => UnkeyedMarks::Unknown,
        });
        self.keys_differ.send_replace(keys_differ);
        self.unpublished.send_replace(unpublished);
        let rulings = tally.majority.rulings(&electors);
        let mut missing = BTreeSet::new();
        for name in rulings.keys().filter(|name| !tally.majority.is_own(name)) {
            missing.extend(Name::of_prefix(name.clone()).domains(&self.core.config.hosts));
            missing.insert(name.clone());
        }
        *self.missing.write() = missing;
        std::mem::replace(&mut tally.rulings, rulings) != tally.rulings
    }

    fn census(&self, key: &FingerprintKey) -> Census {
        let is_leader = self.core.is_leader();
        self.core.replica.read(|state| {
            let (table, membership) = (&state.table, &state.membership);
            let mut members: Vec<_> = membership.nodes().collect();
            // A member that has never joined counts only if it replaces a node that did.
            members.retain(|(id, member)| {
                let id = NodeId(**id);
                let is_known = id == self.core.id() || table.node(id).is_some();
                !table.is_removed(id)
                    && (is_known || !table.away.declarations(&member.name).is_empty())
            });
            members.sort_by_key(|(id, member)| {
                (
                    membership.voter_ids().all(|voter| voter != **id),
                    &member.name,
                )
            });
            let mut census = Census {
                electors: Vec::new(),
                hour: table.away.hour(),
                keys_differ: false,
                has_unkeyed: has_unkeyed_marks(&table.away),
            };
            for (id, member) in members.into_iter().take(MAX_ELECTORS) {
                let is_down = table
                    .node(NodeId(*id))
                    .is_none_or(|row| row.incarnation.is_none());
                let standing = if member.name == self.core.config.node {
                    Standing::Own
                } else if is_leader && is_down {
                    Standing::Represented
                } else {
                    Standing::Other
                };
                let elector = Elector::read(&table.away, &member.name, standing, key);
                census.keys_differ |= standing == Standing::Other
                    && !is_down
                    && !elector.is_readable
                    && elector.seal.is_some();
                census.electors.push(elector);
            }
            census
        })
    }
}
