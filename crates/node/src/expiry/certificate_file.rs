use std::path::PathBuf;
use std::time::Duration;

/// Seconds of a day.
pub(super) const DAY: u64 = 24 * 3600;
/// An operator first hears of a certificate this long before it expires.
pub(crate) const NOTICE: Duration = Duration::from_secs(30 * DAY);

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
}

impl CertificateFile {
    /// Within how many days from `now` (seconds since 1970) it expires, one at least. `None`: it has expired.
    pub(crate) fn days_left(&self, now: u64) -> Option<u64> {
        Some(self.not_after.checked_sub(now)?.div_ceil(DAY).max(1))
    }
}
