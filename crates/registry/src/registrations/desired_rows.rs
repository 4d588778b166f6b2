use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use tokio::sync::oneshot;

use crate::table::{Change, Delta, FullRow, Row, RowChange, Table};
use crate::{
    DomainKey, Name, NewRegistration, NodeId, Placement, Policy, RegistrationId, SeatRequest,
    Succession, Vacancy,
};

/// What the components of this node hold and ask for, and where the table may differ from that.
///
/// Of those who hold or ask for a name, the table is to have the latest. Once that one is released or
/// refused, the one before it is wanted again: a newcomer that fails leaves everything as it was.
/// Registrations that share their node are wanted in addition to the one before them.
///
/// Decides, and does nothing: the reconciler proposes what [`Self::next_proposal`] says.
#[derive(Debug)]
pub(crate) struct DesiredRows {
    node: NodeId,
    /// What the node serves: names that share a domain there are one name (contract R4).
    hosts: BTreeSet<DomainKey>,
    names: BTreeMap<Name, NameEntry>,
    /// The names of which the table may not have what is wanted, in the order in which that came about.
    dirty: BTreeMap<DirtySeq, Name>,
    last_seq: DirtySeq,
    /// Whether the cluster has version 4. Otherwise entries leave out seats and vacancies.
    supports_records: bool,
}

/// When a name became unsettled: larger is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct DirtySeq(u64);

/// Who waits for the outcome of a registration.
pub(crate) type ReplySender = oneshot::Sender<Result<(), RegistrationError>>;

/// The changes of a log entry, and of which names it settles what.
#[derive(Debug, Default)]
pub(crate) struct Proposal {
    /// In the order in which the table is to see them; none if it has what is wanted.
    pub(crate) changes: Vec<RowChange>,
    /// Each with the registrations that it asks for.
    names: Vec<(Name, Vec<RegistrationId>)>,
}

/// Those who hold or ask for one name.
#[derive(Debug, Default)]
struct NameEntry {
    /// In the order of their registrations. Most names have one.
    locals: Vec<LocalRegistration>,
    /// Its place among the unsettled, if it is one of them.
    dirty_seq: Option<DirtySeq>,
    /// The table has, or may get, a row of this node that nobody wants once all of them have gone.
    may_have_row: bool,
    /// The released registrations whose instances are expected back.
    holds: Vec<(RegistrationId, Vacancy)>,
}

/// What the table has for this node. What becomes of somebody who wants the name:
///
/// | the table has | outcome |
/// |---|---|
/// | its registration | it has the name |
/// | a later one | if it held the name it waits, since the later one may go; else it is superseded |
/// | none or an earlier one, though the entry asked for it | it is refused |
///
/// A row that nobody here wants does not count: it is removed.
#[derive(Debug, Clone, Copy)]
struct TableView<'a> {
    /// The registrations that have the name.
    rows: &'a [Row],
    /// The latest one that has it, or shares a domain with it (contract R4), and which replaces older ones.
    latest: Option<RegistrationId>,
    supports_records: bool,
}

#[derive(Debug)]
struct LocalRegistration {
    /// How it is registered next.
    new: NewRegistration,
    placement: Placement,
    instance: Option<Box<SeatRequest>>,
    /// None once it has been told that it holds the name.
    reply: Option<ReplySender>,
}

/// Names in one log entry at most.
const MAX_NAMES_PER_ENTRY: usize = 512;

// === those who hold names ===

impl DesiredRows {
    /// Nothing held yet, by a node that serves `hosts`.
    pub(crate) fn new(node: NodeId, hosts: BTreeSet<DomainKey>) -> Self {
        Self {
            node,
            hosts,
            names: BTreeMap::new(),
            dirty: BTreeMap::new(),
            last_seq: DirtySeq::default(),
            supports_records: false,
        }
    }

    /// Somebody asks for a name; `reply` is told what comes of it.
    pub(crate) fn request(
        &mut self,
        new: NewRegistration,
        placement: Placement,
        instance: Option<SeatRequest>,
        reply: ReplySender,
    ) {
        let name = new.name.clone();
        let entry = self.names.entry(name.clone()).or_default();
        let at = entry.locals.partition_point(|other| other.new.id < new.id);
        let reply = Some(reply);
        let local = LocalRegistration {
            new,
            placement,
            instance: instance.map(Box::new),
            reply,
        };
        entry.locals.reserve_exact(1);
        entry.locals.insert(at, local);
        self.mark_dirty(name);
    }

