use std::collections::HashMap;

use super::certificate_file::{CertificateFile, DAY, NOTICE};

/// So many days before a certificate expires, the log says so.
const DAYS_AHEAD: [u64; 3] = [1, 7, NOTICE.as_secs() / DAY];
/// That one has expired is repeated after so many seconds: whoever looks for the cause of a fault reads the log's end.
const REPEAT: u64 = 600;

/// Decides when the log speaks of a certificate.
#[derive(Debug, Default)]
pub(super) struct Reminders {
    said: HashMap<CertificateFile, Stage>,
}

/// A stretch of time in which a certificate is spoken of once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Within { days: u64 },
    Expired { repeats: u64 },
}

impl Reminders {
    /// Those of `files` that are to be spoken of at `now`, in seconds since 1970.
    pub(super) fn due<'a>(
        &mut self,
        files: &'a [CertificateFile],
        now: u64,
    ) -> Vec<&'a CertificateFile> {
        let before = std::mem::take(&mut self.said);
        let mut due = Vec::new();
        for file in files {
            let Some(stage) = stage(file, now) else {
                continue;
            };
            if before.get(file) != Some(&stage) {
                due.push(file);
            }
            self.said.insert(file.clone(), stage);
        }
        due
    }
}

fn stage(file: &CertificateFile, now: u64) -> Option<Stage> {
    let Some(left) = file.days_left(now) else {
        let repeats = (now - file.not_after) / REPEAT;
        return Some(Stage::Expired { repeats });
    };
    let days = DAYS_AHEAD.into_iter().find(|days| left <= *days)?;
    Some(Stage::Within { days })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_a6_a_certificate_is_spoken_of_30_7_and_1_days_ahead_and_while_it_is_expired() {
        let end = 40 * DAY;
        let files = [CertificateFile {
            key: "api.tls.certfile".to_owned(),
            file: "api.pem".into(),
            subject: "api.example".to_owned(),
            not_after: end,
        }];
        let mut reminders = Reminders::default();
        let times = (0..end + 1500).step_by(60);
        let said: Vec<_> = times
            .filter(|&now| !reminders.due(&files, now).is_empty())
            .collect();
        let ahead = [30, 7, 1].map(|days| end - days * DAY);
        assert_eq!(said, [ahead, [end + 60, end + 600, end + 1200]].concat());
    }
}
