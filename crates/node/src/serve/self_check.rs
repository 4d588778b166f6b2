//! Samples the node's own condition, and publishes what [`Withdrawal`] concludes from it.

use std::convert::Infallible;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use rustix::io::Errno;
use switchyard_registry::{NodeFault, Registry};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::withdrawal::{SAMPLE_INTERVAL, Sample, Withdrawal};
use crate::peer::Peers;
use crate::process::is_simulated;
use crate::tls::expiry::CertificateFiles;

pub(super) struct SelfCheck {
    pub(super) registry: Registry,
    pub(super) peers: Arc<Peers>,
    pub(super) certificates: CertificateFiles,
    /// True while the node must leave its work to the others.
    pub(super) must_withdraw: watch::Sender<bool>,
}

impl SelfCheck {
    pub(super) async fn run(self) -> Infallible {
        let mut state = Withdrawal::new(self.registry.view(|view| view.timings.lease));
        let mut pause = sleep(SAMPLE_INTERVAL);
        loop {
            pause.await;
            // It runs during the query, so that a silent peer does not delay this node's return.
            pause = sleep(SAMPLE_INTERVAL);
            let before = state.fault().cloned();
            // Joining needs a write, so this node could not return even if no other can serve.
            let waits_for_disk = state.is_withdrawn()
                && self.registry.incarnation().borrow().is_none()
                && self.registry.disk_stall() >= SAMPLE_INTERVAL;
            let has_successor = match before {
                Some(_) if !waits_for_disk => self.registry.has_successor().await,
                _ => None,
            };
            state.observe(self.sample(has_successor));
            self.registry.fitness().set_fault(state.fault().cloned());
            if *self.must_withdraw.borrow() != state.is_withdrawn() {
                self.must_withdraw.send_replace(state.is_withdrawn());
            }
            match state.fault() {
                unchanged if unchanged == before.as_ref() => {}
                Some(NodeFault { reason, .. }) => {
                    tracing::error!(event = "node_fault", reason, "This node has a fault");
                }
                None => tracing::info!(event = "node_recovered", "This node has recovered"),
            }
        }
    }

    fn sample(&self, has_successor: Option<bool>) -> Sample {
        let registry = &self.registry;
        let is_joined = registry.incarnation().borrow().is_some() && self.has_quorum();
        let links = self.peers.status().into_iter();
        let links = links.map(|link| (link.peer.incarnation, link.open));
        Sample {
            log_fault: registry.log_fault(),
            is_disk_slow: registry.disk_stall() >= SAMPLE_INTERVAL,
            lacks_descriptors: !is_simulated() && lacks_descriptors(),
            expired_certificate: self.expired_certificate(),
            links: is_joined.then(|| links.collect()),
            has_successor,
        }
    }

    fn has_quorum(&self) -> bool {
        !*self.registry.quorum_lost().borrow()
    }

    fn expired_certificate(&self) -> Option<NodeFault> {
        let now = UnixTime::now().as_secs();
        let mut files = self.certificates.list().into_iter();
        let expired =
            files.find(|file| file.key.starts_with("cluster.") && file.not_after < now)?;
        let file = expired.file.display();
        Some(NodeFault {
            condition: "certificate",
            reason: format!(
                "it cannot connect to other nodes, and the certificate {file} has expired: renew it"
            ),
        })
    }
}

fn lacks_descriptors() -> bool {
    let error = UnixDatagram::unbound().err();
    matches!(
        error.as_ref().and_then(Errno::from_io_error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}
