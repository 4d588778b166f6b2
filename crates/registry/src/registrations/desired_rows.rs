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
/// Decides, and does nothing: the reconciler proposes what [`Self::next_entry`] says.
#[derive(Debug)]
pub(crate) struct Holdings {
    node: NodeId,
    /// What the node serves: names that share a domain there are one name (contract R4).
    hosts: BTreeSet<DomainKey>,
    names: BTreeMap<Name, Place>,
    /// The names of which the table may not have what is wanted, in the order in which that came about.
    unsettled: BTreeMap<Turn, Name>,
    last_turn: Turn,
    /// Whether the cluster has version 4. Otherwise entries leave out seats and vacancies.
    has_seats: bool,
}

/// When a name became unsettled: larger is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Turn(u64);

/// Who waits for the outcome of a registration.
pub(crate) type Asker = oneshot::Sender<Result<(), RegistrationError>>;

/// The changes of a log entry, and of which names it settles what.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    /// In the order in which the table is to see them; none if it has what is wanted.
    pub(crate) changes: Vec<RowChange>,
    /// Each with the registrations that it asks for.
    names: Vec<(Name, Vec<RegistrationId>)>,
}

/// Those who hold or ask for one name.
#[derive(Debug, Default)]
struct Place {
    /// In the order of their registrations. Most names have one.
    claimants: Vec<Claimant>,
    /// Its place among the unsettled, if it is one of them.
    turn: Option<Turn>,
    /// The table has, or may get, a row of this node that nobody wants once all of them have gone.
    may_have_row: bool,
    /// The released registrations whose instances are expected back.
    vacated: Vec<(RegistrationId, Vacancy)>,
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
struct Seen<'a> {
    /// The registrations that have the name.
    rows: &'a [Row],
    /// The latest one that has it, or shares a domain with it (contract R4), and which replaces older ones.
    latest: Option<RegistrationId>,
    has_seats: bool,
}

#[derive(Debug)]
struct Claimant {
    /// How it is registered next.
    new: NewRegistration,
    placement: Placement,
    seat: Option<Box<SeatRequest>>,
    /// None once it has been told that it holds the name.
    asker: Option<Asker>,
}

/// Names in one log entry at most.
const BATCH: usize = 512;

// === those who hold names ===

impl Holdings {
    /// Nothing held yet, by a node that serves `hosts`.
    pub(crate) fn new(node: NodeId, hosts: BTreeSet<DomainKey>) -> Self {
        Self {
            node,
            hosts,
            names: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            last_turn: Turn::default(),
            has_seats: false,
        }
    }

    /// Somebody asks for a name; `asker` is told what comes of it.
    pub(crate) fn ask(
        &mut self,
        new: NewRegistration,
        placement: Placement,
        seat: Option<SeatRequest>,
        asker: Asker,
    ) {
        let name = new.name.clone();
        let place = self.names.entry(name.clone()).or_default();
        let at = place
            .claimants
            .partition_point(|other| other.new.id < new.id);
        let asker = Some(asker);
        let claimant = Claimant {
            new,
            placement,
            seat: seat.map(Box::new),
            asker,
        };
        place.claimants.reserve_exact(1);
        place.claimants.insert(at, claimant);
        self.unsettle(name);
    }

    /// Marks a registration as draining.
    pub(crate) fn drain(&mut self, name: &Name, id: RegistrationId) {
        if let Some(claimant) = self.names.get_mut(name).and_then(|place| place.find(id)) {
            claimant.placement.is_draining = true;
            self.unsettle(name.clone());
        }
    }

    /// Makes an heir an instance of its own.
    pub(crate) fn disinherit(&mut self, name: &Name, id: RegistrationId) {
        let claimant = self.names.get_mut(name).and_then(|place| place.find(id));
        if let Some(seat) = claimant.and_then(|it| it.seat.as_mut())
            && matches!(seat.succession, Succession::HeirTo(_))
        {
            seat.succession = Succession::Any;
            self.unsettle(name.clone());
        }
    }

    /// Notes whether the cluster has version 4. Connections from before an upgrade then get their seats.
    pub(crate) fn set_has_seats(&mut self, has_seats: bool) {
        if !std::mem::replace(&mut self.has_seats, has_seats) && has_seats {
            self.doubt_everything();
        }
    }

