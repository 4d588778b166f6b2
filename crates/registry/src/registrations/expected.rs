//! Publishes the domains that this node's configuration expects.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::cluster::{Core, SubmitError};
use crate::table::{CommandBatch, TableCommand};
use crate::{ClusterVersion, DomainKey, Name};

/// The domains named in this node's configuration. While any node expects a domain, it is reported
/// as away and never as unknown (contract P1).
#[derive(Clone)]
pub(crate) struct ExpectedDomains {
    core: Core,
    /// Each with its [`crate::Registration::hold_ms`].
    domains: watch::Sender<BTreeMap<DomainKey, u32>>,
}

const MAX_DOMAINS_PER_ENTRY: usize = 1000;
/// Well below the hour for which the table remembers a domain.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

impl ExpectedDomains {
    pub(crate) fn new(core: Core) -> Self {
        Self {
            core,
            domains: watch::Sender::default(),
        }
    }

    /// Replaces the set of expected names.
    pub(crate) fn replace(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        let hosts = &self.core.config.hosts;
        let domains = names.into_iter().flat_map(|(name, hold_ms)| {
            let domains = name.domains(hosts);
            domains.into_iter().map(move |domain| (domain, hold_ms))
        });
        self.domains.send_replace(domains.collect());
    }

    /// The hold time of `domain`, if it is expected.
    pub(crate) fn hold_ms(&self, domain: &str) -> Option<u32> {
        self.domains.borrow().get(domain).copied()
    }

    /// Publishes the domains, and repeats that before the table drops them. Never returns.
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
            // `changed` cannot fail, because `self` holds the sender.
            let _ = timeout(pause, domains.changed()).await;
        }
    }

    async fn publish_once(&self) -> Result<(), SubmitError> {
        for unpublished in self.unpublished().chunks(MAX_DOMAINS_PER_ENTRY) {
            let batch = CommandBatch::from(TableCommand::Expected(unpublished.to_vec()));
            let deadline = Instant::now() + self.core.config.timings.propose;
            self.core.submit(&batch, deadline).await?;
        }
        Ok(())
    }

    /// The domains without a holder that have not been marked as away in the current hour.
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
