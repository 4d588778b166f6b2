//! Detects changed certificate, key, CA and CRL files, so that a renewal needs no signal.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::system::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::config::{self, ConfigSnapshot, FileChange, NodeConfig};

/// How often the files are compared with those in use.
const POLL: Duration = Duration::from_secs(5);
/// The same for the system trust store, which has hundreds of files.
const POLL_SYSTEM_ROOTS: Duration = Duration::from_secs(30);
/// A change counts once the files have stayed the same for this long: a partly written bundle may
/// be valid PEM.
const SETTLE: Duration = Duration::from_secs(2);
/// Rejected files are tried, and logged, again after this long.
const RETRY: Duration = Duration::from_secs(600);

/// Polls the TLS files of the running configuration.
#[derive(Default)]
pub(super) struct CertificateWatcher {
    /// Changes that could not be applied, and when they were tried.
    rejected: Option<(Vec<FileChange>, Instant)>,
    system_roots_read: Option<Instant>,
}

/// The result of trying a set of changes.
pub(super) struct CertificateRenewal {
    /// The running configuration with the usable changes.
    pub(super) config: NodeConfig,
    pub(super) applied: Vec<FileChange>,
    /// The other changes, each with the reason.
    pub(super) rejected: Vec<(FileChange, String)>,
}

impl CertificateWatcher {
    /// Waits until the files differ from `snapshot` in a way that has not been tried. The result is
    /// empty when rejected files have been restored. Cancel-safe.
    pub(super) async fn changed(&mut self, snapshot: &Arc<ConfigSnapshot>) -> Vec<FileChange> {
        loop {
            sleep(POLL).await;
            let with_roots = self
                .system_roots_read
                .is_none_or(|at| at.elapsed() >= POLL_SYSTEM_ROOTS);
            if with_roots {
                self.system_roots_read = Some(Instant::now());
            }
            let first = scan(snapshot, with_roots).await;
            let is_known = match &self.rejected {
                Some((rejected, at)) => *rejected == first && at.elapsed() < RETRY,
                None => first.is_empty(),
            };
            if !is_known {
                sleep(SETTLE).await;
                let mut settled = scan(snapshot, with_roots).await;
                settled.retain(|change| first.contains(change));
                return settled;
            }
        }
    }

    /// Replaces the changes that [`Self::changed`] ignores.
    pub(super) fn set_rejected(&mut self, changes: Vec<FileChange>) {
        self.rejected = (!changes.is_empty()).then(|| (changes, Instant::now()));
    }
}

async fn scan(snapshot: &Arc<ConfigSnapshot>, with_system_roots: bool) -> Vec<FileChange> {
    let snapshot = Arc::clone(snapshot);
    let scanning = spawn_blocking(move || snapshot.changes(with_system_roots));
    scanning.await.unwrap_or_default()
}

impl CertificateRenewal {
    /// Applies as many of `changes` as possible to `running`, which was loaded from `file`.
    pub(super) fn new(file: &Path, running: NodeConfig, changes: &[FileChange]) -> Self {
        let mut renewal = Self {
            config: running,
            applied: Vec::new(),
            rejected: Vec::new(),
        };
        if !changes.is_empty() {
            renewal.apply(file, changes);
        }
        renewal
    }

    fn renewed(&self, file: &Path, changes: &[FileChange]) -> Result<NodeConfig, String> {
        let config =
            config::renew(file, &self.config, changes).map_err(|error| error.to_string())?;
        // A missing `domain_certfile` is only a warning, and an s2s port without a certificate is
        // left out.
        if config.ports().count() != self.config.ports().count() {
            let reason = "an added or missing certificate would open or close an s2s port: send SIGHUP to apply that";
            return Err(reason.to_owned());
        }
        Ok(config)
    }

    /// Bisects on failure, so that one broken pair does not hold back the other certificates.
    fn apply(&mut self, file: &Path, changes: &[FileChange]) {
        match (self.renewed(file, changes), changes) {
            (Ok(config), _) => {
                self.config = config;
                self.applied.extend_from_slice(changes);
            }
            (Err(error), [change]) => {
                let reason = error.replace('\n', "; ");
                self.rejected.push((change.clone(), reason));
            }
            (Err(_), _) => {
                let (first, second) = changes.split_at(changes.len() / 2);
                self.apply(file, first);
                self.apply(file, second);
            }
        }
    }
}
