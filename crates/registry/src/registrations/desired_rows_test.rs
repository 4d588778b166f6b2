//! Runs the desired rows against a table under random delays, timeouts and takeovers.

use std::collections::{BTreeSet, VecDeque};

use proptest::prelude::*;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::desired_rows::{DesiredRows, RegistrationError};
use crate::table::{Delta, RegistryTable, RowChange, RowChanges, TableCommand};
use crate::{
    Claim, DomainKey, Incarnation, Name, NewRegistration, NodeId, Placement, Policy, RegistrationId,
};

const NODE: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

/// An event on the node or in the cluster.
#[derive(Debug, Clone)]
enum Step {
    Request(Name, Claim),
    Share(Name, Policy),
    Drain(prop::sample::Index),
    /// A pending or accepted registration ends.
    Release(prop::sample::Index),
    /// Another node changes its registrations.
    Other(RowChange),
    Propose(ProposalResult),
    /// The proposal that timed out is committed after all.
    Late,
    /// The node observes the next delta.
    ObserveDelta,
    /// The node was declared dead and rejoins.
    NewIncarnation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProposalResult {
    Applied,
    /// The leader does not respond.
    TimedOut,
}

type Outcome = oneshot::Receiver<Result<(), RegistrationError>>;

/// A connected component with a pending or accepted registration.
#[derive(Debug)]
struct Component {
    name: Name,
    id: RegistrationId,
    outcome: Outcome,
    is_held: bool,
    is_draining: bool,
}

/// A node with its components, and the table.
struct World {
    table: RegistryTable,
    revision: u64,
    incarnation: Incarnation,
    sequence: u64,
    is_in_doubt: bool,
    timed_out: Option<TableCommand>,
    deltas: VecDeque<Delta>,
    desired: DesiredRows,
    components: Vec<Component>,
    last_id: u64,
    others_sequence: u64,
}

fn hosts() -> BTreeSet<DomainKey> {
    ["h", "x.h"].map(DomainKey::prepared).into()
}

// === impl World ===

impl World {
    fn new() -> Self {
        let mut world = Self {
            table: RegistryTable::default(),
            revision: 0,
            incarnation: Incarnation(0),
            sequence: 0,
            is_in_doubt: false,
            timed_out: None,
            deltas: VecDeque::new(),
            desired: DesiredRows::new(NODE, hosts()),
            components: Vec::new(),
            last_id: 0,
            others_sequence: 0,
        };
        world.join(OTHER, 1);
        world.begin_incarnation();
        world
    }

    fn apply(&mut self, command: &TableCommand) {
        self.revision += 1;
        let mut delta = Delta::new(self.revision);
        self.table.apply(self.revision, command, &mut delta);
        self.deltas.push_back(delta);
    }

    fn join(&mut self, node: NodeId, boot: u64) {
        self.apply(&TableCommand::NodeJoined {
            node,
            name: format!("n{node}"),
            address: String::new(),
            boot,
            hosts: hosts(),
            secret: Default::default(),
            version: crate::ClusterVersion::CURRENT,
        });
    }

    fn begin_incarnation(&mut self) {
        self.join(NODE, self.revision + 1);
        self.incarnation = Incarnation(self.revision);
        (self.sequence, self.is_in_doubt) = (0, false);
        self.desired.mark_all_dirty();
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Request(name, claim) => self.request(name, claim, Placement::default()),
            Step::Share(name, policy) => self.request(
                name,
                Claim::Shared,
                Placement {
                    policy,
                    shares_node: true,
                    is_draining: false,
                },
            ),
            Step::Drain(which) if !self.components.is_empty() => {
                let component = which.get_mut(&mut self.components);
                component.is_draining = true;
                self.desired.drain(&component.name, component.id);
            }
            Step::Release(which) if !self.components.is_empty() => {
                let gone = which.index(self.components.len());
                let gone = self.components.remove(gone);
                self.desired.release(&gone.name, gone.id);
            }
            Step::Release(_) | Step::Drain(_) => {}
            Step::Other(change) => {
                self.others_sequence += 1;
                self.apply(&TableCommand::Changes(RowChanges {
                    node: OTHER,
                    incarnation: Incarnation(1),
                    sequence: self.others_sequence,
                    changes: vec![change],
                }));
            }
            Step::Propose(result) => {
                self.propose(result);
            }
            Step::Late => {
                if let Some(late) = self.timed_out.take() {
                    self.apply(&late);
                }
            }
            Step::ObserveDelta => self.observe_delta(),
            Step::NewIncarnation => self.begin_incarnation(),
        }
        self.poll_outcomes();
    }

    fn request(&mut self, name: Name, claim: Claim, placement: Placement) {
        self.last_id += 1;
        let id = RegistrationId(self.last_id);
        let (reply, outcome) = oneshot::channel();
        let new = NewRegistration {
            name: name.clone(),
            id,
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim,
        };
        self.desired.request(new, placement, None, reply);
        self.components.push(Component {
            name,
            id,
            outcome,
            is_held: false,
            is_draining: false,
        });
    }

    /// Mirrors one round of the reconciler. Returns false if there is nothing to do.
    fn propose(&mut self, result: ProposalResult) -> bool {
        let Some(proposal) = self.desired.next_proposal(&self.table) else {
            return false;
        };
        if self.is_in_doubt || !proposal.changes.is_empty() {
            self.sequence += 1;
            let command = TableCommand::Changes(RowChanges {
                node: NODE,
                incarnation: self.incarnation,
                sequence: self.sequence,
                changes: proposal.changes.clone(),
            });
            self.is_in_doubt = result == ProposalResult::TimedOut;
            if self.is_in_doubt {
                self.timed_out = Some(command);
                return true;
            }
            self.apply(&command);
        }
        for (name, id) in self.desired.settle(proposal, &self.table) {
            self.lose(&name, id);
        }
        true
    }