    /// Marks a registration as draining.
    pub(crate) fn drain(&mut self, name: &Name, id: RegistrationId) {
        if let Some(local) = self.names.get_mut(name).and_then(|entry| entry.find(id)) {
            local.placement.is_draining = true;
            self.mark_dirty(name.clone());
        }
    }

    /// Makes an heir an instance of its own.
    pub(crate) fn cancel_succession(&mut self, name: &Name, id: RegistrationId) {
        let local = self.names.get_mut(name).and_then(|entry| entry.find(id));
        if let Some(request) = local.and_then(|it| it.instance.as_mut())
            && matches!(request.succession, Succession::HeirTo(_))
        {
            request.succession = Succession::Any;
            self.mark_dirty(name.clone());
        }
    }

    /// Notes whether the cluster has version 4. Connections from before an upgrade then get their seats.
    pub(crate) fn set_supports_records(&mut self, supports_records: bool) {
        if !std::mem::replace(&mut self.supports_records, supports_records) && supports_records {
            self.mark_all_dirty();
        }
    }

    /// Like [`Self::release`], but the instance is expected back.
    pub(crate) fn release_with_hold(&mut self, name: &Name, id: RegistrationId, hold: Vacancy) {
        if let Some(entry) = self.names.get_mut(name).filter(|entry| entry.has(id)) {
            entry.holds.push((id, hold));
        }
        self.release(name, id);
    }

    /// Somebody holds or wants the name no longer.
    pub(crate) fn release(&mut self, name: &Name, id: RegistrationId) {
        let Some(entry) = self.names.get_mut(name) else {
            return;
        };
        // A resumption that timed out may still be committed, and must not end the instance.
        if let Some(failed) = entry.find(id).filter(|it| it.is_resuming()) {
            let hold = Vacancy::new(failed.new.hold_ms, true);
            entry.holds.push((id, hold));
        }
        entry.locals.retain(|local| local.new.id != id);
        if !entry.locals.is_empty() || entry.may_have_row {
            self.mark_dirty(name.clone());
        } else if let Some(dirty_seq) = self.names.remove(name).and_then(|entry| entry.dirty_seq) {
            self.dirty.remove(&dirty_seq);
        }
    }

    /// Lets who still asks for a name hold it on this node alone, until the table has it too. False if
    /// it does not ask any more.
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

    /// True while `id` holds or asks for the name.
    pub(crate) fn has(&self, name: &Name, id: RegistrationId) -> bool {
        let entry = self.names.get(name);
        entry.is_some_and(|entry| entry.has(id))
    }

    /// How many names are held or asked for.
    pub(crate) fn len(&self) -> usize {
        let entries = self.names.values();
        entries.filter(|entry| !entry.locals.is_empty()).count()
    }

