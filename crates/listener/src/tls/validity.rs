use std::time::Duration;

use pkcs8::der::DateTime;
use tokio_rustls::rustls::pki_types::UnixTime;

/// When a certificate is valid: both bounds included, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub(super) not_before: u64,
    pub(super) not_after: u64,
}

impl Validity {
    /// What an operator should be told about a certificate with this validity: that it has
    /// expired, is not valid yet, or will expire within `soon` from `now` on.
    #[must_use]
    pub fn concern(self, now: UnixTime, soon: Duration) -> Option<String> {
        const DAY: u64 = 24 * 3600;
        let now = now.as_secs();
        if now < self.not_before {
            return Some("the certificate is not valid yet: check the clock".to_owned());
        }
        let Some(left) = self.not_after.checked_sub(now) else {
            return Some(
                "the certificate has expired: clients that verify it refuse it".to_owned(),
            );
        };
        (left < soon.as_secs()).then(|| match left / DAY {
            0 => "the certificate expires within a day".to_owned(),
            1 => "the certificate expires in 1 day".to_owned(),
            days => format!("the certificate expires in {days} days"),
        })
    }

    /// Its last second, counted from 1970.
    #[must_use]
    pub const fn not_after(self) -> u64 {
        self.not_after
    }

    /// Its length, in seconds.
    #[must_use]
    pub const fn lifetime(self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }

    /// Whether it includes `now`.
    #[must_use]
    pub fn includes(self, now: UnixTime) -> bool {
        (self.not_before..=self.not_after).contains(&now.as_secs())
    }
}

/// A time that is given in seconds since 1970, as RFC 3339 writes it: `2031-05-01T12:00:00Z`.
#[must_use]
pub fn rfc3339(seconds: u64) -> String {
    let time = DateTime::from_unix_duration(Duration::from_secs(seconds));
    time.unwrap_or(DateTime::INFINITY).to_string()
}
