//! Joins this node's routes and events with the nodes' reports. The facts of one domain take no
//! longer to gather when there are more domains.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use switchyard_listener::Domain;
use switchyard_listener::system::{self, HashMap, HashSet};
use switchyard_registry::{DomainKey, InstanceRecord, NodeId, Policy, Registration};

use super::exchange::Exchange;
use super::observer::{Observer, machine_of};
use super::report::{ClusterReports, NodeReport};
use crate::admin::traffic::Role;
use crate::admin::verdict::proto::{CommandState, InstanceSymptoms, UplinkHealth, UplinkSymptom};
use crate::admin::verdict::{DomainFacts, History, InstanceFacts, UplinkFacts};
use crate::events::proto::Event;
use crate::router::{ComponentTarget, HoldReason, RouteSink, Switch};
use crate::units::unix_millis;
use crate::uplink::UplinkState;

/// What the facts of all domains are drawn from.
pub(crate) struct FactSource<'a> {
    switch: &'a Switch,
    observer: &'a Observer,
    pub(super) reports: ClusterReports,
    node_names: HashMap<NodeId, String>,
    /// By domain, oldest first.
    events: HashMap<String, Vec<Event>>,
    at_join_limit: HashSet<Domain>,
    waiting_joins: HashMap<Domain, usize>,
}

impl<'a> FactSource<'a> {
    /// With `only`, the source has the events of no other domain.
    pub(super) fn new(switch: &'a Switch, exchange: &'a Exchange, only: Option<&str>) -> Self {
        let (registry, mut events) = (switch.registry(), HashMap::<_, Vec<_>>::default());
        for event in switch.meters().events().recent(only, usize::MAX) {
            events.entry(event.domain.clone()).or_default().push(event);
        }
        let nodes = registry.routes().nodes().into_iter();
        let nodes = nodes.map(|(id, node)| (id, node.name.to_string()));
        let own = (registry.node_id(), registry.name().to_owned());
        let rejoin = &switch.dispatcher.rejoin;
        let (joins, (_, is_full)) = (rejoin.domains(), rejoin.usage());
        Self {
            switch,
            observer: &exchange.observer,
            reports: exchange.reports(),
            node_names: nodes.chain([own]).collect(),
            events,
            at_join_limit: HashSet::from_iter(
                joins.iter().filter(|_| is_full).map(|it| it.0.clone()),
            ),
            // Their users have already waited for the takeover.
            waiting_joins: HashMap::from_iter(joins.into_iter().filter(|(_, count)| *count > 0)),
        }
    }

    /// The names that are configured, connected or awaited, or whose connector cannot register.
    pub(crate) fn names(&self) -> Vec<Domain> {
        let (registry, mut present) = (self.switch.registry(), BTreeSet::new());
        let (rows, locals) = (registry.routes().list(), self.switch.locals().all());
        let names = rows.iter().map(|row| &row.name.domain);
        let names = names.chain(locals.iter().map(|local| &local.name.domain));
        present.extend(
            names
                .filter(|name| name.is_domain())
                .map(ToString::to_string),
        );
        present.extend(
            registry
                .awaited_components()
                .into_iter()
                .map(|row| row.domain),
        );
        for symptoms in self.reports.all().flat_map(|node| &node.symptoms) {
            let unfit = symptoms
                .domains
                .iter()
                .filter(|(_, found)| !found.connectors.is_empty());
            present.extend(unfit.map(|(name, _)| name.clone()));
        }
        let mut configured = self.reports.configured_names();
        configured.retain(|name| !self.has_full_name(name));
        let names = present.union(&configured);
        names
            .filter_map(|name| Domain::prepare(name).ok())
            .collect()
    }

    /// Whether a component uses the secret of the prefix `name` under a full name, which then has
    /// the verdict.
    pub(super) fn has_full_name(&self, name: &str) -> bool {
        self.switch.hosts().iter().any(|host| {
            let full = format!("{name}.{host}");
            has_instance(self.switch, &full, |row| !row.name.is_subdomain)
                && self.reports.configured(&full).is_none()
        })
    }

