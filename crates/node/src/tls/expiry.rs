//! Warns about expiring certificates, in the log and in `cluster status` (contract A6).

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use switchyard_listener::system::HashMap;
use switchyard_listener::tls::rfc3339;
use switchyard_registry::Findings;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::UnixTime;

/// Seconds per day.
const DAY: u64 = 24 * 3600;

/// How often the clock is read. A single timer would miss clock changes and suspends.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The log warns when this many thirtieths of the warning period are left. For a long-lived
/// certificate, these are days.
const REMINDER_STEPS: [u64; 3] = [1, 7, 30];
/// How often an expired certificate is logged again, so that it appears near the end of the log.
const REPEAT_SECONDS: u64 = 600;
/// The status names at most this many certificates per node. The log and the metrics have all of
/// them.
const MAX_NAMED: usize = 10;

/// Returns the warning period of a certificate that is valid for `lifetime` seconds. ACME clients
/// renew when a third is left, so a quarter means that renewal is overdue.
/// `deploy/prometheus/alerts.yml` has the same rule.
pub(crate) fn warning_period(lifetime: u64) -> Duration {
    Duration::from_secs((lifetime / 4).min(30 * DAY))
}

/// A configured certificate file, as last read. If it has several certificates, the fields describe
/// the one that expires first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CertificateFile {
    /// The configuration key that names the file, such as `cluster.tls.certfile`.
    pub(crate) key: String,
    pub(crate) file: PathBuf,
    /// The certificate's first DNS name, or else its common name.
    pub(crate) subject: String,
    /// The last second of its validity, as Unix time.
    pub(crate) not_after: u64,
    /// The length of its validity period, in seconds.
    pub(crate) lifetime: u64,
    /// Other certificates take over all its names when it expires.
    pub(crate) is_superseded: bool,
}

impl CertificateFile {
    /// A certificate that is valid for `days` from the Unix epoch.
    #[cfg(test)]
    fn lasting(days: u64) -> Self {
        Self {
            key: "api.tls.certfile".to_owned(),
            file: "api.pem".into(),
            subject: "api.example".to_owned(),
            not_after: days * DAY,
            lifetime: days * DAY,
            is_superseded: false,
        }
    }

    /// Whether the operator has to act at `now`.
    fn needs_renewal(&self, now: u64) -> bool {
        !self.is_superseded && self.is_expiring(now)
    }

    /// Whether it has expired at `now`, or expires within its [`notice`].
    fn is_expiring(&self, now: u64) -> bool {
        self.not_after.saturating_sub(now) <= warning_period(self.lifetime).as_secs()
    }

    /// The days left at the Unix time `now`, rounded up and at least one. `None` if it has expired.
    pub(crate) fn days_left(&self, now: u64) -> Option<u64> {
        Some(self.not_after.checked_sub(now)?.div_ceil(DAY).max(1))
    }
}

/// The certificates that a node currently uses. Clones share the list.
#[derive(Debug, Clone)]
pub(crate) struct CertificateFiles(watch::Sender<Vec<CertificateFile>>);

impl CertificateFiles {
    pub(crate) fn new(files: Vec<CertificateFile>) -> Self {
        Self(watch::Sender::new(files))
    }

    /// Replaces the list after a reload.
    pub(crate) fn set(&self, files: Vec<CertificateFile>) {
        self.0.send_replace(files);
    }

    /// Returns the certificates to export as metrics. A superseded one is left out before it would
    /// raise an alert.
    pub(crate) fn list(&self) -> Vec<CertificateFile> {
        let now = UnixTime::now().as_secs();
        let mut files = self.0.borrow().clone();
        files.retain(|file| !(file.is_superseded && file.is_expiring(now)));
        files
    }

    /// Logs certificates that expire soon or have expired. Never returns.
    pub(crate) async fn log_reminders(self) -> Infallible {
        let mut files = self.0.subscribe();
        let mut reminders = Reminders::default();
        loop {
            let now = UnixTime::now().as_secs();
            for due in reminders.due(&files.borrow_and_update(), now) {
                log(due, now);
            }
            let _ = timeout(CHECK_INTERVAL, files.changed()).await;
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

/// Decides when to log a certificate.
#[derive(Debug, Default)]
struct Reminders {
    logged: HashMap<CertificateFile, ReminderStage>,
}

/// A period in which a certificate is logged once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReminderStage {
    Within { step: u64 },
    Expired { repeats: u64 },
}

impl Reminders {
    /// Returns the `files` to log at the Unix time `now`.
    fn due<'a>(&mut self, files: &'a [CertificateFile], now: u64) -> Vec<&'a CertificateFile> {
        let before = std::mem::take(&mut self.logged);
        let mut due = Vec::new();
        for file in files {
            let Some(stage) = stage(file, now) else {
                continue;
            };
            if before.get(file) != Some(&stage) {
                due.push(file);
            }
            self.logged.insert(file.clone(), stage);
        }
        due
    }
}

