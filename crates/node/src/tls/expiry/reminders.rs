use std::collections::HashMap;

use super::certificate_file::{CertificateFile, notice};

/// The log warns when so many thirtieths of the notice period are left: days, for a long-lived certificate.
const STEPS: [u64; 3] = [1, 7, 30];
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
    Within { step: u64 },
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
    if !file.needs_renewal(now) {
        return None;
    }
    let Some(left) = file.not_after.checked_sub(now) else {
        let repeats = (now - file.not_after) / REPEAT;
        return Some(Stage::Expired { repeats });
    };
    let notice = notice(file.lifetime).as_secs();
    let step = STEPS.into_iter().find(|step| left <= notice * step / 30)?;
    Some(Stage::Within { step })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::expiry::certificate_file::DAY;

    #[test]
    fn contract_a6_a_six_day_certificate_is_logged_in_its_last_36_hours() {
        let (files, mut reminders) = ([CertificateFile::lasting(6)], Reminders::default());
        let times = (0..6 * DAY).step_by(60);
        let logged = times.filter(|&now| !reminders.due(&files, now).is_empty());
        let minutes_left: Vec<_> = logged.map(|now| (6 * DAY - now) / 60).collect();
        assert_eq!(minutes_left, [36 * 60, 504, 72]);
    }

    #[test]
    fn contract_a6_a_certificate_is_spoken_of_30_7_and_1_days_ahead_and_while_it_is_expired() {
        let end = 130 * DAY;
        let files = [CertificateFile::lasting(130)];
        let mut reminders = Reminders::default();
        let times = (0..end + 1500).step_by(60);
        let said: Vec<_> = times
            .filter(|&now| !reminders.due(&files, now).is_empty())
            .collect();
        let ahead = [30, 7, 1].map(|days| end - days * DAY);
        assert_eq!(said, [ahead, [end + 60, end + 600, end + 1200]].concat());
    }
}
