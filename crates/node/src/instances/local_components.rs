//! The index of this node's instances, by name, domain and registration.

use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use switchyard_listener::{ConnectionId, Delivery, Domain, Outbox};
use switchyard_registry::{DomainKey, DomainKeys, Name, Placement, Policy, RegistrationId};
use tokio::time::Instant;

use super::changes::DomainChanges;
use super::local_instance::LocalInstance;
use crate::peer::Destination;
use crate::process::ShardedMap;
use crate::signal::Signal;

/// The result of looking up a domain among this node's components.
#[derive(Debug, Clone)]
pub(crate) struct LocalComponent {
    pub(crate) outbox: Arc<Outbox>,
    /// It is reached by a prefix (contract R4).
    pub(crate) is_subdomain: bool,
}

/// The components connected to this node: one instance per name, unless its listener shares names
/// (contract R3). Names that have a domain in common count as one (contract R4).
///
/// An instance gets its name as soon as its handshake is verified, before the cluster commits the
/// registration. Other nodes may see the commit first and send at once; their stanzas wait in the
/// outbox until `<handshake/>` has been written.
///
/// Any thread may read it, but only one at a time may give out or take away names.
#[derive(Debug)]
pub(crate) struct LocalComponents {
    /// `general.hosts`.
    hosts: Arc<[Domain]>,
    names: ShardedMap<Name, Vec<Arc<LocalInstance>>>,
    /// The same instances, by the domains at which they are reached.
    domains: ShardedMap<DomainKey, Vec<Arc<LocalInstance>>>,
    /// The same instances by registration, plus those with a pending takeover, which other nodes
    /// may see first.
    registrations: ShardedMap<RegistrationId, Arc<LocalInstance>>,
    /// Spares most nodes the search for a prefix in `names`.
    has_had_prefix: AtomicBool,
    /// The entries of `registrations`, by connection.
    connections: ShardedMap<u64, Arc<LocalInstance>>,
    /// Former instances of each domain, until their outboxes are settled.
    leaving: ShardedMap<DomainKey, Vec<Arc<LocalInstance>>>,
    /// The instances that are draining, or were drained a moment ago.
    draining: Mutex<Vec<Arc<LocalInstance>>>,
    pub(crate) changes: Signal,
    /// The same changes, and those of the table and the links.
    pub(crate) by_domain: DomainChanges,
    next_registration: AtomicU64,
}

/// Settled entries are pruned from `leaving` when its length is a multiple of this.
const PRUNE_INTERVAL: usize = 1024;

impl LocalComponents {
    /// An empty index for a node that serves `hosts` and numbers its registrations from `first`.
    pub(crate) fn new(hosts: Arc<[Domain]>, first: RegistrationId) -> Self {
        Self {
            by_domain: DomainChanges::new(Arc::clone(&hosts)),
            hosts,
            names: ShardedMap::default(),
            domains: ShardedMap::default(),
            registrations: ShardedMap::default(),
            has_had_prefix: AtomicBool::new(false),
            connections: ShardedMap::default(),
            leaving: ShardedMap::default(),
            draining: Mutex::default(),
            changes: Signal::default(),
            next_registration: AtomicU64::new(first.0),
        }
    }

    /// The instances that keep a connection with `placement` from having `name`. A prefix can
    /// conflict with one at each of its domains.
    pub(crate) fn rivals(&self, name: &Name, placement: Placement) -> Vec<Arc<LocalInstance>> {
        if placement.shares_node && self.other_policy(name, placement.policy).is_none() {
            return Vec::new();
        }
        let mut present = self.present(name);
        present.retain(|it| !placement.shares_node || it.placement.policy != placement.policy);
        present
    }