    /// Like [`Self::release`], but the instance is expected back.
    pub(crate) fn vacate(&mut self, name: &Name, id: RegistrationId, vacancy: Vacancy) {
        if let Some(place) = self.names.get_mut(name).filter(|place| place.has(id)) {
            place.vacated.push((id, vacancy));
        }
        self.release(name, id);
    }

    /// Somebody holds or wants the name no longer.
    pub(crate) fn release(&mut self, name: &Name, id: RegistrationId) {
        let Some(place) = self.names.get_mut(name) else {
            return;
        };
        // A resumption that timed out may still be committed, and must not end the instance.
        if let Some(failed) = place.find(id).filter(|it| it.is_resuming()) {
            let vacancy = Vacancy::new(failed.new.hold_ms, true);
            place.vacated.push((id, vacancy));
        }
        place.claimants.retain(|claimant| claimant.new.id != id);
        if !place.claimants.is_empty() || place.may_have_row {
            self.unsettle(name.clone());
        } else if let Some(turn) = self.names.remove(name).and_then(|place| place.turn) {
            self.unsettled.remove(&turn);
        }
    }

    /// Lets who still asks for a name hold it on this node alone, until the table has it too. False if
    /// it does not ask any more.
    pub(crate) fn accept_locally(&mut self, name: &Name, id: RegistrationId) -> bool {
        let place = self.names.get_mut(name);
        let claimant = place.and_then(|place| place.find(id));
        claimant
            .filter(|it| !it.is_resuming())
            .is_some_and(|claimant| {
                let asks = claimant.asker.is_some();
                if asks {
                    claimant.drop_token();
                }
                claimant.tell(Ok(()));
                asks
            })
    }

    /// True while `id` holds or asks for the name.
    pub(crate) fn has(&self, name: &Name, id: RegistrationId) -> bool {
        let place = self.names.get(name);
        place.is_some_and(|place| place.has(id))
    }

    /// How many names are held or asked for.
    pub(crate) fn len(&self) -> usize {
        let places = self.names.values();
        places.filter(|place| !place.claimants.is_empty()).count()
    }

    /// How many names are held here and missing in the table.
    pub(crate) fn unpublished(&self, table: &Table) -> usize {
        let is_missing = |name: &&Name| {
            let seen = Seen::of(name, table, self.node, self.has_seats);
            let mut wanted = self
                .names
                .get(name)
                .into_iter()
                .flat_map(|place| place.wanted(seen));
            wanted.any(|claimant| claimant.asker.is_none())
        };
        self.unsettled.values().filter(is_missing).count()
    }
}

// === what the table has of them ===

impl Holdings {
    /// What the next entry is to change, and which names it is about: none if all are settled.
    pub(crate) fn next_entry(&mut self, table: &Table) -> Option<Entry> {
        let mut entry = Entry::default();
        for name in self.unsettled.values().take(BATCH) {
            let Some(place) = self.names.get_mut(name) else {
                continue;
            };
            let seen = Seen::of(name, table, self.node, self.has_seats);
            let unwanted = place.unwanted(seen);
            entry.changes.extend(unwanted.map(|id| {
                let vacated = place.vacated.iter().find(|it| it.0 == id && seen.has_seats);
                let name = name.clone();
                match vacated {
                    Some(&(_, vacancy)) => RowChange::Vacate { name, id, vacancy },
                    None => RowChange::Unregister { name, id },
                }
            }));
            entry.names.push((
                name.clone(),
                place.wanted(seen).map(|it| it.new.id).collect(),
            ));
            entry.changes.extend(place.wanted(seen).map(|it| {
                match it.seat.as_deref().filter(|_| seen.has_seats) {
                    Some(seat) => RowChange::Seat(it.new.clone(), it.placement, *seat),
                    None => RowChange::register(it.new.clone(), it.placement),
                }
            }));
            place.may_have_row = true;
        }
        (!entry.names.is_empty()).then_some(entry)
    }

