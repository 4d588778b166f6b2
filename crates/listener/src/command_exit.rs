//! A command's exit status as the text that its connector sends to the node. Released connectors
//! send the same words.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

const EXITED: &str = "its command exited with status ";
const KILLED: &str = "its command was killed by ";
const SIGKILL: i32 = 9;
/// SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM, with which an operator ends a process.
const STOP_SIGNALS: [i32; 5] = [1, 2, 3, SIGKILL, 15];
/// Shells and the JVM exit with the sum of this and the signal.
const SIGNAL_OFFSET: i32 = 128;

pub(crate) fn describe_exit(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("{EXITED}{code}"),
        // The standard library adds the name: "signal: 9 (SIGKILL)".
        None => format!("{KILLED}{status}").replacen("signal:", "signal", 1),
    }
}

/// What the exit of a command says about it (contract J7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandExit {
    /// With an error status, or a signal such as SIGSEGV.
    Failed,
    /// With status 0, or SIGKILL, which also comes from the kernel when memory runs out.
    Unexplained,
    /// With another of the signals that an operator sends.
    Stopped,
}

impl CommandExit {
    /// `None` unless a connector's `cause` describes an exit.
    #[must_use]
    pub fn parse(cause: &str) -> Option<Self> {
        let number_after = |prefix: &str| {
            let mut words = cause.strip_prefix(prefix)?.split(' ');
            words.find_map(|word| word.parse::<u8>().ok().map(i32::from))
        };
        let signal = match number_after(EXITED) {
            Some(0) => return Some(Self::Unexplained),
            Some(code) => code - SIGNAL_OFFSET,
            None => number_after(KILLED)?,
        };
        Some(match signal {
            SIGKILL => Self::Unexplained,
            _ if STOP_SIGNALS.contains(&signal) => Self::Stopped,
            _ => Self::Failed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_j7_a_command_that_was_stopped_has_not_failed() {
        const CORE_DUMP: i32 = 0x80;
        for (codes, signals, expected) in [
            (
                &[1, 2, 139, 255][..],
                &[6, 11, 11 | CORE_DUMP][..],
                CommandExit::Failed,
            ),
            (&[0, 137], &[9], CommandExit::Unexplained),
            (&[130, 143], &[2, 15], CommandExit::Stopped),
        ] {
            for raw in codes.iter().map(|code| code << 8).chain(signals.to_vec()) {
                let cause = describe_exit(ExitStatus::from_raw(raw));
                assert_eq!(CommandExit::parse(&cause), Some(expected), "{cause}");
            }
        }
        assert_eq!(CommandExit::parse("its command exited"), None);
    }
}