    /// The policy of an instance that has `name` or one of its domains, if that is not `policy`.
    pub(crate) fn other_policy(&self, name: &Name, policy: Policy) -> Option<Policy> {
        // The instances of a name, and those of a domain, all have one policy (contract B1).
        let of = |all: &[Arc<LocalInstance>]| {
            Some(all.first()?.placement.policy).filter(|it| *it != policy)
        };
        let mut domains = name.domains(&*self.hosts).into_iter();
        let by_name = self.names.get(name).and_then(|all| of(&all));
        by_name.or_else(|| domains.find_map(|domain| of(&self.domains.get(&domain)?)))
    }

    /// Gives `instance` the name of `rivals`, which the caller removes afterwards, so that lookups
    /// never find the name free.
    pub(crate) fn supersede(&self, instance: &Arc<LocalInstance>, rivals: &[Arc<LocalInstance>]) {
        rivals.iter().for_each(|it| self.mark_leaving(it));
        self.insert(instance);
    }

    /// Makes `instance` reachable by its registration before it has its name. Stanzas from other
    /// nodes then wait in its outbox.
    pub(crate) fn announce(&self, instance: &Arc<LocalInstance>) {
        instance.identify_outbox();
        self.connections
            .insert(instance.connection.0, Arc::clone(instance));
        self.registrations
            .insert(instance.registration, Arc::clone(instance));
    }

    pub(crate) fn by_registration(&self, id: RegistrationId) -> Option<Arc<LocalInstance>> {
        self.registrations.get(&id).map(|it| Arc::clone(&it))
    }

    /// The instance of `connection`, while that has its name.
    pub(crate) fn by_connection(&self, connection: ConnectionId) -> Option<Arc<LocalInstance>> {
        let found = Arc::clone(&*self.connections.get(&connection.0)?);
        self.has(&found).then_some(found)
    }

    /// The domains at which `name` is reached on this node (contract R4).
    pub(crate) fn domains_of(&self, name: &Name) -> DomainKeys {
        name.domains(&*self.hosts)
    }

    /// The instance that receives a peer's stanzas for `to`.
    pub(crate) fn instance_for(&self, to: &Destination) -> Option<Arc<LocalInstance>> {
        self.by_registration(to.registration)
    }

    /// The outbox of [`Self::instance_for`].
    pub(crate) fn outbox(&self, to: &Destination) -> Option<Arc<Outbox>> {
        Some(Arc::clone(&self.instance_for(to)?.outbox))
    }

    /// A new registration id, higher than all earlier ones.
    pub(crate) fn next_registration(&self) -> RegistrationId {
        RegistrationId(self.next_registration.fetch_add(1, Ordering::Relaxed))
    }

    /// The outbox of a former connection of `domain` that can still return stanzas.
    pub(crate) fn leaving(&self, domain: &str) -> Option<Arc<Outbox>> {
        let is_unsettled = |it: &Arc<LocalInstance>| !it.outbox.is_settled();
        let leaving = self.leaving.get(domain)?;
        if let Some(instance) = leaving.iter().find(|it| is_unsettled(it)) {
            return Some(Arc::clone(&instance.outbox));
        }
        drop(leaving);
        let is_over = |_: &DomainKey, instances: &Vec<_>| !instances.iter().any(is_unsettled);
        self.leaving.remove_if(domain, is_over);
        None
    }

    /// The former connection of `domain` that has `outbox`, until that is settled.
    pub(crate) fn leaving_with(&self, domain: &str, outbox: &Outbox) -> Option<Arc<LocalInstance>> {
        let leaving = self.leaving.get(domain)?;
        leaving.iter().find(|it| it.owns(outbox)).cloned()
    }

    /// Whether newer stanzas may have reached another instance than `delivery`, which an ended
    /// connection of `domain` returned, so that rerouting it would break their order.
    pub(crate) fn is_overtaken(&self, domain: &str, delivery: &Delivery) -> bool {
        let is_overtaken = |it: &Arc<LocalInstance>| {
            !it.outbox.is_settled() && it.state.lock().is_overtaken(delivery.since, Instant::now())
        };
        let leaving = self.leaving.get(domain);
        leaving.is_some_and(|it| it.iter().any(is_overtaken))
    }