    /// How many names are held here and missing in the table.
    pub(crate) fn unpublished(&self, table: &Table) -> usize {
        let is_missing = |name: &&Name| {
            let view = TableView::of(name, table, self.node, self.supports_records);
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

// === what the table has of them ===

impl DesiredRows {
    /// What the next entry is to change, and which names it is about: none if all are settled.
    pub(crate) fn next_proposal(&mut self, table: &Table) -> Option<Proposal> {
        let mut proposal = Proposal::default();
        for name in self.dirty.values().take(MAX_NAMES_PER_ENTRY) {
            let Some(entry) = self.names.get_mut(name) else {
                continue;
            };
            let view = TableView::of(name, table, self.node, self.supports_records);
            let unwanted = entry.unwanted(view);
            proposal.changes.extend(unwanted.map(|id| {
                let holds = entry
                    .holds
                    .iter()
                    .find(|it| it.0 == id && view.supports_records);
                let name = name.clone();
                match holds {
                    Some(&(_, hold)) => RowChange::UnregisterWithHold { name, id, hold },
                    None => RowChange::Unregister { name, id },
                }
            }));
            proposal.names.push((
                name.clone(),
                entry.wanted(view).map(|it| it.new.id).collect(),
            ));
            proposal.changes.extend(entry.wanted(view).map(|it| {
                match it.instance.as_deref().filter(|_| view.supports_records) {
                    Some(request) => {
                        RowChange::RegisterWithRecord(it.new.clone(), it.placement, *request)
                    }
                    None => RowChange::register(it.new.clone(), it.placement),
                }
            }));
            entry.may_have_row = true;
        }
        (!proposal.names.is_empty()).then_some(proposal)
    }

    /// The entry has been applied, and `table` is what came of it: tells those who wait, and returns who
    /// has lost a name that it held.
    pub(crate) fn settle(
        &mut self,
        proposal: Proposal,
        table: &Table,
    ) -> Vec<(Name, RegistrationId)> {
        let mut lost = Vec::new();
        for (name, requested) in proposal.names {
            let Some(entry) = self.names.get_mut(&name) else {
                continue;
            };
            let view = TableView::of(&name, table, self.node, self.supports_records);
            let refused = entry.settle(&requested, view);
            lost.extend(refused.into_iter().map(|id| (name.clone(), id)));
            if entry.unwanted(view).next().is_some() || entry.wanted(view).next().is_some() {
                continue;
            }
            entry.holds = Vec::new();
            if let Some(dirty_seq) = entry.dirty_seq.take() {
                self.dirty.remove(&dirty_seq);
            }
            if entry.locals.is_empty() {
                self.names.remove(&name);
            }
        }
        lost
    }

    /// The cluster does not accept the entry: tells those who wait. Who holds a name goes on.
    pub(crate) fn refuse(&mut self, proposal: &Proposal, error: &RegistrationError) {
        for (name, _) in &proposal.names {
            if let Some(entry) = self.names.get_mut(name) {
                entry.locals.retain_mut(|local| {
                    let is_pending = local.reply.is_some();
                    local.respond(Err(error.clone()));
                    !is_pending
                });
            }
        }
    }

    /// Releases and returns the replicas in a refused `proposal`. After an older node has joined, they would block every
    /// later entry of this node.
    pub(crate) fn release_placed(&mut self, proposal: &Proposal) -> Vec<(Name, RegistrationId)> {
        let mut released = Vec::new();
        for change in &proposal.changes {
            if let RowChange::Place(new, _) = change
                && self.has(&new.name, new.id)
            {
                self.release(&new.name, new.id);
                released.push((new.name.clone(), new.id));
            }
        }
        released
    }

    /// Another node has taken the name from `id`.
    pub(crate) fn lose(&mut self, name: &Name, id: RegistrationId) {
        let entry = self.names.get_mut(name);
        if let Some(local) = entry.and_then(|entry| entry.find(id)) {
            local.respond(Err(RegistrationError::Taken));
        }
        self.release(name, id);
    }

    /// Looks for what an entry of the log has changed that is not wanted.
    pub(crate) fn observe(&mut self, delta: &Delta) {
        for change in &delta.changes {
            match change {
                Change::NodeGone { id, .. } if *id == self.node => {
                    self.mark_all_dirty();
                }
                Change::Added(FullRow { registration, .. })
                    if registration.node == self.node
                        && !self.has(&registration.name, registration.id) =>
                {
                    self.mark_dirty(registration.name.clone());
                }
                Change::Removed(row) if row.registration.node == self.node => {
                    self.mark_overlapping_dirty(&row.registration.name);
                }
                _ => {}
            }
        }
    }

    /// The table may have nothing of what is wanted, as in a new life of the node. Returns the last of
    /// their turns.
    pub(crate) fn mark_all_dirty(&mut self) -> DirtySeq {
        let names: Vec<Name> = self.names.keys().cloned().collect();
        for name in names {
            self.mark_dirty(name);
        }
        self.last_seq
    }

    /// Whether nothing is unsettled that was so at `dirty_seq`.
    pub(crate) fn is_settled_until(&self, dirty_seq: DirtySeq) -> bool {
        let first = self.dirty.keys().next();
        first.is_none_or(|first| *first > dirty_seq)
    }

    /// A row has gone: who wants it has to have it again, and so has whoever holds the same by another
    /// name, which the row may have taken.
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
        let entry = self.names.entry(name.clone()).or_default();
        if entry.dirty_seq.is_none() {
            self.last_seq.0 += 1;
            entry.dirty_seq = Some(self.last_seq);
            self.dirty.insert(self.last_seq, name);
        }
    }
}

// === impl Seen ===

impl<'a> TableView<'a> {
    fn of(name: &Name, table: &'a Table, node: NodeId, supports_records: bool) -> Self {
        Self {
            supports_records,
            rows: table.rows_on(name, node),
            latest: table.newest(name, node),
        }
    }
}

// === impl NameEntry ===

impl NameEntry {
    /// The rows that have no claimant.
    fn unwanted(&self, view: TableView<'_>) -> impl Iterator<Item = RegistrationId> {
        view.rows
            .iter()
            .map(|row| row.id)
            .filter(|id| !self.has(*id))
    }

    /// The claimants whose row is missing or outdated, unless a later one replaces them.
    fn wanted(&self, view: TableView<'_>) -> impl Iterator<Item = &LocalRegistration> {
        let first = self.locals.iter().rposition(|it| !it.placement.shares_node);
        let latest = self.latest(view);
        self.locals[first.unwrap_or(0)..].iter().filter(move |it| {
            match view.rows.iter().find(|row| row.id == it.new.id) {
                Some(row) => it.is_ahead_of(row, view.supports_records),
                None => latest < Some(it.new.id),
            }
        })
    }

    /// The latest registration that the table has, once the unwanted one has gone.
    fn latest(&self, view: TableView<'_>) -> Option<RegistrationId> {
        view.latest
            .filter(|id| !self.unwanted(view).any(|it| it == *id))
    }

    /// Tells those who wait, as far as it is decided. Returns who held the name and has been refused it.
    fn settle(&mut self, requested: &[RegistrationId], view: TableView<'_>) -> Vec<RegistrationId> {
        let latest = self.latest(view);
        let mut refused = Vec::new();
        self.locals.retain_mut(|local| {
            let id = Some(local.new.id);
            let is_held = local.reply.is_none();
            if let Some(row) = view.rows.iter().find(|row| row.id == local.new.id) {
                local.confirm(row);
                local.respond(Ok(()));
            } else if latest > id && !is_held {
                local.respond(Err(RegistrationError::Superseded));
                return false;
            } else if latest < id && requested.contains(&local.new.id) {
                local.respond(Err(RegistrationError::Taken));
                refused.extend(id.filter(|_| is_held));
                return false;
            }
            // Who is superseded and holds the name waits: the later one may yet go.
            true
        });
        self.may_have_row = !view.rows.is_empty();
        refused
    }

    fn has(&self, id: RegistrationId) -> bool {
        self.locals.iter().any(|local| local.new.id == id)
    }

    fn find(&mut self, id: RegistrationId) -> Option<&mut LocalRegistration> {
        self.locals.iter_mut().find(|local| local.new.id == id)
    }
}

// === impl Claimant ===

impl LocalRegistration {
    /// Whether it waits for the outcome of a resumption.
    fn is_resuming(&self) -> bool {
        let resumes = |it: &SeatRequest| matches!(it.succession, Succession::Resumes(_));
        self.reply.is_some() && self.instance.as_deref().is_some_and(resumes)
    }

    /// Whether `row`, which is its own, needs an update.
    fn is_ahead_of(&self, row: &Row, supports_records: bool) -> bool {
        let is_outdated = |request: &SeatRequest| {
            row.seat.is_none_or(|record| {
                record.heir_to.is_some() && !matches!(request.succession, Succession::HeirTo(_))
            })
        };
        self.placement.is_draining && !row.placement.is_draining
            || supports_records && self.instance.as_deref().is_some_and(is_outdated)
    }

    /// The table has its `row`. If it must register again, it continues only its own instance.
    fn confirm(&mut self, row: &Row) {
        if row.seat.is_none() {
            self.drop_token();
        }
        let is_successor = row.seat.is_some_and(|it| it.heir_to.is_some());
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

    /// Tells who asks, once. From then on the name is not taken from other nodes any more.
    fn respond(&mut self, outcome: Result<(), RegistrationError>) {
        if let Some(reply) = self.reply.take() {
            // Who does not wait any longer releases the name.
            let _ = reply.send(outcome);
            self.new.claim = self.new.claim.again();
        }
    }
}

/// Why a name was not registered, as far as that is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// No majority of the cluster can be reached (contract R6).
    #[error("no cluster quorum")]
    NoQuorum,
    /// A later registration of this node has the name.
    #[error("superseded by a newer connection")]
    Superseded,
    /// Another node has the name, and one of the two does not share it (contract R3).
    #[error("connected to another node")]
    Taken,
    /// The cluster does not accept what this node proposes.
    #[error("refused by the cluster: {0}")]
    Refused(String),
    /// This node has left the cluster or its registry has failed.
    #[error("the registry has stopped")]
    Stopped,
}