    /// The entry has been applied, and `table` is what came of it: tells those who wait, and returns who
    /// has lost a name that it held.
    pub(crate) fn settle(&mut self, entry: Entry, table: &Table) -> Vec<(Name, RegistrationId)> {
        let mut lost = Vec::new();
        for (name, asked_for) in entry.names {
            let Some(place) = self.names.get_mut(&name) else {
                continue;
            };
            let seen = Seen::of(&name, table, self.node, self.has_seats);
            let refused = place.settle(&asked_for, seen);
            lost.extend(refused.into_iter().map(|id| (name.clone(), id)));
            if place.unwanted(seen).next().is_some() || place.wanted(seen).next().is_some() {
                continue;
            }
            place.vacated = Vec::new();
            if let Some(turn) = place.turn.take() {
                self.unsettled.remove(&turn);
            }
            if place.claimants.is_empty() {
                self.names.remove(&name);
            }
        }
        lost
    }

    /// The cluster does not accept the entry: tells those who wait. Who holds a name goes on.
    pub(crate) fn refuse(&mut self, entry: &Entry, error: &RegistrationError) {
        for (name, _) in &entry.names {
            if let Some(place) = self.names.get_mut(name) {
                place.claimants.retain_mut(|claimant| {
                    let asks = claimant.asker.is_some();
                    claimant.tell(Err(error.clone()));
                    !asks
                });
            }
        }
    }

    /// Releases and returns the replicas in a refused `entry`. After an older node has joined, they would block every
    /// later entry of this node.
    pub(crate) fn release_placed(&mut self, entry: &Entry) -> Vec<(Name, RegistrationId)> {
        let mut released = Vec::new();
        for change in &entry.changes {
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
        let place = self.names.get_mut(name);
        if let Some(claimant) = place.and_then(|place| place.find(id)) {
            claimant.tell(Err(RegistrationError::Taken));
        }
        self.release(name, id);
    }

    /// Looks for what an entry of the log has changed that is not wanted.
    pub(crate) fn see(&mut self, delta: &Delta) {
        for change in &delta.changes {
            match change {
                Change::NodeGone { id, .. } if *id == self.node => {
                    self.doubt_everything();
                }
                Change::Added(FullRow { registration, .. })
                    if registration.node == self.node
                        && !self.has(&registration.name, registration.id) =>
                {
                    self.unsettle(registration.name.clone());
                }
                Change::Removed(row) if row.registration.node == self.node => {
                    self.doubt(&row.registration.name);
                }
                _ => {}
            }
        }
    }

    /// The table may have nothing of what is wanted, as in a new life of the node. Returns the last of
    /// their turns.
    pub(crate) fn doubt_everything(&mut self) -> Turn {
        let names: Vec<Name> = self.names.keys().cloned().collect();
        for name in names {
            self.unsettle(name);
        }
        self.last_turn
    }

    /// Whether nothing is unsettled that was so at `turn`.
    pub(crate) fn is_settled_until(&self, turn: Turn) -> bool {
        let first = self.unsettled.keys().next();
        first.is_none_or(|first| *first > turn)
    }

    /// A row has gone: who wants it has to have it again, and so has whoever holds the same by another
    /// name, which the row may have taken.
    fn doubt(&mut self, name: &Name) {
        let domains = name.domains(&self.hosts);
        let same = domains.iter().flat_map(Name::all_with);
        for name in iter::once(name.clone()).chain(same) {
            if self.names.contains_key(&name) {
                self.unsettle(name);
            }
        }
    }

    fn unsettle(&mut self, name: Name) {
        let place = self.names.entry(name.clone()).or_default();
        if place.turn.is_none() {
            self.last_turn.0 += 1;
            place.turn = Some(self.last_turn);
            self.unsettled.insert(self.last_turn, name);
        }
    }
}

// === impl Seen ===

impl<'a> Seen<'a> {
    fn of(name: &Name, table: &'a Table, node: NodeId, has_seats: bool) -> Self {
        Self {
            has_seats,
            rows: table.rows_on(name, node),
            latest: table.newest(name, node),
        }
    }
}

// === impl Place ===

impl Place {
    /// The rows that have no claimant.
    fn unwanted(&self, seen: Seen<'_>) -> impl Iterator<Item = RegistrationId> {
        seen.rows
            .iter()
            .map(|row| row.id)
            .filter(|id| !self.has(*id))
    }