    fn mark_leaving(&self, instance: &Arc<LocalInstance>) {
        if instance.outbox.is_settled() {
            return;
        }
        if self.leaving.len() >= PRUNE_INTERVAL && self.leaving.len().is_multiple_of(PRUNE_INTERVAL)
        {
            let is_unsettled = |it: &Arc<LocalInstance>| !it.outbox.is_settled();
            self.leaving
                .retain(|_, instances| instances.iter().any(is_unsettled));
        }
        for domain in instance.name.domains(&*self.hosts) {
            let mut instances = self.leaving.entry(domain).or_default();
            instances
                .retain(|it| !it.outbox.is_settled() && it.registration != instance.registration);
            instances.push(Arc::clone(instance));
        }
    }

    /// The newest instance that is reached at `domain`.
    pub(crate) fn at(&self, domain: &str) -> Option<LocalComponent> {
        self.domains
            .get(domain)?
            .last()
            .map(|instance| LocalComponent {
                outbox: Arc::clone(&instance.outbox),
                is_subdomain: instance.name.is_subdomain,
            })
    }

    /// Every instance that is reached at `domain`.
    pub(crate) fn all_at(&self, domain: &str) -> Vec<Arc<LocalInstance>> {
        self.domains
            .get(domain)
            .map(|it| it.clone())
            .unwrap_or_default()
    }

    /// Like [`Self::all_at`], with the instances that have `name` as their prefix.
    pub(crate) fn all_named(&self, name: &DomainKey) -> Vec<Arc<LocalInstance>> {
        let mut instances = self.all_at(name.as_str());
        if let Some(by_prefix) = self.names.get(&Name::of_prefix(name.clone())) {
            instances.extend_from_slice(&by_prefix);
        }
        instances
    }

    /// Whether [`Self::all_named`] may find an instance that can resume or runs a command.
    pub(crate) fn may_have_connector(&self, name: &str) -> bool {
        let may_have = |all: &[Arc<LocalInstance>]| {
            all.len() > 1 || all.iter().any(|it| it.token.is_some() || it.runs_command)
        };
        let by_prefix = || self.names.get(&Name::of_prefix(DomainKey::read(name)?));
        self.domains.get(name).is_some_and(|all| may_have(&all))
            || self.has_had_prefix.load(Ordering::Acquire)
                && by_prefix().is_some_and(|all| may_have(&all))
    }

    /// The instance at `domain` that has `outbox`.
    pub(crate) fn with_outbox(&self, domain: &str, outbox: &Outbox) -> Option<Arc<LocalInstance>> {
        let all = self.domains.get(domain)?;
        all.iter().rfind(|it| it.owns(outbox)).cloned()
    }

    /// The number of other instances at `domain`. `None` unless `instance` is there.
    pub(crate) fn count_beside(&self, domain: &str, instance: &LocalInstance) -> Option<usize> {
        let all = self.domains.get(domain)?;
        let is_own = |it: &Arc<LocalInstance>| it.registration == instance.registration;
        all.iter().rev().any(is_own).then(|| all.len() - 1)
    }

    /// The instance that has `outbox`, at any domain.
    pub(crate) fn owner_of(&self, outbox: &Outbox) -> Option<Arc<LocalInstance>> {
        let found = self.connections.get(&outbox.connection()?)?;
        Some(Arc::clone(&found))
    }

    pub(crate) fn set_draining(&self, instance: &Arc<LocalInstance>, is_draining: bool) {
        let mut draining = self.draining.lock();
        draining.retain(|it| it.registration != instance.registration);
        draining.extend(is_draining.then(|| Arc::clone(instance)));
    }

    pub(crate) fn draining(&self) -> Vec<Arc<LocalInstance>> {
        self.draining.lock().clone()
    }

    /// The draining instance that has `outbox`, also after its connection has ended.
    pub(crate) fn draining_with(&self, outbox: &Outbox) -> Option<Arc<LocalInstance>> {
        let draining = self.draining.lock();
        let found = draining.iter().find(|it| it.owns(outbox));
        found.cloned()
    }