fn stage(file: &CertificateFile, now: u64) -> Option<ReminderStage> {
    if !file.needs_renewal(now) {
        return None;
    }
    let Some(left) = file.not_after.checked_sub(now) else {
        let repeats = (now - file.not_after) / REPEAT_SECONDS;
        return Some(ReminderStage::Expired { repeats });
    };
    let notice = warning_period(file.lifetime).as_secs();
    let step = REMINDER_STEPS
        .into_iter()
        .find(|step| left <= notice * step / 30)?;
    Some(ReminderStage::Within { step })
}

/// Returns the `cluster status` findings for `certificates` at the Unix time `now`.
pub(crate) fn findings(certificates: &[CertificateFile], now: u64) -> Findings {
    let mut due: Vec<_> = certificates
        .iter()
        .filter(|it| it.needs_renewal(now))
        .collect();
    due.sort_by_key(|certificate| certificate.not_after);
    let mut findings = Findings::default();
    for certificate in due.into_iter().take(MAX_NAMED) {
        let CertificateFile { key, subject, .. } = certificate;
        let (file, end) = (certificate.file.display(), rfc3339(certificate.not_after));
        let message = |what: &str| {
            format!("the certificate of {subject:?} {what} at {end}: renew {file} ({key})")
        };
        match certificate.days_left(now) {
            None => findings.problems.push(message("has expired")),
            Some(1) => findings.warnings.push(message("expires within a day,")),
            Some(days) => findings
                .warnings
                .push(message(&format!("expires within {days} days,"))),
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_a6_a_six_day_certificate_is_logged_in_its_last_36_hours() {
        let (files, mut reminders) = ([CertificateFile::lasting(6)], Reminders::default());
        let times = (0..6 * DAY).step_by(60);
        let logged = times.filter(|&now| !reminders.due(&files, now).is_empty());
        let minutes_left: Vec<_> = logged.map(|now| (6 * DAY - now) / 60).collect();
        assert_eq!(minutes_left, [36 * 60, 504, 72]);
    }

    #[test]
    fn contract_a6_a_certificate_is_logged_30_7_and_1_days_ahead_and_while_expired() {
        let end = 130 * DAY;
        let files = [CertificateFile::lasting(130)];
        let mut reminders = Reminders::default();
        let times = (0..end + 1500).step_by(60);
        let logged: Vec<_> = times
            .filter(|&now| !reminders.due(&files, now).is_empty())
            .collect();
        let ahead = [30, 7, 1].map(|days| end - days * DAY);
        assert_eq!(logged, [ahead, [end + 60, end + 600, end + 1200]].concat());
    }

    #[test]
    fn contract_a6_the_warning_period_scales_with_the_lifetime() {
        for (days, notice) in [
            (3650, 30 * DAY),
            (120, 30 * DAY),
            (45, 270 * 3600),
            (6, 36 * 3600),
        ] {
            let (files, end) = ([CertificateFile::lasting(days)], days * DAY);
            for (now, expected) in [
                (0, (0, 0)),
                (end - notice - 1, (0, 0)),
                (end - notice, (1, 0)),
                (end, (1, 0)),
                (end + 1, (0, 1)),
            ] {
                let Findings { problems, warnings } = findings(&files, now);
                assert_eq!(
                    (warnings.len(), problems.len()),
                    expected,
                    "{days} days, at {now}"
                );
            }
        }
    }

    #[test]
    fn healthy_short_lived_certificates_do_not_hide_one_that_is_due() {
        let healthy = CertificateFile {
            lifetime: 6 * DAY,
            ..CertificateFile::lasting(355)
        };
        let mut files = vec![healthy; MAX_NAMED];
        files.push(CertificateFile::lasting(365));
        assert_eq!(findings(&files, 350 * DAY).warnings.len(), 1);
    }
}
