//! The chain of routing modules, which finds the served host or the components for a domain.

use std::sync::Arc;

use switchyard_listener::Domain;
use switchyard_registry::Registration;

use crate::config::RoutingModule;
use crate::instances::LocalComponent;

/// What the routing chain finds for a domain.
#[derive(Debug)]
pub(crate) enum ChainMatch {
    /// A served host (contract H).
    Entity,
    /// A component on this node.
    Local(LocalComponent),
    /// Components on any node (contract R2). Never empty.
    Instances(Arc<Vec<Registration>>),
}

/// The `routes` that are not excluded, or `None` if none is left.
pub(crate) fn without(
    routes: &Arc<Vec<Registration>>,
    is_excluded: impl Fn(&Registration) -> bool,
) -> Option<Arc<Vec<Registration>>> {
    if !routes.iter().any(&is_excluded) {
        return Some(Arc::clone(routes));
    }
    let left = routes.iter().filter(|route| !is_excluded(route));
    let left = Arc::new(Vec::from_iter(left.cloned()));
    Some(left).filter(|routes| !routes.is_empty())
}

/// The lookups that routing modules use. The node's tables implement it, and tests use maps.
pub(crate) trait Directory {
    /// Whether `domain` is in `general.hosts`.
    fn serves(&self, domain: &str) -> bool;

    /// The component on this node that is reached at `domain`.
    fn local(&self, domain: &str) -> Option<LocalComponent>;

    /// The components on all nodes that are reached at `domain`; never an empty slice.
    fn anywhere(&self, domain: &str) -> Option<Arc<Vec<Registration>>>;
}

/// The modules of `general.routing_modules`, in order (contract R1). The first that matches a
/// domain decides where its stanzas go.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    modules: Vec<RoutingModule>,
}

impl Chain {
    pub(crate) fn new(modules: Vec<RoutingModule>) -> Self {
        Self { modules }
    }

    /// Runs the modules for `to`. `None` if none matches.
    pub(crate) fn resolve(&self, to: &Domain, directory: &impl Directory) -> Option<ChainMatch> {
        let directory = self.reachable(directory);
        self.modules
            .iter()
            .find_map(|module| run(*module, to, &directory))
    }

    /// Restricts `directory` to the components that some module of this chain can find. Components
    /// registered by name and by prefix are instances of one domain (contract R2, R4), whichever
    /// module matches. A missing module hides its kind of registration.
    pub(crate) fn reachable<'a, D: Directory>(&'a self, directory: &'a D) -> Reachable<'a, D> {
        Reachable {
            chain: self,
            directory,
        }
    }

    /// Whether a module finds `route` on any node.
    pub(crate) fn reaches(&self, route: &Registration) -> bool {
        match route.name.is_subdomain {
            true => self.has(RoutingModule::DynamicDomains),
            false => self.has(RoutingModule::External),
        }
    }

    fn has(&self, module: RoutingModule) -> bool {
        self.modules.contains(&module)
    }

    /// Whether any module finds components on other nodes. If not, a local miss is final and needs
    /// no quorum read.
    pub(crate) fn reaches_other_nodes(&self) -> bool {
        self.modules.iter().any(|module| {
            matches!(
                module,
                RoutingModule::External | RoutingModule::DynamicDomains
            )
        })
    }

    /// Whether unmatched stanzas go to remote servers (contract F1).
    pub(crate) fn has_s2s(&self) -> bool {
        self.has(RoutingModule::S2s)
    }

    /// Whether a component may register the name of a served host. That requires an external module
    /// ahead of `localdomain` (contract R1, S8).
    pub(crate) fn components_override_hosts(&self) -> bool {
        let first = |wanted: &[RoutingModule]| {
            self.modules
                .iter()
                .position(|module| wanted.contains(module))
        };
        let external = first(&[RoutingModule::ExternalLocalnode, RoutingModule::External]);
        let local = first(&[RoutingModule::Localdomain]);
        match (external, local) {
            (Some(external), Some(local)) => external < local,
            (Some(_), None) => true,
            (None, _) => false,
        }
    }
}

/// See [`Chain::reachable`].
pub(crate) struct Reachable<'a, D> {
    chain: &'a Chain,
    directory: &'a D,
}

impl<D: Directory> Directory for Reachable<'_, D> {
    fn serves(&self, domain: &str) -> bool {
        self.directory.serves(domain)
    }

    fn local(&self, domain: &str) -> Option<LocalComponent> {
        let is_found = |local: &LocalComponent| match local.is_subdomain {
            true => self.chain.has(RoutingModule::DynamicDomains),
            false => {
                self.chain.has(RoutingModule::ExternalLocalnode)
                    || self.chain.has(RoutingModule::External)
            }
        };
        self.directory.local(domain).filter(is_found)
    }

    fn anywhere(&self, domain: &str) -> Option<Arc<Vec<Registration>>> {
        without(&self.directory.anywhere(domain)?, |route| {
            !self.chain.reaches(route)
        })
    }
}

/// Runs one module. `None` passes the decision to the next.
fn run(module: RoutingModule, to: &Domain, directory: &impl Directory) -> Option<ChainMatch> {
    let domain = to.as_str();
    let on_this_node = || directory.local(domain).map(ChainMatch::Local);
    let anywhere = || directory.anywhere(domain).map(ChainMatch::Instances);
    match module {
        // MongooseIM runs its filters here, of which Switchyard has none.
        RoutingModule::Global => None,
        RoutingModule::Localdomain => directory.serves(domain).then_some(ChainMatch::Entity),
        RoutingModule::ExternalLocalnode => on_this_node(),
        RoutingModule::External => anywhere(),
        // The whole chain decides which kinds of names count: see `Reachable`.
        RoutingModule::DynamicDomains => on_this_node().or_else(anywhere),
        // The resolver tries remote servers after every other module.
        RoutingModule::S2s => None,
    }
}

