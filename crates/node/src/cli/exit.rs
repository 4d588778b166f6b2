//! The error type of all commands, and its exit codes.

use switchyard_listener::escape_bidi;

use crate::config::LoadError;
use crate::logging::log_fatal;
use crate::serve::{FormerSingleNode, NodeRemoved};

/// The exit code for an unusable configuration, from sysexits.h. A service manager should not
/// restart the process after it.
const EX_USAGE: u8 = 64;

/// Why a command failed. Determines the exit code (contract A3).
#[derive(Debug)]
pub(crate) enum CommandError {
    /// The configuration is invalid: 64.
    Configuration(LoadError),
    /// A required option is missing: 2.
    Usage(String),
    /// An option names a file or an address that cannot be used: 64.
    Option(anyhow::Error),
    /// Anything else: 1, but 64 for a removed or formerly single node, which cannot use its `data_dir`.
    Other(anyhow::Error),
}

impl CommandError {
    /// Prints the error to standard error, and returns the exit code.
    pub(crate) fn report(self) -> u8 {
        match self {
            Self::Configuration(error) => {
                log_fatal(&error.to_string());
                EX_USAGE
            }
            Self::Usage(message) => {
                log_fatal(&format!("switchyard: {message}"));
                2
            }
            Self::Option(error) => {
                log_fatal(&format!("switchyard: {}", one_line(&error)));
                EX_USAGE
            }
            Self::Other(error) => {
                log_fatal(&format!("switchyard: {}", escape_bidi(&one_line(&error))));
                match error.is::<NodeRemoved>() || error.is::<FormerSingleNode>() {
                    true => EX_USAGE,
                    false => 1,
                }
            }
        }
    }
}

impl From<LoadError> for CommandError {
    fn from(error: LoadError) -> Self {
        Self::Configuration(error)
    }
}

impl From<anyhow::Error> for CommandError {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

/// Joins an error and its causes, omitting any cause that the text already contains.
fn one_line(error: &anyhow::Error) -> String {
    let mut line = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !line.contains(&cause) {
            line = format!("{line}: {cause}");
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot listen: {0}")]
    struct Quoting(#[source] io::Error);

    #[test]
    fn a_cause_is_printed_once() {
        let quoting = Quoting(io::Error::other("port in use"));
        let error = anyhow::Error::new(quoting).context("cannot start");
        let expected = "cannot start: cannot listen: port in use";
        assert_eq!(one_line(&error), expected);
    }
}