    /// The claimants whose row is missing or outdated, unless a later one replaces them.
    fn wanted(&self, seen: Seen<'_>) -> impl Iterator<Item = &Claimant> {
        let first = self
            .claimants
            .iter()
            .rposition(|it| !it.placement.shares_node);
        let latest = self.latest(seen);
        self.claimants[first.unwrap_or(0)..]
            .iter()
            .filter(
                move |it| match seen.rows.iter().find(|row| row.id == it.new.id) {
                    Some(row) => it.is_ahead_of(row, seen.has_seats),
                    None => latest < Some(it.new.id),
                },
            )
    }

    /// The latest registration that the table has, once the unwanted one has gone.
    fn latest(&self, seen: Seen<'_>) -> Option<RegistrationId> {
        seen.latest
            .filter(|id| !self.unwanted(seen).any(|it| it == *id))
    }

    /// Tells those who wait, as far as it is decided. Returns who held the name and has been refused it.
    fn settle(&mut self, asked_for: &[RegistrationId], seen: Seen<'_>) -> Vec<RegistrationId> {
        let latest = self.latest(seen);
        let mut refused = Vec::new();
        self.claimants.retain_mut(|claimant| {
            let id = Some(claimant.new.id);
            let is_held = claimant.asker.is_none();
            if let Some(row) = seen.rows.iter().find(|row| row.id == claimant.new.id) {
                claimant.confirm(row);
                claimant.tell(Ok(()));
            } else if latest > id && !is_held {
                claimant.tell(Err(RegistrationError::Superseded));
                return false;
            } else if latest < id && asked_for.contains(&claimant.new.id) {
                claimant.tell(Err(RegistrationError::Taken));
                refused.extend(id.filter(|_| is_held));
                return false;
            }
            // Who is superseded and holds the name waits: the later one may yet go.
            true
        });
        self.may_have_row = !seen.rows.is_empty();
        refused
    }

    fn has(&self, id: RegistrationId) -> bool {
        self.claimants.iter().any(|claimant| claimant.new.id == id)
    }

    fn find(&mut self, id: RegistrationId) -> Option<&mut Claimant> {
        self.claimants
            .iter_mut()
            .find(|claimant| claimant.new.id == id)
    }
}

// === impl Claimant ===

impl Claimant {
    /// Whether it waits for the outcome of a resumption.
    fn is_resuming(&self) -> bool {
        let resumes = |it: &SeatRequest| matches!(it.succession, Succession::Resumes(_));
        self.asker.is_some() && self.seat.as_deref().is_some_and(resumes)
    }

    /// Whether `row`, which is its own, needs an update.
    fn is_ahead_of(&self, row: &Row, has_seats: bool) -> bool {
        let is_outdated = |request: &SeatRequest| {
            row.seat.is_none_or(|seat| {
                seat.heir_to.is_some() && !matches!(request.succession, Succession::HeirTo(_))
            })
        };
        self.placement.is_draining && !row.placement.is_draining
            || has_seats && self.seat.as_deref().is_some_and(is_outdated)
    }

    /// The table has its `row`. If it must register again, it continues only its own instance.
    fn confirm(&mut self, row: &Row) {
        if row.seat.is_none() {
            self.drop_token();
        }
        let is_heir = row.seat.is_some_and(|it| it.heir_to.is_some());
        if let Some(seat) = self.seat.as_mut().filter(|_| !is_heir) {
            seat.succession = match seat.token {
                Some(_) => Succession::Resumes(row.key()),
                None => Succession::Any,
            };
        }
    }

    /// The client gets no token, so from now on it counts as a plain connection.
    fn drop_token(&mut self) {
        self.seat
            .take_if(|_| self.placement.policy == Policy::Local);
        self.seat.iter_mut().for_each(|it| it.token = None);
    }

    /// Tells who asks, once. From then on the name is not taken from other nodes any more.
    fn tell(&mut self, outcome: Result<(), RegistrationError>) {
        if let Some(asker) = self.asker.take() {
            // Who does not wait any longer releases the name.
            let _ = asker.send(outcome);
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
