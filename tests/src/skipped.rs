use std::env;
use std::fs::OpenOptions;
use std::io::Write;

use anyhow::{Error, Result, ensure};

/// Records that `what` is not tested because the system does not permit it. It goes to the file
/// that `SWITCHYARD_SKIPPED` names, since the output of a passing test is hidden.
///
/// # Errors
///
/// When `SWITCHYARD_NO_SKIP` is `1`, which declares that the system supports every test, and
/// in a simulation.
pub fn skipped(what: &str, why: &Error) -> Result<()> {
    eprintln!("{what}: skipped: {why:#}");
    let must = env::var_os("SWITCHYARD_NO_SKIP").is_some_and(|value| value == "1");
    ensure!(
        !must && !crate::simulation::is_active(),
        "{what} must not be skipped: {why:#}"
    );
    if let Some(file) = env::var_os("SWITCHYARD_SKIPPED") {
        let mut file = OpenOptions::new().append(true).create(true).open(file)?;
        writeln!(file, "{what}: {why:#}")?;
    }
    Ok(())
}
