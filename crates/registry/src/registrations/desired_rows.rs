//! Computes the changes that bring the table in line with this node's registrations.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use tokio::sync::oneshot;

use crate::table::{ComponentRow, Delta, FullRow, Loss, RegistryTable, RowChange, TableChange};
use crate::{
    DomainKey, Hold, InstanceRequest, Name, NewRegistration, NodeId, Placement, Policy,
    RegistrationId, Succession,
};

/// The registrations of this node's components, and the names for which the table may differ.
///
/// The table should have the latest registration of each name. Once that is released or refused,
/// the previous one is wanted again, so a failed newcomer changes nothing. Registrations with
/// `shares_node` are wanted in addition to the one before them.
///
/// Does no I/O: the reconciler submits what [`Self::next_proposal`] returns.
#[derive(Debug)]
pub(crate) struct DesiredRows {
    node: NodeId,
    /// The node's served hosts. Names that share a domain under them count as one (contract R4).
    hosts: BTreeSet<DomainKey>,
    names: BTreeMap<Name, NameEntry>,
    /// The names for which the table may differ, in the order in which they were marked.
    dirty: BTreeMap<DirtySeq, Name>,
    last_seq: DirtySeq,
    /// The number of requests so far, and of those that came before the last decided proposal.
    requests: u64,
    decided: u64,
}

/// Orders the dirty names: larger is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct DirtySeq(u64);

/// Receives the outcome of a registration.
pub(crate) type ReplySender = oneshot::Sender<Result<(), RegistrationError>>;

/// The changes for one log entry, and the dirty names that they cover.
#[derive(Debug, Default)]
pub(crate) struct Proposal {
    /// In the order in which they must be applied. Empty if the table is already correct.
    pub(crate) changes: Vec<RowChange>,
    /// Each name with the registrations that the proposal requests for it.
    names: Vec<(Name, Vec<RegistrationId>)>,
    /// [`DesiredRows::requests`] when it was made.
    requests: u64,
}

/// The local registrations of one name.
#[derive(Debug, Default)]
struct NameEntry {
    /// Sorted by id. Most names have one.
    locals: Vec<LocalRegistration>,
    /// The name's key in `dirty`, while it is dirty.
    dirty_seq: Option<DirtySeq>,
    /// The registrations and rows below this id agree, so a login need not compare them again.
    agreed_below: u64,
    /// The table has, or may get, a row of this node, which must be removed after the last release.
    may_have_row: bool,
    /// The released registrations whose instances are expected back.
    holds: Vec<(RegistrationId, Hold)>,
    /// Those of them whose rows may still be set aside. The table awaits no such row.
    aside: Vec<LocalRegistration>,
}

/// This node's rows of one name. They decide the outcome of a local registration:
///
/// | the table has | outcome |
/// |---|---|
/// | its row | accepted |
/// | a later row | superseded if pending; if accepted it stays, as the later one may end |
/// | no row or an earlier one, although it was proposed | refused |
///
/// A row without a local registration does not count, because it is about to be removed.
#[derive(Debug, Clone, Copy)]
struct TableView<'a> {
    /// This node's rows of the name.
    rows: &'a [ComponentRow],
    /// This node's newest row that overlaps the name (contract R4) and replaces older ones.
    latest: Option<RegistrationId>,
}

#[derive(Debug)]
struct LocalRegistration {
    /// What the next proposal for it contains.
    new: NewRegistration,
    placement: Placement,
    instance: Option<Box<InstanceRequest>>,
    /// Its row may be listed as draining, although the instance is not drained.
    was_set_aside: bool,
    /// `None` once the caller has been told that it holds the name.
    reply: Option<ReplySender>,
}

const MAX_NAMES_PER_ENTRY: usize = 512;
/// Enough to share the cost of a commit, and few enough that their tasks do not delay Raft's.
const MAX_UNDECIDED: u64 = 128;

// === requests from components ===

