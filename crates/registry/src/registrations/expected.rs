use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::{Core, SubmitError};
use crate::table::{Batch, Command};
use crate::{ClusterVersion, DomainKey, Name};

/// Domains that this node's configuration names: their components are away, never unknown, as long as any node
/// says so (contract P1).
#[derive(Clone)]
pub(crate) struct ExpectedDomains {
    core: Core,
    /// With their [`crate::Registration::hold_ms`].
    domains: watch::Sender<BTreeMap<DomainKey, u32>>,
}

/// So many go into an entry of the log.
const MAX_DOMAINS_PER_ENTRY: usize = 1000;
/// Within the hour for which a domain is remembered.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

impl ExpectedDomains {
    pub(crate) fn new(core: Core) -> Self {
        Self {
            core,
            domains: watch::Sender::default(),
        }
    }

    /// These names are expected from now on, and no others.
    pub(crate) fn replace(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        let hosts = &self.core.config.hosts;
        let domains = names.into_iter().flat_map(|(name, hold_ms)| {
            let domains = name.domains(hosts);
            domains.into_iter().map(move |domain| (domain, hold_ms))
        });
        self.domains.send_replace(domains.collect());
    }

    /// How long somebody waits for `domain`, if it is one of them.
    pub(crate) fn hold_ms(&self, domain: &str) -> Option<u32> {
        self.domains.borrow().get(domain).copied()
    }

    /// Tells the cluster, and again before it forgets. Never ends.
    pub(crate) async fn publish(self) {
        let mut domains = self.domains.subscribe();
        loop {
            self.core.until_version(ClusterVersion::V2).await;
            domains.mark_unchanged();
            let pause = match self.publish_once().await {
                Ok(()) => REFRESH_INTERVAL,
                Err(error) => {
                    tracing::debug!(%error, "Failed to publish expected domains");
                    self.core.config.timings.propose
                }
            };
            // It cannot be dropped: it is held here.
            let _ = timeout(pause, domains.changed()).await;
        }
    }

    async fn publish_once(&self) -> Result<(), SubmitError> {
        for unpublished in self.unpublished().chunks(MAX_DOMAINS_PER_ENTRY) {
            let batch = Batch::from(Command::Expected(unpublished.to_vec()));
            let deadline = Instant::now() + self.core.config.timings.propose;
            self.core.submit(&batch, deadline).await?;
        }
        Ok(())
    }

    /// Those whom nobody holds, and the cluster has not been told about in this hour.
    fn unpublished(&self) -> Vec<(DomainKey, u32)> {
        let domains = self.domains.borrow();
        self.core.replica.read(|state| {
            let table = &state.table;
            let is_known = |domain: &DomainKey| {
                let absence = table.away.get(domain.as_ref());
                absence.is_some_and(|absence| absence.hour == table.away.hour())
            };
            let domains = domains.iter();
            let unpublished = domains
                .filter(|(domain, _)| table.instances(domain).is_empty() && !is_known(domain));
            unpublished
                .map(|(domain, hold_ms)| (domain.clone(), *hold_ms))
                .collect()
        })
    }
}
