use std::path::PathBuf;
use std::time::Duration;

/// Seconds of a day.
pub(super) const DAY: u64 = 24 * 3600;

/// How long before its expiry a certificate with a lifetime of so many seconds raises a warning. ACME clients renew when
/// a third is left, so a quarter means that renewal is overdue. `deploy/prometheus/alerts.yml` has the same rule.
pub(crate) fn notice(lifetime: u64) -> Duration {
    Duration::from_secs((lifetime / 4).min(30 * DAY))
}

/// A file of certificates that the configuration names, as it was when it was read. Of several certificates in it, the
/// one that expires first stands for all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CertificateFile {
    /// What it is for: the key that names it, such as `cluster.tls.certfile`.
    pub(crate) key: String,
    pub(crate) file: PathBuf,
    /// Whose the certificate is: its first DNS name, or its common name.
    pub(crate) subject: String,
    /// The last second in which it is valid, counted from 1970.
    pub(crate) not_after: u64,
    /// The length of its validity period, in seconds.
    pub(crate) lifetime: u64,
    /// Other certificates take over all its names when it expires.
    pub(crate) is_superseded: bool,
}

impl CertificateFile {
    /// One that is valid for `days` from 1970 on.
    #[cfg(test)]
    pub(super) fn lasting(days: u64) -> Self {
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
    pub(super) fn needs_renewal(&self, now: u64) -> bool {
        !self.is_superseded && self.is_ending(now)
    }

    /// Whether it has expired at `now`, or expires within its [`notice`].
    pub(super) fn is_ending(&self, now: u64) -> bool {
        self.not_after.saturating_sub(now) <= notice(self.lifetime).as_secs()
    }

    /// Within how many days from `now` (seconds since 1970) it expires, one at least. `None`: it has expired.
    pub(crate) fn days_left(&self, now: u64) -> Option<u64> {
        Some(self.not_after.checked_sub(now)?.div_ceil(DAY).max(1))
    }
}