impl DesiredRows {
    /// Creates an empty set for a node that serves `hosts`.
    pub(crate) fn new(node: NodeId, hosts: BTreeSet<DomainKey>) -> Self {
        Self {
            node,
            hosts,
            names: BTreeMap::new(),
            dirty: BTreeMap::new(),
            last_seq: DirtySeq::default(),
            requests: 0,
            decided: 0,
        }
    }

    /// Adds a registration. Its outcome is sent to `reply`.
    pub(crate) fn request(
        &mut self,
        new: NewRegistration,
        placement: Placement,
        instance: Option<InstanceRequest>,
        reply: ReplySender,
    ) {
        let (name, id) = (new.name.clone(), new.id);
        let entry = self.names.entry(name.clone()).or_default();
        let at = entry.locals.partition_point(|other| other.new.id < new.id);
        let reply = Some(reply);
        let local = LocalRegistration {
            new,
            placement,
            instance: instance.map(Box::new),
            was_set_aside: false,
            reply,
        };
        if entry.locals.is_empty() {
            entry.locals.reserve_exact(1);
        }
        entry.locals.insert(at, local);
        if self.dirty.is_empty() {
            self.decided = self.requests;
        }
        self.requests += 1;
        self.mark_dirty_from(name, id);
    }

    /// Whether a new request would be part of the next proposal, or of the one after it. A request
    /// that has timed out still counts, so that only the cluster's progress makes room.
    pub(crate) fn has_room(&self) -> bool {
        self.dirty.is_empty()
            || self.dirty.len() < MAX_NAMES_PER_ENTRY
                && self.requests - self.decided < MAX_UNDECIDED
    }

    /// The number of requests so far.
    pub(crate) const fn requests(&self) -> u64 {
        self.requests
    }

    /// Marks a registration as draining.
    pub(crate) fn drain(&mut self, name: &Name, id: RegistrationId) {
        if let Some(local) = self.names.get_mut(name).and_then(|entry| entry.find(id)) {
            (local.placement.is_draining, local.was_set_aside) = (true, false);
            self.mark_dirty(name.clone());
        }
    }

    /// See [`crate::Registry::set_aside`].
    pub(crate) fn set_aside(&mut self, name: &Name, id: RegistrationId, is_aside: bool) {
        if let Some(local) = self.names.get_mut(name).and_then(|entry| entry.find(id)) {
            (local.placement.is_draining, local.was_set_aside) = (is_aside, true);
            self.mark_dirty(name.clone());
        }
    }

    /// Changes the hold of a registration that has an instance record.
    pub(crate) fn set_hold(&mut self, name: &Name, id: RegistrationId, hold_ms: u32) {
        if let Some(local) = self.names.get_mut(name).and_then(|entry| entry.find(id)) {
            local.new.hold_ms = hold_ms;
            self.mark_dirty(name.clone());
        }
    }

    /// Turns a pending successor into an independent instance.
    pub(crate) fn cancel_succession(&mut self, name: &Name, id: RegistrationId) {
        let local = self.names.get_mut(name).and_then(|entry| entry.find(id));
        if let Some(request) = local.and_then(|it| it.instance.as_mut())
            && matches!(request.succession, Succession::HeirTo(_))
        {
            request.succession = Succession::Any;
            self.mark_dirty(name.clone());
        }
    }

    /// Like [`Self::release`], but the instance is expected back.
    pub(crate) fn release_with_hold(&mut self, name: &Name, id: RegistrationId, hold: Hold) {
        if let Some(entry) = self.names.get_mut(name).filter(|entry| entry.has(id)) {
            entry.holds.push((id, hold));
            let is_aside =
                |local: &mut LocalRegistration| local.new.id == id && local.was_set_aside;
            entry.aside.extend(entry.locals.extract_if(.., is_aside));
        }
        self.release(name, id);
    }

