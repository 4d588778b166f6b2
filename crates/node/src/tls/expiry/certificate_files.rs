use std::convert::Infallible;
use std::time::Duration;

use switchyard_listener::tls::rfc3339;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::CertificateFile;
use super::reminders::Reminders;

/// How often the clock is read. A timer for the moment itself would miss a clock that is set, and a machine that sleeps.
const CHECK: Duration = Duration::from_secs(5);

/// The certificates that a node uses now. All clones follow reloads.
#[derive(Debug, Clone)]
pub(crate) struct CertificateFiles(watch::Sender<Vec<CertificateFile>>);

impl CertificateFiles {
    /// Those that a node starts with.
    pub(crate) fn new(files: Vec<CertificateFile>) -> Self {
        Self(watch::Sender::new(files))
    }

    /// Replaces them all.
    pub(crate) fn set(&self, files: Vec<CertificateFile>) {
        self.0.send_replace(files);
    }

    /// Those to export as metrics. A superseded certificate is left out before it would raise an alert.
    pub(crate) fn list(&self) -> Vec<CertificateFile> {
        let now = UnixTime::now().as_secs();
        let mut files = self.0.borrow().clone();
        files.retain(|file| !(file.is_superseded && file.is_ending(now)));
        files
    }

    /// Logs those that expire soon, or have expired.
    pub(crate) async fn remind(self) -> Infallible {
        let mut files = self.0.subscribe();
        let mut reminders = Reminders::default();
        loop {
            let now = UnixTime::now().as_secs();
            for due in reminders.due(&files.borrow_and_update(), now) {
                log(due, now);
            }
            let _ = timeout(CHECK, files.changed()).await;
        }
    }
}

fn log(certificate: &CertificateFile, now: u64) {
    let CertificateFile { key, subject, .. } = certificate;
    let (file, not_after) = (certificate.file.display(), rfc3339(certificate.not_after));
    match certificate.days_left(now) {
        Some(within_days) => tracing::warn!(
            event = "certificate_expiring",
            within_days, %key, %file, subject, %not_after,
            "Certificate expires soon: renew it"
        ),
        None => tracing::error!(
            event = "certificate_expired",
            %key, %file, subject, %not_after,
            "Certificate has expired: renew it"
        ),
    }
}
