use switchyard_listener::tls::rfc3339;
use switchyard_registry::{Findings, Profile, Setting};
use tokio_rustls::rustls::pki_types::UnixTime;

use super::settings;
use crate::config::Config;
use crate::expiry::{CertificateFile, NOTICE};
use crate::version::VERSION_AND_COMMIT;

/// A node with the configuration that it runs with.
#[derive(Debug)]
pub(crate) struct NodeProfile {
    settings: Vec<Setting>,
    /// Those that expire first.
    certificates: Vec<CertificateFile>,
    /// Why that configuration is not the one in the file.
    stale: Option<String>,
}

/// A node with a certificate for each of a thousand domains names no more. Its log and its metrics do.
const MOST_CERTIFICATES: usize = 10;

impl NodeProfile {
    /// Of a node that runs with all that its file says, but for the keys that are `pending`.
    pub(crate) fn new(running: &Config, pending: &[&str]) -> Self {
        let mut certificates = running.certificates.clone();
        certificates.sort_by_key(|certificate| certificate.not_after);
        certificates.truncate(MOST_CERTIFICATES);
        let keys = pending.join(", ");
        Self {
            settings: settings::of(running),
            certificates,
            stale: (!pending.is_empty())
                .then(|| format!("its file has changed in {keys}, which needs a restart")),
        }
    }

    /// Of a node that has refused what its file says by now.
    pub(crate) fn not_reloaded(running: &Config) -> Self {
        let stale = "its last reload was refused, and it runs with the configuration of before: its log says why";
        Self {
            stale: Some(stale.to_owned()),
            ..Self::new(running, &[])
        }
    }

    fn findings_at(&self, now: u64) -> Findings {
        let mut findings = Findings::default();
        for certificate in &self.certificates {
            let CertificateFile {
                key,
                file,
                subject,
                not_after,
            } = certificate;
            let (file, end) = (file.display(), rfc3339(*not_after));
            let say = |what: &str| {
                format!(
                    "the certificate of {subject:?} {what} at {end}: renew {file} ({key}), then reload"
                )
            };
            match certificate.days_left(now) {
                None => findings.problems.push(say("has expired")),
                Some(_) if not_after - now > NOTICE.as_secs() => {}
                Some(1) => findings.warnings.push(say("expires within a day,")),
                Some(days) => findings
                    .warnings
                    .push(say(&format!("expires within {days} days,"))),
            }
        }
        findings.warnings.extend(self.stale.clone());
        findings
    }
}

impl Profile for NodeProfile {
    fn version(&self) -> &str {
        VERSION_AND_COMMIT
    }

    fn settings(&self) -> &[Setting] {
        &self.settings
    }

    fn findings(&self) -> Findings {
        self.findings_at(UnixTime::now().as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_a6_a_certificate_is_a_warning_for_thirty_days_and_then_a_problem() {
        const DAY: u64 = 24 * 3600;
        let profile = NodeProfile {
            settings: Vec::new(),
            certificates: vec![CertificateFile {
                key: "api.tls.certfile".to_owned(),
                file: "/api.pem".into(),
                subject: "a.example".to_owned(),
                not_after: 40 * DAY,
            }],
            stale: None,
        };
        for (day, expected) in [(9, (0, 0)), (10, (1, 0)), (40, (1, 0)), (41, (0, 1))] {
            let Findings { problems, warnings } = profile.findings_at(day * DAY);
            assert_eq!((warnings.len(), problems.len()), expected, "day {day}");
        }
    }
}
