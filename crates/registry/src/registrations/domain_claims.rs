//! Shares this node's [`Claims`] between tasks, and publishes them in the table.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::claims::{Claims, Unreleasable};
use super::declared_names::DeclaredNames;
use crate::cluster::{Core, SubmitError};
use crate::table::{CommandBatch, RegistryTable, TableCommand};
use crate::{DomainKey, Name};

/// The domains that this node's configuration names, and those of its uplinks' servers. While any
/// node expects a domain, it is reported as away and never as unknown (contract P1).
#[derive(Clone)]
pub struct DomainClaims {
    core: Core,
    claims: watch::Sender<Claims>,
    declared: DeclaredNames,
}

/// Why a domain was not released.
#[derive(Debug)]
pub(crate) enum ReleaseError {
    Refused(DomainKey, Unreleasable),
    Failed(SubmitError),
}

const MAX_DOMAINS_PER_ENTRY: usize = 1000;
/// Well below the hour for which the table remembers a domain.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Bounds the entries that remote users can cause (contract G3). Each invalidates cached routes.
const WRITE_PAUSE: Duration = Duration::from_millis(500);
/// How often a release checks whether the domain's last connection has ended.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);

impl DomainClaims {
    pub(crate) fn new(core: Core) -> Self {
        Self {
            declared: DeclaredNames::new(core.clone()),
            core,
            claims: watch::Sender::default(),
        }
    }

    /// The names that this node and the others declare.
    #[must_use]
    pub const fn declared(&self) -> &DeclaredNames {
        &self.declared
    }

    fn read<T>(&self, read: impl FnOnce(&Claims, &RegistryTable) -> T) -> T {
        let claims = self.claims.borrow();
        self.core.replica.read(|state| read(&claims, &state.table))
    }

    /// Replaces the set of expected names.
    pub(crate) fn expect(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        let hosts = &self.core.config.hosts;
        let domains = names.into_iter().flat_map(|(name, hold_ms)| {
            let domains = name.domains(hosts);
            domains.into_iter().map(move |domain| (domain, hold_ms))
        });
        let domains = domains.collect();
        self.claims
            .send_modify(|it| it.expect(domains, Instant::now()));
    }

    /// Replaces the parent domains of the uplinks.
    pub fn set_parents(&self, parents: impl IntoIterator<Item = DomainKey>) {
        let parents = parents.into_iter().collect();
        self.claims.send_modify(|it| it.set_parents(parents));
    }

    /// Records that an uplink's server has sent from `domain`, unless it is
    /// [claimed](Self::is_claimed).
    pub fn add_sender(&self, domain: DomainKey) {
        if self.read(|it, table| it.is_new_sender(table, &domain)) {
            self.claims.send_modify(|it| it.add_sender(domain));
        }
    }

    /// Ends the absence of `domain`.
    pub fn release(&self, domain: DomainKey) {
        self.claims
            .send_modify(|it| it.release(domain, Instant::now()));
    }

    /// Whether the configuration names `domain`, or it has a connected or awaited instance.
    #[must_use]
    pub fn is_claimed(&self, domain: &DomainKey) -> bool {
        self.read(|it, table| it.is_claimed(table, domain))
    }

    /// Whether `domain` belongs to an uplink's server, so that no component may register it
    /// (contract U11).
    #[must_use]
    pub fn is_server_domain(&self, domain: &str) -> bool {
        self.read(|it, table| it.is_server_domain(table, domain))
    }

    /// The hold of `domain`, and whether it has a holder. `None` if it has none and is not away.
    pub(crate) fn hold_ms(&self, domain: &DomainKey) -> Option<(u32, bool)> {
        self.read(|it, table| match table.instances(domain).first() {
            Some((_, row)) => Some((row.hold_ms, true)),
            None => Some((it.away_hold_ms(table, domain.as_str())?, false)),
        })
    }

    /// Releases the domain `name`, or else those for which it is a prefix (contract R4), and
    /// dismisses their absent instances. Returns the domains that were away or a server's.
    pub(crate) async fn release_for_operator(
        &self,
        name: &DomainKey,
    ) -> Result<Vec<DomainKey>, ReleaseError> {
        let under_hosts = Name::of_prefix(name.clone()).domains(&self.core.config.hosts);
        let mut released = Vec::new();
        let batch = self.read(|claims, table| {
            let mut commands = Vec::new();
            for domain in [name].into_iter().chain(&under_hosts) {
                let entries = (claims.operator_release(table, domain))
                    .map_err(|why| ReleaseError::Refused(domain.clone(), why))?;
                if entries.is_empty() {
                    continue;
                }
                for name in table.names_of(domain) {
                    let absent = table.absent.returning(&name);
                    if !absent.is_empty() {
                        commands.push(TableCommand::dismissal(&name, &absent));
                    }
                }
                commands.push(TableCommand::Expected(entries));
                released.push(domain.clone());
                if domain == name {
                    break;
                }
            }
            Ok(CommandBatch(commands.into()))
        })?;
        if !released.is_empty() {
            self.submit(&batch).await.map_err(ReleaseError::Failed)?;
        }
        Ok(released)
    }

    /// Waits until the table has this node's claims, if there is a quorum. They count on this node
    /// meanwhile.
    pub async fn flush(&self) {
        if !self.core.quorum.is_lost() {
            // The task in `publish` tries again.
            let _published = self.publish_once().await;
        }
    }

    /// Publishes the claims, and repeats that before the table drops them. Never returns.
    pub(crate) async fn publish(self) {
        tokio::join!(biased; self.publish_claims(), self.declared.run());
    }

    async fn publish_claims(&self) {
        let mut claims = self.claims.subscribe();
        loop {
            claims.mark_unchanged();
            let began = Instant::now();
            let pause = match self.publish_once().await {
                Ok(true) => {
                    sleep(WRITE_PAUSE).await;
                    continue;
                }
                Ok(false) => {
                    // Limits this task to 5 % of a core, however often a server wakes it.
                    sleep(began.elapsed().min(RELEASE_INTERVAL) * 20).await;
                    match self.claims.borrow().is_releasing() {
                        true => RELEASE_INTERVAL,
                        false => REFRESH_INTERVAL,
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "Failed to publish expected domains");
                    self.core.config.timings.propose
                }
            };
            // `changed` cannot fail, because `self` holds the sender.
            let _ = timeout(pause, claims.changed()).await;
        }
    }

    /// True if it has written something.
    async fn publish_once(&self) -> Result<bool, SubmitError> {
        self.claims.send_if_modified(|it| {
            let replica = &self.core.replica;
            replica.read(|state| it.settle(&state.table, Instant::now()));
            false
        });
        let unpublished = self.read(Claims::unpublished);
        for entries in unpublished.chunks(MAX_DOMAINS_PER_ENTRY) {
            self.submit(&TableCommand::Expected(entries.to_vec()).into())
                .await?;
        }
        Ok(!unpublished.is_empty())
    }

    async fn submit(&self, batch: &CommandBatch) -> Result<(), SubmitError> {
        let deadline = Instant::now() + self.core.config.timings.propose;
        self.core.submit(batch, deadline).await.map(drop)
    }
}
