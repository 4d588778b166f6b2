//! Single rules of the machine. `model_test` runs it with everything else.

use switchyard_listener::{
    Balance, Component, ConflictBehaviour, ConflictScope, Domain, Outbox, OutboxLimits,
    PingStanding, RegisterRequest,
};
use switchyard_registry::{
    DomainKey, LogEntry, NodeId, NodeView, RegistryTable, SteppedReplica, Timings,
};

use super::*;
use crate::instances::LocalComponents;

const DOMAIN: &str = "a.example";

struct Node {
    lifecycle: Lifecycle,
    locals: LocalComponents,
    replica: SteppedReplica,
    id: NodeId,
    now: Instant,
    /// The row that each connection has asked for, and the response to its handshake.
    rows: BTreeMap<u64, RegistrationId>,
    admitted: BTreeMap<u64, bool>,
    queries: usize,
}

impl Node {
    /// A node that joins the cluster of `table`.
    fn new(id: u64, table: RegistryTable) -> Self {
        let mut replica = SteppedReplica::new(NodeId(id), table);
        replica.apply(id, &LogEntry::joined(NodeId(id), 1));
        Self {
            lifecycle: Lifecycle::default(),
            locals: LocalComponents::new(Arc::new([]), RegistrationId(1)),
            replica,
            id: NodeId(id),
            now: Instant::now(),
            rows: BTreeMap::new(),
            admitted: BTreeMap::new(),
            queries: 0,
        }
    }

    fn update<T>(&mut self, event: impl FnOnce(&mut Lifecycle, Context<'_>) -> T) -> T {
        let table = NodeView {
            table: &self.replica.table,
            node: self.id,
            lease_end: None,
            leader_contact: None,
            timings: Timings::default(),
            has_quorum: true,
        };
        let (locals, now) = (&self.locals, self.now);
        let result = event(&mut self.lifecycle, Context { table, locals, now });
        for action in self.lifecycle.take_actions() {
            match action {
                Action::Register(connection, new, placement, record) => {
                    self.rows.insert(connection.0, new.id);
                    drop(self.replica.request(new, placement, record));
                }
                Action::Unregister(name, id, hold) => self.replica.release(&name, id, hold),
                Action::Admit(it, outcome) => drop(self.admitted.insert(it.0, outcome.is_ok())),
                Action::FindReplacement(..) => self.queries += 1,
                _ => {}
            }
        }
        result
    }

    /// A plain connection asks for the name, and waits until it may kick.
    fn arrive(&mut self, connection: u64, conflict: ConflictBehaviour) {
        let request = RegisterRequest {
            component: Component {
                domain: Domain::prepare(DOMAIN).unwrap(),
                is_subdomain: false,
                hidden: false,
            },
            connection: ConnectionId(connection),
            conflict,
            scope: ConflictScope::Node,
            balance: Some(Balance::Local),
            hold: Duration::ZERO,
            deadline: self.now + Duration::from_secs(5),
            outbox: Arc::new(Outbox::new(OutboxLimits::default())),
        };
        let application = Application {
            request,
            source: [127, 0, 0, 1].into(),
            intent: Intent::New(None),
            runs_command: false,
            refusal: None,
        };
        self.update(|it, cx| it.arrived(application, cx));
        self.now = self.lifecycle.deadline().unwrap_or(self.now);
        self.update(Lifecycle::tick);
    }

    /// Commits the wanted rows, and reports that the table has accepted that of `connection`.
    fn accept(&mut self, connection: u64) {
        let (incarnation, id) = (self.replica.incarnation(1), self.rows[&connection]);
        let sequence = self.admitted.len() as u64 + 1;
        if let Some((entry, _)) = self.replica.propose(incarnation.unwrap(), sequence) {
            self.replica.apply(10 + sequence, &entry);
        }
        self.update(|it, cx| it.registered(ConnectionId(connection), id, Ok(()), cx));
    }

    fn connect(&mut self, connection: u64) {
        self.arrive(connection, ConflictBehaviour::KickOld);
        self.accept(connection);
    }

    /// The connections that have the name.
    fn holders(&self) -> Vec<u64> {
        let instances = self.locals.all_at(DOMAIN);
        instances.iter().map(|it| it.connection.0).collect()
    }
}

fn name() -> Name {
    Name::of_domain(DomainKey::prepared(DOMAIN))
}

#[test]
fn contract_r3_of_two_connections_one_gets_the_name() {
    let mut node = Node::new(1, RegistryTable::default());
    node.arrive(1, ConflictBehaviour::Disconnect);
    node.arrive(2, ConflictBehaviour::Disconnect);
    node.accept(1);
    assert_eq!(node.admitted, [(1, true), (2, false)].into());
    assert_eq!(node.holders(), [1]);
}

#[test]
fn contract_s8_the_later_registration_wins_whatever_the_order_of_connections() {
    let mut node = Node::new(1, RegistryTable::default());
    node.connect(2);
    // Connection 1 is the oldest, but asks last. The outcomes arrive out of order.
    node.arrive(3, ConflictBehaviour::KickOld);
    node.arrive(1, ConflictBehaviour::KickOld);
    assert_eq!(node.holders(), [2]);
    node.accept(1);
    node.accept(3);
    assert_eq!(node.admitted, [(1, true), (2, true), (3, false)].into());
    assert_eq!(node.holders(), [1]);
}

#[test]
fn contract_r5_a_late_end_of_an_old_connection_leaves_its_successor_alone() {
    let mut node = Node::new(1, RegistryTable::default());
    node.connect(1);
    node.connect(2);
    let loss = |connection| Loss {
        name: name(),
        node: node.id,
        registration: node.rows[&connection],
        by: Some(NodeId(2)),
    };
    let (old, new, before) = (loss(1), loss(2), node.locals.generation());
    node.update(|it, cx| it.closed(ConnectionId(1), None, cx));
    node.update(|it, cx| it.lost(&old, cx));
    assert_eq!(
        (node.holders(), node.locals.generation()),
        (vec![2], before)
    );
    node.update(|it, cx| it.lost(&new, cx));
    assert!(node.holders().is_empty());
}

#[test]
fn contract_b3_a_result_counts_only_shortly_after_its_query_started() {
    let mut other = Node::new(1, RegistryTable::default());
    other.connect(1);
    let mut node = Node::new(2, other.replica.table);
    node.connect(1);
    node.locals.all()[0].outbox.close(CloseReason::Ended);
    let (start, query) = (node.now, (name(), PingStanding::Overdue));
    let ask = |node: &mut Node, after| {
        node.now = start + after;
        (
            node.update(|it, cx| it.has_replacement(&query.0, query.1, cx)),
            node.queries,
        )
    };
    assert_eq!(ask(&mut node, Duration::ZERO), (false, 1));
    node.lifecycle.found_replacement(&query, start);
    assert_eq!(ask(&mut node, QUERY_TIMEOUT / 2), (true, 1));
    assert_eq!(ask(&mut node, QUERY_TIMEOUT), (false, 2));
    node.lifecycle.found_replacement(&query, start);
    assert_eq!(ask(&mut node, QUERY_TIMEOUT), (false, 2));
}
