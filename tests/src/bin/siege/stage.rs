//! Configures and starts the processes and servers that last for all rounds of a seed.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use switchyard_tests::{Cluster, Host, Node, PortBlock, SECRET};
use tokio::runtime::Runtime;

use super::args::Siege;
use super::connectors::Connector;
use super::features::Feature;
use super::people::{Listeners, SPAMMER, shared_domains};
use super::policy::Policy;
use super::rooms::SERVICE;
use super::service::Service;

/// A short lease, so that a node is declared dead within seconds.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
const SHARED_KEYS: &str = "hold = 5000";
const PING_TIMEOUT: u64 = 6000;
/// The smallest that a node accepts.
const SMALL_BUDGET: u64 = 4 << 20;

pub(crate) struct Stage {
    pub(crate) runtime: Runtime,
    pub(crate) features: Vec<Feature>,
    pub(crate) shared: Vec<(Policy, Listeners)>,
    /// Only with `--registry`.
    pub(crate) churn: Option<ChurnListeners>,
    /// One for each policy. Each prefers another node.
    pub(crate) connectors: Vec<Connector>,
    pub(crate) service: Service,
    pub(crate) cluster: Cluster,
    _ports: Vec<PortBlock>,
}

/// The listeners of the registry check.
#[derive(Debug, Clone)]
pub(crate) struct ChurnListeners {
    pub(crate) plain: Listeners,
    /// With `conflict_scope = "cluster"`.
    pub(crate) exclusive: Listeners,
    /// Also with cluster scope, and with `kick_old`.
    pub(crate) takeover: Listeners,
}

impl ChurnListeners {
    fn add(cluster: &Cluster, reserved: &mut Vec<PortBlock>) -> Result<Self> {
        let mut add = |keys| add_listeners(cluster, &format!("hold = 2000\n{keys}"), reserved);
        Ok(Self {
            plain: add("")?,
            exclusive: add("conflict_scope = 'cluster'\nhidden_components = true")?,
            takeover: add("conflict_scope = 'cluster'\nconflict_behaviour = 'kick_old'")?,
        })
    }
}

impl Stage {
    pub(crate) fn start(siege: &Siege, features: Vec<Feature>, rng: &mut Rng) -> Result<Self> {
        let has = |feature| features.contains(&feature);
        let lease = format!("lease = {}", LEASE.as_millis());
        let mut cluster = Cluster::prepare_linked(siege.nodes.into(), &lease)?;
        let mut ports = Vec::new();
        let mut shared = Vec::new();
        for policy in &siege.balance {
            let listeners = add_shared_listeners(&cluster, *policy, SHARED_KEYS, &mut ports)?;
            shared.push((*policy, listeners));
        }
        // A small crowd uses only the first policies.
        rng.shuffle(&mut shared);
        let keys = format!("hold = 15000\nrejoin = {}", has(Feature::Rejoin));
        let for_service = add_shared_listeners(&cluster, Policy::Standby, &keys, &mut ports)?;
        let users_server = has(Feature::Uplink).then(|| Host::start("")).transpose()?;
        for node in cluster.iter() {
            if has(Feature::Declared) {
                declare(node, SERVICE, Policy::Standby, &keys)?;
                for (domain, policy) in shared_domains(siege.crowd, &shared) {
                    declare(node, &domain, policy, SHARED_KEYS)?;
                }
            }
            if has(Feature::Pings) {
                let keys = format!("\nping_timeout = {PING_TIMEOUT}\nhold = ");
                node.edit(|text| text.replace("\nhold = ", &keys))?;
            }
            if has(Feature::Budgets) {
                let keys = format!("[node]\nmax_outbox_bytes = {SMALL_BUDGET}");
                node.edit(|text| text.replace("[node]", &keys))?;
                // Only the stalled pairs use this listener.
                node.edit(|text| {
                    text.replace("\nhidden_comp", "\nwrite_timeout = 86400000\nhidden_comp")
                })?;
            }
            deny_spam(node)?;
            if let Some(users) = &users_server {
                node.edit(|text| text + &users.uplink(SERVICE))?;
            }
        }
        // These come last, so that they get neither pings nor the access rule.
        let churn = siege
            .registry
            .then(|| ChurnListeners::add(&cluster, &mut ports))
            .transpose()?;
        cluster.start_all()?;
        let (runtime, dir) = (Runtime::new()?, cluster.dir());
        let _context = runtime.enter();
        let mut connectors = Vec::new();
        for (number, (policy, listeners)) in shared.iter().enumerate() {
            let name = format!("connector{number}-{}", policy.name());
            connectors.push(Connector::start(name, listeners, number, |_| Vec::new())?);
        }
        let service = Service::start(dir, &for_service, &features, rng)?;
        service.start_users(users_server, connectors[0].address);
        Ok(Self {
            runtime,
            features,
            shared,
            churn,
            connectors,
            service,
            cluster,
            _ports: ports,
        })
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn all_connectors(&self) -> impl Iterator<Item = &Connector> {
        self.connectors.iter().chain(&self.service.connectors)
    }

    /// Copies the logs, because the cluster's directory is deleted on drop.
    pub(crate) fn keep_logs(&self) -> Result<PathBuf> {
        let dir = tempfile::Builder::new().prefix("siege-").tempdir()?.keep();
        for node in self.cluster.iter() {
            fs::write(dir.join(format!("{}.log", node.name())), node.log())?;
        }
        for Connector { name, process, .. } in self.all_connectors() {
            fs::write(dir.join(format!("{name}.log")), process.log())?;
        }
        Ok(dir)
    }
}

/// Gives every node a shared listener with this policy.
fn add_shared_listeners(
    cluster: &Cluster,
    policy: Policy,
    keys: &str,
    reserved: &mut Vec<PortBlock>,
) -> Result<Listeners> {
    let balance = policy.name();
    let keys = format!("{keys}\nconflict_behaviour = 'share'\nbalance = '{balance}'");
    add_listeners(cluster, &keys, reserved)
}

fn add_listeners(
    cluster: &Cluster,
    keys: &str,
    reserved: &mut Vec<PortBlock>,
) -> Result<Listeners> {
    let ports = PortBlock::reserve()?;
    let add = |(node, index): (&Node, u16)| {
        let address = ports.address(index);
        let listener = format!(
            "\n[[listen.component]]\nport = {}\nip_address = \"{}\"\npassword = \"{SECRET}\"\n\
             {keys}\n",
            address.port(),
            address.ip()
        );
        node.edit(|text| text + &listener)?;
        Ok(address)
    };
    let listeners = cluster.iter().zip(0..).map(add).collect();
    reserved.push(ports);
    listeners
}

fn declare(node: &Node, domain: &str, policy: Policy, keys: &str) -> Result<()> {
    let table = format!(
        "\n[[component]]\ndomain = \"{domain}\"\npassword = \"{SECRET}\"\n{keys}\nbalance = \"{}\"\n",
        policy.name()
    );
    node.edit(|text| text + &table)
}

/// Adds an access rule, which splits queued and in-flight batches (contract L2).
fn deny_spam(node: &Node) -> Result<()> {
    let rules = format!(
        "[acl]\nspammers = [{{user = \"{SPAMMER}\"}}]\n[access]\n\
         people = [{{acl = \"spammers\", value = \"deny\"}}, {{acl = \"all\", value = \"allow\"}}]\n"
    );
    node.edit(|text| text.replace("\nhold = ", "\naccess = \"people\"\nhold = ") + &rules)
}