    pub(crate) fn facts(&self, name: &Domain) -> DomainFacts {
        let (registry, address) = (self.switch.registry(), address_of(self.switch, name));
        let configured = self.reports.configured(name.as_str());
        let events = self
            .events
            .get(name.as_str())
            .map_or(&[][..], Vec::as_slice);
        let mut facts = DomainFacts {
            has_quorum: registry.is_in_majority(),
            copies: configured.as_ref().map(|entry| entry.copies),
            has_written_copies: configured
                .as_ref()
                .is_some_and(|entry| entry.has_written_copies),
            is_at_join_limit: self.at_join_limit.contains(&address),
            waiting_joins: self.waiting_joins.get(&address).copied().unwrap_or(0),
            history: History::new(events, unix_millis(system::now())),
            ..DomainFacts::default()
        };
        self.add_uplinks(&mut facts, name, configured.unwrap_or_default().servers);
        self.add_instances(&mut facts, &address);
        for node in self.reports.all() {
            let connectors = node
                .symptoms_of(name.as_str())
                .map(|found| &found.connectors);
            for connector in connectors.into_iter().flatten() {
                // A connector reports to every node.
                if !facts.connectors.contains(connector) {
                    facts.connectors.push(connector.clone());
                }
            }
            let symptoms = node.symptoms_of(address.as_str());
            facts.has_delayed_stanzas |= symptoms.is_some_and(|found| found.has_delayed_stanzas);
        }
        facts
    }

    /// `None` if the node's symptoms are not known.
    fn report_of(&self, node: NodeId) -> Option<&NodeReport> {
        match node == self.switch.registry().node_id() {
            true => Some(&self.reports.own),
            false => self
                .reports
                .peers
                .get(&node)
                .filter(|peer| peer.symptoms.is_some()),
        }
    }

    /// Adds the uplinks to the configured `servers`, and any other that is open.
    fn add_uplinks(&self, facts: &mut DomainFacts, domain: &Domain, mut servers: Vec<String>) {
        let symptom_on = |node: &NodeReport, server: &str| {
            node.symptoms_of(domain.as_str())?
                .uplinks
                .get(server)
                .cloned()
        };
        let has_failed = |symptom: &UplinkSymptom| symptom.health() == UplinkHealth::Failed;
        let group = self.switch.uplinks.table.group_of(domain);
        for uplink in group.iter().flat_map(|group| &group.all) {
            let server = uplink.server.clone();
            let symptom = match self.switch.uplinks.state(uplink) {
                UplinkState::Down => continue,
                UplinkState::Lossy => UplinkHealth::Lossy.into(),
                UplinkState::Open => {
                    let holder = self.switch.uplinks.holder_of(uplink);
                    let report = holder.and_then(|node| self.report_of(node));
                    let silent = holder.filter(|_| report.is_none());
                    facts
                        .silent_nodes
                        .extend(silent.and_then(|node| self.node_names.get(&node).cloned()));
                    // After a cut, the row is open again long before the server responds.
                    report
                        .and_then(|node| symptom_on(node, &server))
                        .unwrap_or_default()
                }
            };
            servers.retain(|other| *other != server);
            facts.uplinks.push(UplinkFacts { server, symptom });
        }
        for server in servers {
            let failure =
                (self.reports.all()).find_map(|node| symptom_on(node, &server).filter(has_failed));
            let symptom = failure.unwrap_or_else(|| UplinkHealth::Connecting.into());
            facts.uplinks.push(UplinkFacts { server, symptom });
        }
    }