#[allow(clippy::disallowed_types, reason = "these tests are not simulated")]
#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use switchyard_listener::{Outbox, OutboxLimits};
    use switchyard_registry::{DomainKey, Incarnation, Name, NodeId, RegistrationId};

    use super::*;

    #[derive(Default)]
    struct Maps {
        hosts: Vec<Domain>,
        local: HashMap<String, LocalComponent>,
        anywhere: HashMap<String, Vec<Registration>>,
    }

    impl Directory for Maps {
        fn serves(&self, domain: &str) -> bool {
            self.hosts.iter().any(|host| host.as_str() == domain)
        }

        fn local(&self, domain: &str) -> Option<LocalComponent> {
            self.local.get(domain).cloned()
        }

        fn anywhere(&self, domain: &str) -> Option<Arc<Vec<Registration>>> {
            let routes = self.anywhere.get(domain)?;
            Some(routes.clone().into())
        }
    }

    impl Maps {
        /// Adds an instance on a new node.
        fn with_remote(mut self, domain: &str, is_subdomain: bool) -> Self {
            let routes = self.anywhere.entry(domain.into()).or_default();
            routes.push(Registration {
                node: NodeId(2 + routes.len() as u64),
                incarnation: Incarnation(7),
                id: RegistrationId(1),
                name: Name {
                    domain: DomainKey::prepared(domain),
                    is_subdomain,
                },
                hidden: false,
                internal: false,
                hold_ms: 0,
                exclusive: false,
                placement: Default::default(),
                rank: Default::default(),
            });
            self
        }

        fn with_local(mut self, domain: &str, is_subdomain: bool) -> Self {
            let local = LocalComponent {
                outbox: Arc::new(Outbox::new(OutboxLimits::default())),
                is_subdomain,
            };
            self.local.insert(domain.into(), local);
            self
        }

        fn serving(mut self, host: &str) -> Self {
            self.hosts.push(domain(host));
            self
        }
    }

    fn domain(name: &str) -> Domain {
        Domain::prepare(name).unwrap()
    }

    fn default_chain() -> Chain {
        use RoutingModule::*;
        Chain::new(vec![
            Global,
            Localdomain,
            ExternalLocalnode,
            External,
            DynamicDomains,
            S2s,
        ])
    }

    #[test]
    fn contract_r1_module_order_decides_what_serves_a_host() {
        let maps = Maps::default()
            .serving("example.org")
            .with_remote("example.org", false);
        let to = domain("example.org");
        assert!(matches!(
            default_chain().resolve(&to, &maps),
            Some(ChainMatch::Entity)
        ));
        assert!(!default_chain().components_override_hosts());

        let chain = Chain::new(vec![RoutingModule::External, RoutingModule::Localdomain]);
        assert!(matches!(
            chain.resolve(&to, &maps),
            Some(ChainMatch::Instances(_))
        ));
        assert!(chain.components_override_hosts());
    }

    #[test]
    fn contract_r1_a_chain_without_the_external_modules_reaches_no_component() {
        let maps = Maps::default().with_remote("a.example", false);
        let chain = Chain::new(vec![RoutingModule::Global, RoutingModule::Localdomain]);
        assert!(chain.resolve(&domain("a.example"), &maps).is_none());
        assert!(!chain.reaches_other_nodes());
    }

    #[test]
    fn contract_r2_localnode_alone_does_not_find_components_of_other_nodes() {
        let maps = Maps::default().with_remote("a.example", false);
        let chain = Chain::new(vec![RoutingModule::ExternalLocalnode]);
        assert!(chain.resolve(&domain("a.example"), &maps).is_none());
        assert!(
            default_chain()
                .resolve(&domain("a.example"), &maps)
                .is_some()
        );
    }

    #[test]
    fn contract_r4_components_by_name_and_by_prefix_are_instances_of_one_domain() {
        use RoutingModule::*;
        let domain = domain("chat.one.org");
        let maps = Maps::default()
            .with_remote("chat.one.org", false)
            .with_remote("chat.one.org", true);
        let instances = |modules: &[RoutingModule]| {
            let found = Chain::new(modules.to_vec()).resolve(&domain, &maps);
            match found {
                Some(ChainMatch::Instances(routes)) => {
                    routes.iter().map(|route| route.name.is_subdomain).collect()
                }
                _ => Vec::new(),
            }
        };
        for both in [[External, DynamicDomains], [DynamicDomains, External]] {
            assert_eq!(instances(&both), [false, true], "{both:?}");
        }
        assert_eq!(instances(&[External]), [false]);
        assert_eq!(instances(&[DynamicDomains]), [true]);
        assert_eq!(instances(&[ExternalLocalnode, DynamicDomains]), [true]);
        assert!(instances(&[ExternalLocalnode]).is_empty());

        // The local instance comes first, whether it is registered by name or by prefix.
        for is_subdomain in [false, true] {
            let maps = Maps::default()
                .with_remote("chat.one.org", !is_subdomain)
                .with_local("chat.one.org", is_subdomain);
            let found = default_chain().resolve(&domain, &maps);
            assert!(
                matches!(found, Some(ChainMatch::Local(_))),
                "{is_subdomain}"
            );
        }
    }
}
