//! A command's exit status as the text that its connector sends to the node. Released connectors
//! send the same words.

use std::process::ExitStatus;

const EXITED: &str = "its command exited with status ";
const KILLED: &str = "its command was killed by ";

pub(crate) fn describe_exit(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("{EXITED}{code}"),
        // The standard library adds the name: "signal: 9 (SIGKILL)".
        None => format!("{KILLED}{status}").replacen("signal:", "signal", 1),
    }
}

/// Whether a connector's `cause` describes an exit.
pub(crate) fn is_exit(cause: &str) -> bool {
    cause.starts_with(EXITED) || cause.starts_with(KILLED)
}
