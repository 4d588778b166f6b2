//! Internals that the fuzz targets need (docs/internals/testing.md). This is not a public
//! interface: nothing else may use it, and it changes without notice.

use std::path::Path;

use crate::config;
pub use crate::rooms::RoomsDriver;

/// The result of checking a configuration, as an operator would see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigCheck {
    /// The line, counted from 1, and the message of each problem. Empty if the configuration is
    /// valid.
    pub problems: Vec<(Option<usize>, String)>,
    /// The `Display` and `Debug` output of the error, or the warnings and `Debug` output of a valid
    /// configuration.
    pub shown: String,
}

/// Reads `text` as the configuration file `file`. Files that it names are read as well.
#[must_use]
pub fn check_configuration(file: &Path, text: &str) -> ConfigCheck {
    match config::parse(file, text) {
        Ok(loaded) => ConfigCheck {
            problems: Vec::new(),
            shown: format!("{}\n{loaded:?}", loaded.warnings.join("\n")),
        },
        Err(error) => ConfigCheck {
            shown: format!("{error}\n{error:?}"),
            problems: error
                .problems
                .into_iter()
                .map(|problem| (problem.line, problem.message))
                .collect(),
        },
    }
}