    fn observe_delta(&mut self) {
        let Some(delta) = self.deltas.pop_front() else {
            return;
        };
        for loss in delta.takeovers() {
            if loss.node == NODE {
                self.desired.lose(&loss.name, loss.registration);
                self.lose(&loss.name, loss.registration);
            }
        }
        self.desired.observe(&delta);
    }

    /// Disconnects a component that has lost its name.
    fn lose(&mut self, name: &Name, id: RegistrationId) {
        self.components
            .retain(|it| !(it.name == *name && it.id == id && it.is_held));
    }

    /// Delivers the outcomes of pending registrations.
    fn poll_outcomes(&mut self) {
        self.components.retain_mut(|component| {
            match component.outcome.try_recv() {
                Ok(Ok(())) => component.is_held = true,
                Ok(Err(_)) => return false,
                Err(TryRecvError::Empty | TryRecvError::Closed) => {}
            }
            true
        });
    }

    /// Runs without further failures until nothing is left to do.
    fn converge(&mut self) {
        for _ in 0..1000 {
            let is_over = self.deltas.is_empty() && !self.propose(ProposalResult::Applied);
            self.observe_delta();
            self.poll_outcomes();
            if is_over {
                return;
            }
        }
        panic!("the node proposes for ever: {:?}", self.desired);
    }

    fn check(&self) {
        let held = self.table.held.get(&NODE).into_iter().flatten();
        for row in held.flat_map(|name| self.table.rows_on(name, NODE)) {
            let owner = self.components.iter().find(|it| it.id == row.id);
            let owner = owner.unwrap_or_else(|| panic!("nobody wants {row:?}"));
            assert_eq!(owner.is_draining, row.placement.is_draining);
        }
        for Component {
            name, id, is_held, ..
        } in &self.components
        {
            assert!(is_held, "{id:?} waits for {name}");
            assert!(self.desired.has(name, *id), "{id:?} has lost {name}");
            let newest = self.table.newest(name, NODE);
            let has_row = self.table.rows_on(name, NODE).iter().any(|it| it.id == *id);
            assert!(
                has_row || newest > Some(*id),
                "the table lacks {name} of {id:?}"
            );
        }
        let names: BTreeSet<&Name> = self.components.iter().map(|it| &it.name).collect();
        assert_eq!(self.desired.len(), names.len());
        assert_eq!(self.desired.unpublished(&self.table), 0);
    }
}

fn name() -> impl Strategy<Value = Name> {
    let domains = ["a.h", "p.h", "p.x.h"].map(|it| Name::of_domain(DomainKey::prepared(it)));
    let prefixes = ["p", "p.x"].map(|it| Name::of_prefix(DomainKey::prepared(it)));
    prop::sample::select([&domains[..], &prefixes[..]].concat())
}

fn claim() -> impl Strategy<Value = Claim> {
    prop_oneof![
        Just(Claim::Shared),
        Just(Claim::Exclusive),
        Just(Claim::TakeOver)
    ]
}

fn others_change() -> impl Strategy<Value = RowChange> {
    let id = || (1..4_u64).prop_map(RegistrationId);
    let hidden = false;
    prop_oneof![
        (name(), id(), claim()).prop_map(move |(name, id, claim)| RowChange::plain(
            NewRegistration {
                name,
                id,
                hidden,
                internal: false,
                hold_ms: 0,
                claim
            }
        )),
        (name(), id()).prop_map(|(name, id)| RowChange::Unregister(name, id, None)),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (name(), claim()).prop_map(|(name, claim)| Step::Request(name, claim)),
        3 => name().prop_map(|name| Step::Share(name, Policy::Local)),
        1 => name().prop_map(|name| Step::Share(name, Policy::Standby)),
        1 => any::<prop::sample::Index>().prop_map(Step::Drain),
        3 => any::<prop::sample::Index>().prop_map(Step::Release),
        2 => others_change().prop_map(Step::Other),
        4 => Just(Step::Propose(ProposalResult::Applied)),
        2 => Just(Step::Propose(ProposalResult::TimedOut)),
        2 => Just(Step::Late),
        4 => Just(Step::ObserveDelta),
        1 => Just(Step::NewIncarnation),
    ]
}

proptest! {
    /// Despite timeouts, late commits and takeovers, every request gets a response, and the table
    /// ends up with exactly the latest registration of each name.
    #[test]
    fn contract_r5_the_table_gets_what_is_held_and_nothing_else(
        steps in prop::collection::vec(step(), 1..60)
    ) {
        let mut world = World::new();
        for step in steps {
            world.take(step);
        }
        world.converge();
        world.check();
    }
}

/// Contract R6 and S8.
#[test]
fn a_failed_takeover_restores_the_previous_holder() {
    let name = Name::of_domain(DomainKey::prepared("a.h"));
    let mut world = World::new();
    world.take(Step::Request(name.clone(), Claim::Exclusive));
    world.take(Step::Propose(ProposalResult::Applied));
    world.take(Step::Request(name.clone(), Claim::TakeOver));
    world.take(Step::Propose(ProposalResult::TimedOut));
    world.take(Step::Late);
    let newcomer = world.table.rows_on(&name, NODE)[0].id;
    assert_eq!(newcomer, RegistrationId(2), "it was committed");
    world.desired.release(&name, newcomer);
    world.components.pop();
    world.converge();
    world.check();
    assert_eq!(world.table.rows_on(&name, NODE)[0].id, RegistrationId(1));
}