    fn add_instances(&self, facts: &mut DomainFacts, address: &Domain) {
        let registry = self.switch.registry();
        let targets = self
            .switch
            .dispatcher
            .resolver
            .instances_in_cluster(address);
        let listing = registry.routes().listing(address.as_str());
        let records = listing.seats.iter().map(|seat| (seat.key(), &seat.seat));
        let records: HashMap<_, _> = records.collect();
        let draining = listing.rows.iter().filter(|row| row.placement.is_draining);
        let draining: HashSet<_> = draining.map(|row| (row.node, row.id)).collect();
        // Only the table has the names of nodes that have left.
        let listed = LazyCell::new(|| {
            let rows = registry.components_at(&DomainKey::prepared(address.clone()));
            let rows = rows
                .into_iter()
                .map(|row| ((row.node_id, row.connection), (row.instance, row.node)));
            rows.collect::<HashMap<_, _>>()
        });
        let has_standbys = targets.selector.policy == Policy::Standby;
        for target in targets.components() {
            // A login has the name on its node before the registry has accepted it.
            if (target.local.as_ref()).is_some_and(|local| local.outbox.meter().is_logging_in()) {
                continue;
            }
            let (key, (origin, number)) = ((target.node, target.connection.1), target.id.0);
            let (id, node) = match (self.node_names.get(&origin), self.node_names.get(&key.0)) {
                (Some(origin), Some(node)) => (format!("{origin}/{number}"), node.clone()),
                _ => listed.get(&(key.0.0, key.1.0)).cloned().unwrap_or_default(),
            };
            let record = records.get(&key).copied();
            let is_successor = record.is_some_and(|record| record.heir_to.is_some());
            let role = if target.held == Some(HoldReason::Awaited) {
                Role::Awaited
            } else if draining.contains(&key) {
                Role::Draining
            } else if !target.is_active && (has_standbys || is_successor) {
                Role::Standby
            } else {
                Role::Active
            };
            let instance = InstanceFacts {
                is_reachable: match &target.sink {
                    Some(RouteSink::Link(link, _)) => !link.is_down(),
                    sink => sink.is_some(),
                },
                // Contract B1: only a node with a lease may choose the active instance.
                is_chosen: (target.is_active || role == Role::Active)
                    && (!has_standbys || registry.has_valid_lease()),
                symptoms: self.symptoms_of(target, record),
                id,
                node,
                role,
            };
            if instance.takes_traffic() && self.report_of(target.node).is_none() {
                facts.silent_nodes.insert(instance.node.clone());
            }
            facts.instances.push(instance);
        }
        let order =
            |copy: &InstanceFacts| (copy.role, copy.symptoms.machine.clone(), copy.id.clone());
        facts.instances.sort_by_cached_key(order);
    }

    fn symptoms_of(
        &self,
        target: &ComponentTarget,
        record: Option<&InstanceRecord>,
    ) -> InstanceSymptoms {
        let (number, report) = (target.connection.1.0, self.report_of(target.node));
        let of_node = report.and_then(|report| report.symptoms.as_ref());
        let reported = of_node.and_then(|node| node.instances.get(&number));
        let mut symptoms = reported.cloned().unwrap_or_default();
        if let Some(local) = &target.local {
            symptoms.machine = machine_of(local);
            symptoms.unfit = local.outbox.meter().unfitness();
            symptoms.set_command(self.observer.command_state(local));
        } else if let Some(record) = record {
            symptoms.machine = record.source.to_canonical().to_string();
            // A new connector may have a command. Its node says so in a moment.
            let is_unreported = of_node.is_some_and(|node| node.newest_resumable < number);
            if is_unreported && record.token.is_some() && record.resumptions == 0 {
                symptoms.set_command(CommandState::Idle);
            }
        } else if let Some(peer) = self.reports.peers.get(&target.node)
            && let Some(machine) = peer.machines.get(&number)
        {
            symptoms.machine.clone_from(machine);
        }
        symptoms
    }
}

/// Whether a connected or awaited instance at `domain` passes `test`.
fn has_instance(switch: &Switch, domain: &str, test: impl Fn(&Registration) -> bool) -> bool {
    let listing = switch.registry().routes().listing(domain);
    let recorded = listing.seats.iter().map(|seat| &seat.registration);
    listing.rows.iter().chain(recorded).any(test)
}

/// The routable address of `name`. A component that registered it as a prefix is reached below a
/// served host (contract R4).
pub(super) fn address_of(switch: &Switch, name: &Domain) -> Domain {
    let is_prefix =
        |row: &Registration| row.name.is_subdomain && row.name.domain.as_str() == name.as_str();
    let mut below = switch.hosts().iter().map(|host| format!("{name}.{host}"));
    below
        .find(|full| has_instance(switch, full, is_prefix))
        .and_then(|full| Domain::prepare(&full).ok())
        .unwrap_or_else(|| name.clone())
}
