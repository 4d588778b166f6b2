use switchyard_listener::tls::rfc3339;
use switchyard_registry::Findings;

use super::CertificateFile;

/// The status names at most this many certificates per node. The log and the metrics have all of them.
const MAX_NAMED: usize = 10;

/// What `cluster status` says about `certificates` at `now`, in seconds since 1970.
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
        let say = |what: &str| {
            format!("the certificate of {subject:?} {what} at {end}: renew {file} ({key})")
        };
        match certificate.days_left(now) {
            None => findings.problems.push(say("has expired")),
            Some(1) => findings.warnings.push(say("expires within a day,")),
            Some(days) => findings
                .warnings
                .push(say(&format!("expires within {days} days,"))),
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::expiry::certificate_file::DAY;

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