    /// Whether this node has an instance of `domain` that takes traffic without a lease (contract
    /// B1).
    pub(crate) fn serves_without_lease(&self, domain: &str) -> bool {
        self.all_at(domain)
            .iter()
            .any(|it| it.placement.policy != Policy::Standby)
    }

    /// Every instance on this node.
    pub(crate) fn all(&self) -> Vec<Arc<LocalInstance>> {
        self.names
            .iter()
            .flat_map(|it| it.value().clone())
            .collect()
    }

    /// Whether the connection of `instance` still has its name.
    pub(crate) fn has(&self, instance: &LocalInstance) -> bool {
        let present = self.names.get(&instance.name);
        // Mostly new instances ask, and they are at the end.
        present.is_some_and(|all| {
            all.iter()
                .rev()
                .any(|it| it.connection == instance.connection)
        })
    }

    /// Increases with every change.
    pub(crate) fn generation(&self) -> u64 {
        self.changes.count()
    }

    /// The number of instances.
    pub(crate) fn len(&self) -> usize {
        self.names.iter().map(|it| it.len()).sum()
    }

    /// The instances that have `name` or one of its domains, without duplicates.
    pub(crate) fn present(&self, name: &Name) -> Vec<Arc<LocalInstance>> {
        let mut present = self
            .names
            .get(name)
            .map(|it| it.clone())
            .unwrap_or_default();
        for domain in name.domains(&*self.hosts) {
            present.extend(self.all_at(domain.as_str()));
        }
        present.sort_by_key(|it| it.registration);
        present.dedup_by_key(|it| it.registration);
        present
    }

    /// Gives `instance` its name, beside the instances that have it.
    pub(crate) fn insert(&self, instance: &Arc<LocalInstance>) {
        self.announce(instance);
        (self.has_had_prefix).fetch_or(instance.name.is_subdomain, Ordering::Release);
        attach(&self.names, instance.name.clone(), instance);
        for domain in instance.name.domains(&*self.hosts) {
            // A connection that registers again keeps its outbox, which will not settle while it is
            // open.
            if let Some(mut leaving) = self.leaving.get_mut(&domain) {
                leaving.retain(|it| it.connection != instance.connection);
            }
            attach(&self.domains, domain, instance);
        }
        self.changed_at(&instance.name);
    }

    /// Removes `instance` from the indexes. Other instances of its name stay.
    pub(crate) fn remove(&self, instance: &Arc<LocalInstance>) {
        // First, so that a lookup which finds no instance knows that stanzas may still be returned.
        self.mark_leaving(instance);
        self.registrations.remove(&instance.registration);
        self.connections
            .remove_if(&instance.connection.0, |_, listed| {
                listed.registration == instance.registration
            });
        detach(&self.names, &instance.name, instance);
        for domain in instance.name.domains(&*self.hosts) {
            detach(&self.domains, &domain, instance);
        }
        self.changed_at(&instance.name);
    }

    /// Invalidates cached routes after a change that concerns only `name`.
    pub(crate) fn changed_at(&self, name: &Name) {
        self.changes.raise();
        self.by_domain.raise(&name.domain, &self.domains_of(name));
    }

    /// Invalidates cached routes after a change that can concern any domain.
    pub(crate) fn changed(&self) {
        self.changes.raise();
        self.by_domain.raise_all();
    }
}

fn attach<K: Hash + Eq>(
    index: &ShardedMap<K, Vec<Arc<LocalInstance>>>,
    key: K,
    instance: &Arc<LocalInstance>,
) {
    index
        .entry(key)
        .or_insert_with(|| Vec::with_capacity(1))
        .push(Arc::clone(instance));
}

fn detach<K: Hash + Eq>(
    index: &ShardedMap<K, Vec<Arc<LocalInstance>>>,
    key: &K,
    instance: &Arc<LocalInstance>,
) {
    index.remove_if_mut(key, |_, instances| {
        instances.retain(|it| it.registration != instance.registration);
        instances.is_empty()
    });
}