    /// Removes a registration, whether pending or accepted.
    pub(crate) fn release(&mut self, name: &Name, id: RegistrationId) {
        let Some(entry) = self.names.get_mut(name) else {
            return;
        };
        // A resumption that timed out may still be committed, and must not end the instance.
        if let Some(failed) = entry.find(id).filter(|it| it.is_resuming()) {
            let hold = Hold::new(failed.new.hold_ms, true);
            entry.holds.push((id, hold));
        }
        entry.locals.retain(|local| local.new.id != id);
        if !entry.locals.is_empty() || entry.may_have_row {
            self.mark_dirty(name.clone());
        } else if let Some(dirty_seq) = self.names.remove(name).and_then(|entry| entry.dirty_seq) {
            self.dirty.remove(&dirty_seq);
        }
    }

    /// Accepts a pending registration for this node only, until the table has it too. Returns false
    /// if it is no longer pending.
    pub(crate) fn accept_locally(&mut self, name: &Name, id: RegistrationId) -> bool {
        let entry = self.names.get_mut(name);
        let local = entry.and_then(|entry| entry.find(id));
        local.filter(|it| !it.is_resuming()).is_some_and(|local| {
            let is_pending = local.reply.is_some();
            if is_pending {
                local.drop_token();
            }
            local.respond(Ok(()));
            is_pending
        })
    }

    /// Whether `id` is a pending or accepted registration of `name`.
    pub(crate) fn has(&self, name: &Name, id: RegistrationId) -> bool {
        let entry = self.names.get(name);
        entry.is_some_and(|entry| entry.has(id))
    }

    /// The number of names with a pending or accepted registration.
    pub(crate) fn len(&self) -> usize {
        self.names
            .values()
            .filter(|entry| !entry.locals.is_empty())
            .count()
    }

    /// The number of names that are accepted here but missing from the table.
    pub(crate) fn unpublished(&self, table: &RegistryTable) -> usize {
        let is_missing = |name: &&Name| {
            let view = TableView::of(name, table, self.node);
            let mut wanted = self
                .names
                .get(name)
                .into_iter()
                .flat_map(|entry| entry.wanted(view));
            wanted.any(|local| local.reply.is_none())
        };
        self.dirty.values().filter(is_missing).count()
    }
}

// === reconciliation with the table ===

impl DesiredRows {
    /// The changes for the next log entry. `None` if no name is dirty.
    pub(crate) fn next_proposal(&mut self, table: &RegistryTable) -> Option<Proposal> {
        let mut proposal = Proposal {
            requests: self.requests,
            ..Proposal::default()
        };
        for name in self.dirty.values().take(MAX_NAMES_PER_ENTRY) {
            let Some(entry) = self.names.get_mut(name) else {
                continue;
            };
            let view = TableView::of(name, table, self.node);
            let restorations = entry.aside.iter().filter_map(|it| it.restoration(view));
            proposal.changes.extend(restorations);
            let unwanted = entry.unwanted(view);
            proposal.changes.extend(unwanted.map(|id| {
                let hold = entry.holds.iter().find(|it| it.0 == id);
                RowChange::Unregister(name.clone(), id, hold.map(|it| it.1))
            }));
            proposal.names.push((
                name.clone(),
                entry.wanted(view).map(|it| it.new.id).collect(),
            ));
            proposal
                .changes
                .extend(entry.wanted(view).map(|it| it.change(view)));
            entry.may_have_row = true;
        }
        (!proposal.names.is_empty()).then_some(proposal)
    }

