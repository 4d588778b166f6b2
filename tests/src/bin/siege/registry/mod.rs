//! Checks the registry during and after the faults of a round, while components connect and
//! disconnect, and others saturate the links (contract D1, R2, R3, R5, R7).

mod churn;
mod connections;
mod listing;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use switchyard_tests::{Cluster, Component, FaultLog, Traffic, eventually};

use self::churn::Churner;
use self::connections::{Connections, Key, SUFFIX};
use self::listing::{Incarnations, Listing, incarnations};
use super::stage::{ChurnListeners, Stage};

const CHURNERS: usize = 3;
const POLL: Duration = Duration::from_millis(700);
/// The timeout for the cluster to converge after a round. The faults may leave much to catch up on.
const CONVERGENCE: Duration = Duration::from_secs(60);

/// Its churning components stay connected from one round to the next.
pub(crate) struct RegistryCheck {
    listeners: ChurnListeners,
    churners: Vec<Churner>,
    round: u64,
}

impl RegistryCheck {
    pub(crate) fn new(listeners: ChurnListeners, rng: &mut Rng) -> Self {
        let churners = (0..CHURNERS)
            .map(|number| Churner::new(number, rng.fork(), listeners.clone()))
            .collect();
        Self {
            listeners,
            churners,
            round: 0,
        }
    }

    /// Runs `inject`, which must record its faults in `log` and leave all nodes ready.
    pub(crate) fn around(
        &mut self,
        stage: &mut Stage,
        log: &FaultLog,
        inject: impl FnOnce(&mut Stage) -> Result<()>,
    ) -> Result<()> {
        let connections = &Connections::new(log, &stage.cluster);
        let before = incarnations(&stage.cluster[0])?;
        let (traffic, senders) = self.start_traffic()?;
        let reads = self.churn_during(stage, connections, inject)?;
        let cluster = &stage.cluster;
        let after = self.converge(cluster, connections, &traffic, &senders)?;

        let (mut ended, mut hung) = (Vec::new(), Vec::new());
        for key @ (domain, node) in &senders {
            let has_expired = before.get(node) != after.get(node);
            ensure!(
                !has_expired || connections.is_disturbed(*node),
                "{} lost its lease without a fault",
                cluster[*node].name()
            );
            if has_ended(cluster, connections, &traffic, key) {
                ended.push(domain.as_str());
            } else if has_expired {
                hung.push(domain.as_str());
            }
        }
        println!("{reads:>7} linearizable reads; ended: {ended:?}, declared dead: {hung:?}");
        for churner in &mut self.churners {
            churner
                .greet(connections)
                .context("contract R7, after the faults")?;
        }
        connections.check_losses(cluster)?;
        traffic.finish_with(&ended, &hung, &[]).map(drop)
    }

    /// Connects one sender to each node, and waits for their traffic.
    fn start_traffic(&mut self) -> Result<(Traffic, Vec<Key>)> {
        self.round += 1;
        let (mut components, mut senders) = (Vec::new(), Vec::new());
        for (node, address) in self.listeners.plain.iter().enumerate() {
            let domain = format!("traffic{node}.{}.{SUFFIX}", self.round);
            components.push((domain.clone(), Component::connect(*address, &domain)?));
            senders.push((domain, node));
        }
        let traffic = Traffic::between(components);
        // The first fault must meet stanzas in flight.
        for pair in senders.windows(2) {
            traffic.wait_for_deliveries(&pair[0].0, &pair[1].0, 1)?;
        }
        Ok((traffic, senders))
    }

    /// Returns how many listings were checked meanwhile.
    fn churn_during(
        &mut self,
        stage: &mut Stage,
        connections: &Connections<'_>,
        inject: impl FnOnce(&mut Stage) -> Result<()>,
    ) -> Result<usize> {
        let is_over = &AtomicBool::new(false);
        thread::scope(|scope| {
            let churning: Vec<_> = self
                .churners
                .iter_mut()
                .map(|churner| scope.spawn(|| churner.churn(connections, is_over)))
                .collect();
            let apis = stage.cluster.iter().map(|node| node.config().api);
            let observing: Vec<_> = apis
                .map(|api| scope.spawn(move || observe(api, connections, is_over)))
                .collect();
            let injected = inject(stage);
            is_over.store(true, Ordering::Relaxed);
            for thread in churning {
                thread.join().expect("no thread panics")?;
            }
            injected?;
            observing
                .into_iter()
                .map(|thread| thread.join().expect("no thread panics"))
                .sum()
        })
    }

    /// Waits until every node lists exactly the connected components. Returns the nodes' incarnations.
    fn converge(
        &mut self,
        cluster: &Cluster,
        connections: &Connections<'_>,
        traffic: &Traffic,
        senders: &[Key],
    ) -> Result<Incarnations> {
        eventually("every node to list what is connected", CONVERGENCE, || {
            let mut expected = senders.to_vec();
            expected.retain(|key| !has_ended(cluster, connections, traffic, key));
            for churner in &mut self.churners {
                expected.extend(churner.connected(connections)?);
            }
            cluster.iter().try_for_each(|node| {
                Listing::fetch(node.config().api, &[])?
                    .check_equals(&expected)
                    .with_context(|| format!("on {}", node.name()))
            })
        })?;
        let current = incarnations(&cluster[0])?;
        for node in cluster.iter() {
            Listing::fetch(node.config().api, &[])?.check_incarnations(&current)?;
        }
        Ok(current)
    }
}

/// Polls one node with linearizable reads. Returns how many got a response.
fn observe(api: SocketAddr, connections: &Connections<'_>, is_over: &AtomicBool) -> Result<usize> {
    let mut responses = 0;
    while !is_over.load(Ordering::Relaxed) {
        let asked = connections.log.now();
        // The node may be dead, stopped, or without a quorum.
        if let Ok(listing) = Listing::fetch(api, &["--linearizable"]) {
            listing.check_includes(&connections.lasting(asked))?;
            responses += 1;
        }
        thread::sleep(POLL);
    }
    Ok(responses)
}

/// Whether a fault has ended a sender's connection. A node that was frozen in the middle of a
/// stanza cannot finish it once the sending node has bounced it.
fn has_ended(
    cluster: &Cluster,
    connections: &Connections<'_>,
    traffic: &Traffic,
    (domain, node): &Key,
) -> bool {
    let line =
        format!("domain={domain} reason=\"another node has bounced a stanza that was half written");
    connections.exits(*node) > 0
        || cluster[*node].log().contains(&line)
        || traffic.has_ended(domain) && connections.was_left_behind(cluster, *node)
}