#[allow(clippy::disallowed_types, reason = "these tests are not simulated")]
#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;
    use switchyard_listener::OutboxLimits;

    use super::*;

    fn name(domain: &str, is_subdomain: bool) -> Name {
        Name {
            domain: DomainKey::prepared(domain),
            is_subdomain,
        }
    }

    fn instance_named(name: Name, connection: u64, registration: u64) -> Arc<LocalInstance> {
        let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
        let (connection, id) = (ConnectionId(connection), RegistrationId(registration));
        Arc::new(LocalInstance::new(name, connection, id, outbox))
    }

    fn instance(connection: u64, registration: u64) -> Arc<LocalInstance> {
        instance_named(name("a.example", false), connection, registration)
    }

    fn locals() -> LocalComponents {
        let hosts = ["one.org", "x.one.org", "two.org"].map(|host| Domain::prepare(host).unwrap());
        LocalComponents::new(hosts.into(), RegistrationId(1))
    }

    #[test]
    fn contract_c3_a_connection_that_registers_twice_does_not_wait_for_itself() {
        let (locals, first) = (locals(), instance(1, 1));
        locals.insert(&first);
        locals.remove(&first);
        assert!(locals.leaving("a.example").is_some());
        let (name, outbox) = (first.name.clone(), Arc::clone(&first.outbox));
        let second = LocalInstance::new(name, first.connection, RegistrationId(2), outbox);
        locals.insert(&Arc::new(second));
        assert!(locals.leaving("a.example").is_none());
    }

    fn any_name() -> impl Strategy<Value = Name> {
        let names = [
            ("p", true),
            ("p.x", true),
            ("q", true),
            ("p.one.org", false),
            ("p.x.one.org", false),
            ("p.two.org", false),
            ("p", false),
        ];
        prop::sample::select(
            names
                .map(|(domain, is_subdomain)| name(domain, is_subdomain))
                .to_vec(),
        )
    }

    proptest! {
        /// A name is the set of its domains, and no domain belongs to two instances.
        #[test]
        fn contract_r4_names_that_share_a_domain_are_one(
            steps in prop::collection::vec((any_name(), 0..3_u8), 1..30)
        ) {
            let locals = locals();
            let reach = |name: &Name| -> HashSet<DomainKey> {
                name.domains(&*locals.hosts).into_iter().collect()
            };
            let mut model: Vec<(Name, u64)> = Vec::new();
            for ((name, action), number) in steps.into_iter().zip(1..) {
                let domains = reach(&name);
                let (same, others): (Vec<_>, Vec<_>) = model
                    .iter()
                    .cloned()
                    .partition(|(other, _)| !reach(other).is_disjoint(&domains));
                let new = instance_named(name.clone(), number, number);
                let connections = |instances: Vec<Arc<LocalInstance>>| -> HashSet<u64> {
                    instances.iter().map(|instance| instance.connection.0).collect()
                };
                let expected: HashSet<u64> = same.iter().map(|(_, number)| *number).collect();
                let rivals = locals.rivals(&name, new.placement);
                prop_assert_eq!(connections(rivals.clone()), expected);
                match action {
                    0 if rivals.is_empty() => {
                        locals.insert(&new);
                        model.push((name, number));
                    }
                    0 => {}
                    1 => {
                        locals.supersede(&new, &rivals);
                        rivals.iter().for_each(|it| locals.remove(it));
                        model = others;
                        model.push((name, number));
                    }
                    _ => {
                        if let Some(held) = rivals.iter().find(|it| it.name == name) {
                            locals.remove(held);
                        }
                        model.retain(|(other, _)| *other != name);
                    }
                }
                prop_assert_eq!(locals.len(), model.len());
                let reached: HashSet<DomainKey> = model.iter().flat_map(|(name, _)| reach(name)).collect();
                let found = locals.domains.iter().map(|entry| entry.key().clone()).collect();
                prop_assert_eq!(reached, found);
            }
        }
    }
}