    /// Compares an applied proposal with the resulting `table`, and responds to pending
    /// registrations. Returns the accepted registrations that have lost their name.
    pub(crate) fn settle(
        &mut self,
        proposal: Proposal,
        table: &RegistryTable,
    ) -> Vec<(Name, RegistrationId)> {
        self.decided = self.decided.max(proposal.requests);
        let mut lost = Vec::new();
        for (name, requested) in proposal.names {
            let Some(entry) = self.names.get_mut(&name) else {
                continue;
            };
            let view = TableView::of(&name, table, self.node);
            let refused = entry.settle(&requested, view);
            lost.extend(refused.into_iter().map(|id| (name.clone(), id)));
            let differences = [
                entry.unwanted(view).next(),
                entry.wanted(view).next().map(|it| it.new.id),
            ];
            let pending = entry.locals[entry.agreed_locals()..].iter();
            let pending = pending.filter(|it| it.reply.is_some()).map(|it| it.new.id);
            let open = differences.into_iter().flatten().chain(pending).min();
            entry.agreed_below = open.map_or(u64::MAX, |id| id.0);
            if differences.iter().any(Option::is_some) {
                continue;
            }
            (entry.holds, entry.aside) = (Vec::new(), Vec::new());
            if let Some(dirty_seq) = entry.dirty_seq.take() {
                self.dirty.remove(&dirty_seq);
            }
            if entry.locals.is_empty() {
                self.names.remove(&name);
            }
        }
        lost
    }

    /// Fails the pending registrations in a proposal that the cluster refused. Accepted ones
    /// remain.
    pub(crate) fn refuse(&mut self, proposal: &Proposal, error: &RegistrationError) {
        self.decided = self.decided.max(proposal.requests);
        for (name, _) in &proposal.names {
            if let Some(entry) = self.names.get_mut(name) {
                entry.agreed_below = 0;
                entry.locals.retain_mut(|local| {
                    let is_pending = local.reply.is_some();
                    local.respond(Err(error.clone()));
                    !is_pending
                });
            }
        }
    }

    /// Takes in the changes of one log entry. Returns its takeovers, on any node.
    pub(crate) fn follow(&mut self, delta: &Delta) -> Vec<Loss> {
        let (losses, node) = (delta.takeovers(), self.node);
        for loss in losses.iter().filter(|it| it.node == node) {
            self.lose(&loss.name, loss.registration);
        }
        self.observe(delta);
        losses
    }

    /// Removes `id`, because another node has taken its name.
    pub(crate) fn lose(&mut self, name: &Name, id: RegistrationId) {
        let entry = self.names.get_mut(name);
        if let Some(local) = entry.and_then(|entry| entry.find(id)) {
            local.respond(Err(RegistrationError::Taken));
        }
        self.release(name, id);
    }

    /// Marks the names as dirty for which `delta` made an unwanted change.
    pub(crate) fn observe(&mut self, delta: &Delta) {
        for change in &delta.changes {
            match change {
                TableChange::NodeGone { id, .. } if *id == self.node => {
                    self.mark_all_dirty();
                }
                TableChange::Added(FullRow { registration, .. })
                    if registration.node == self.node
                        && !self.has(&registration.name, registration.id) =>
                {
                    self.mark_dirty(registration.name.clone());
                }
                TableChange::Removed(row) if row.registration.node == self.node => {
                    self.mark_overlapping_dirty(&row.registration.name);
                }
                _ => {}
            }
        }
    }

