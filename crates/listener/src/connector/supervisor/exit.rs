//! A command's exit status as the text that its connector sends to the node. Released connectors
//! send the same words.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

const EXITED: &str = "its command exited with status ";
const KILLED: &str = "its command was killed by ";
/// SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM, with which an operator ends a process.
const STOP_SIGNALS: [i32; 5] = [1, 2, 3, 9, 15];
/// Shells and the JVM exit with the sum of this and the signal.
const SIGNAL_OFFSET: i32 = 128;

pub(super) fn describe_exit(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("{EXITED}{code}"),
        // The standard library adds the name: "signal: 9 (SIGKILL)".
        None => format!("{KILLED}{status}").replacen("signal:", "signal", 1),
    }
}

/// Whether one of the [`STOP_SIGNALS`] has ended the command.
pub(super) fn was_stopped(status: ExitStatus) -> bool {
    let signal = (status.signal()).or_else(|| Some(status.code()? - SIGNAL_OFFSET));
    signal.is_some_and(|signal| STOP_SIGNALS.contains(&signal))
}

/// Whether a connector's `cause` says that its command has failed, and was not just stopped.
#[must_use]
pub fn is_command_failure(cause: &str) -> bool {
    let number_after = |prefix: &str| {
        let mut words = cause.strip_prefix(prefix)?.split(' ');
        words.find_map(|word| word.parse::<u8>().ok().map(i32::from))
    };
    let is_failure = |code| code != 0 && !STOP_SIGNALS.contains(&(code - SIGNAL_OFFSET));
    number_after(EXITED).is_some_and(is_failure)
        || number_after(KILLED).is_some_and(|signal| !STOP_SIGNALS.contains(&signal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_j7_a_command_that_was_stopped_has_not_failed() {
        const CORE_DUMP: i32 = 0x80;
        for (codes, signals, expected) in [
            ([1, 2, 139, 255], [6, 11, 11 | CORE_DUMP], true),
            ([0, 130, 137, 143], [2, 9, 15], false),
        ] {
            for raw in codes.map(|code| code << 8).into_iter().chain(signals) {
                let cause = describe_exit(ExitStatus::from_raw(raw));
                assert_eq!(is_command_failure(&cause), expected, "{cause}");
                assert_eq!(
                    was_stopped(ExitStatus::from_raw(raw)),
                    !expected && raw != 0
                );
            }
        }
        assert!(!is_command_failure("its command exited"));
    }
}