    /// Marks every name as dirty, as needed in a new incarnation. Returns the latest sequence
    /// number.
    pub(crate) fn mark_all_dirty(&mut self) -> DirtySeq {
        let names: Vec<Name> = self.names.keys().cloned().collect();
        for name in names {
            self.mark_dirty(name);
        }
        self.last_seq
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Whether all names that were marked up to `dirty_seq` have been settled.
    pub(crate) fn is_settled_until(&self, dirty_seq: DirtySeq) -> bool {
        let first = self.dirty.keys().next();
        first.is_none_or(|first| *first > dirty_seq)
    }

    /// Marks `name` and the names that overlap it as dirty, after its row was removed. That row may
    /// have replaced theirs.
    fn mark_overlapping_dirty(&mut self, name: &Name) {
        let domains = name.domains(&self.hosts);
        let same = domains.iter().flat_map(Name::all_with);
        for name in iter::once(name.clone()).chain(same) {
            if self.names.contains_key(&name) {
                self.mark_dirty(name);
            }
        }
    }

    fn mark_dirty(&mut self, name: Name) {
        self.mark_dirty_from(name, RegistrationId(0));
    }

    /// Marks `name` as dirty for a change that concerns no registration before `id`.
    fn mark_dirty_from(&mut self, name: Name, id: RegistrationId) {
        let entry = self.names.entry(name.clone()).or_default();
        entry.agreed_below = entry.agreed_below.min(id.0);
        if entry.dirty_seq.is_none() {
            self.last_seq.0 += 1;
            entry.dirty_seq = Some(self.last_seq);
            self.dirty.insert(self.last_seq, name);
        }
    }
}

// === impl TableView ===

impl<'a> TableView<'a> {
    fn of(name: &Name, table: &'a RegistryTable, node: NodeId) -> Self {
        Self {
            rows: table.rows_on(name, node),
            latest: table.newest(name, node),
        }
    }

    fn row(&self, id: RegistrationId) -> Option<&'a ComponentRow> {
        let at = self.rows.binary_search_by_key(&id, |row| row.id);
        self.rows.get(at.ok()?)
    }
}

// === impl NameEntry ===

impl NameEntry {
    /// The rows that have no local registration.
    fn unwanted(&self, view: TableView<'_>) -> impl Iterator<Item = RegistrationId> {
        let agreed = view.rows.partition_point(|it| it.id.0 < self.agreed_below);
        view.rows[agreed..]
            .iter()
            .map(|row| row.id)
            .filter(|id| !self.has(*id))
    }

    /// The registrations whose row is missing or outdated, unless a later one replaces them.
    fn wanted(&self, view: TableView<'_>) -> impl Iterator<Item = &LocalRegistration> {
        let locals = &self.locals[self.agreed_locals()..];
        let first = locals.iter().rposition(|it| !it.placement.shares_node);
        let latest = self.latest(view);
        locals[first.unwrap_or(0)..]
            .iter()
            .filter(move |it| match view.row(it.new.id) {
                Some(row) => it.is_ahead_of(row),
                None => latest < Some(it.new.id),
            })
    }

    /// The table's newest row, unless that is about to be removed.
    fn latest(&self, view: TableView<'_>) -> Option<RegistrationId> {
        view.latest
            .filter(|id| view.row(*id).is_none() || self.has(*id))
    }

    /// Responds to the pending registrations whose outcome is decided. Returns the accepted ones
    /// that the table has refused.
    fn settle(&mut self, requested: &[RegistrationId], view: TableView<'_>) -> Vec<RegistrationId> {
        let latest = self.latest(view);
        let mut refused = Vec::new();
        let mut open = self.locals.split_off(self.agreed_locals());
        let count = open.len();
        open.retain_mut(|local| {
            let id = Some(local.new.id);
            let is_held = local.reply.is_none();
            if let Some(row) = view.row(local.new.id) {
                local.confirm(row);
                local.respond(Ok(()));
            } else if latest > id && !is_held {
                local.respond(Err(RegistrationError::Superseded));
                return false;
            } else if latest < id && requested.binary_search(&local.new.id).is_ok() {
                local.respond(Err(RegistrationError::Taken));
                refused.extend(id.filter(|_| is_held));
                return false;
            }
            // A superseded registration that was accepted stays, because the later one may end.
            true
        });
        if open.len() < count {
            // An earlier registration may be wanted again.
            self.agreed_below = 0;
        }
        self.locals.append(&mut open);
        self.may_have_row = !view.rows.is_empty();
        refused
    }

    fn has(&self, id: RegistrationId) -> bool {
        self.position(id).is_some()
    }

    fn find(&mut self, id: RegistrationId) -> Option<&mut LocalRegistration> {
        self.position(id).map(|at| &mut self.locals[at])
    }

    fn position(&self, id: RegistrationId) -> Option<usize> {
        self.locals.binary_search_by_key(&id, |it| it.new.id).ok()
    }

    /// The number of registrations below [`Self::agreed_below`].
    fn agreed_locals(&self) -> usize {
        (self.locals).partition_point(|it| it.new.id.0 < self.agreed_below)
    }
}

// === impl LocalRegistration ===

impl LocalRegistration {
    /// Whether this is a resumption whose outcome is pending.
    fn is_resuming(&self) -> bool {
        let resumes = |it: &InstanceRequest| matches!(it.succession, Succession::Resumes(_));
        self.reply.is_some() && self.instance.as_deref().is_some_and(resumes)
    }

    /// The change that adds or updates its row.
    fn change(&self, view: TableView<'_>) -> RowChange {
        if let Some(change) = self
            .restoration(view)
            .filter(|_| !self.placement.is_draining)
        {
            return change;
        }
        let request = self.instance.as_deref().copied();
        RowChange::Register(self.new.clone(), self.placement, request)
    }

    /// The change that returns its row to service, if that is draining. The table then
    /// replaces the row and keeps its id and share, but refuses [`Succession::Resumes`].
    fn restoration(&self, view: TableView<'_>) -> Option<RowChange> {
        let row = view.row(self.new.id)?;
        let (mut placement, mut request) = (self.placement, **self.instance.as_ref()?);
        (placement.is_draining, request.succession) = (false, Succession::Any);
        row.placement
            .is_draining
            .then(|| RowChange::Register(self.new.clone(), placement, Some(request)))
    }

    /// Whether this registration's `row` needs an update.
    fn is_ahead_of(&self, row: &ComponentRow) -> bool {
        let is_outdated = |request: &InstanceRequest| {
            row.record.is_none_or(|record| {
                record.heir_to.is_some() && !matches!(request.succession, Succession::HeirTo(_))
                    || row.hold_ms != self.new.hold_ms
                    || row.placement.is_draining != self.placement.is_draining
            })
        };
        self.placement.is_draining && !row.placement.is_draining
            || self.instance.as_deref().is_some_and(is_outdated)
    }

    /// Notes that the table has `row`. Any later re-registration continues only the same instance.
    fn confirm(&mut self, row: &ComponentRow) {
        if row.record.is_none() {
            self.drop_token();
        }
        let is_successor = row.record.is_some_and(|it| it.heir_to.is_some());
        if let Some(request) = self.instance.as_mut().filter(|_| !is_successor) {
            request.succession = match request.token {
                Some(_) => Succession::Resumes(row.key()),
                None => Succession::Any,
            };
        }
    }

    /// The client gets no token, so from now on it counts as a plain connection.
    fn drop_token(&mut self) {
        self.instance
            .take_if(|_| self.placement.policy == Policy::Local);
        self.instance.iter_mut().for_each(|it| it.token = None);
    }

    /// Sends the outcome, once. From then on, re-registration no longer takes the name over.
    fn respond(&mut self, outcome: Result<(), RegistrationError>) {
        if let Some(reply) = self.reply.take() {
            // A caller that has stopped waiting releases the name itself.
            let _ = reply.send(outcome);
            self.new.claim = self.new.claim.for_reregistration();
        }
    }
}

/// Why a registration failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// No majority of the cluster can be reached (contract R6).
    #[error("no cluster quorum")]
    NoQuorum,
    /// A later registration of this node has the name.
    #[error("superseded by a newer connection")]
    Superseded,
    /// Another node holds the name, and one of the two claims is exclusive (contract R3).
    #[error("connected to another node")]
    Taken,
    /// The cluster rejected this node's proposal.
    #[error("refused by the cluster: {0}")]
    Refused(String),
    /// This node has left the cluster or its registry has failed.
    #[error("the registry has stopped")]
    Stopped,
}
