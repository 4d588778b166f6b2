//! Standard output, standard error and the log's subscriber.

use std::io::{self, Write};

use switchyard_listener::system::simulator;
use tracing::Dispatch;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

/// Like `eprintln!`, through [`print_stderr`].
macro_rules! stderr_line {
    ($($argument:tt)+) => {
        $crate::process::print_stderr(&(format!($($argument)+) + "\n"))
    };
}
pub(crate) use stderr_line;

/// Writes `text` to standard output, and flushes it.
pub(crate) fn write_stdout(text: &str) -> io::Result<()> {
    if let Some(simulator) = simulator() {
        simulator.write_stdout(text);
        return Ok(());
    }
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

/// Writes `text` to standard error with one call. There is nowhere to report a failure.
pub(crate) fn print_stderr(text: &str) {
    match simulator() {
        Some(simulator) => simulator.write_stderr(text),
        None => drop(io::stderr().write_all(text.as_bytes())),
    }
}

/// Prints clap's error, help or version text.
pub(crate) fn print_usage(usage: &clap::Error) {
    match simulator() {
        Some(simulator) if usage.use_stderr() => simulator.write_stderr(&usage.to_string()),
        Some(simulator) => simulator.write_stdout(&usage.to_string()),
        None => drop(usage.print()),
    }
}

/// Sets the subscriber of this process. Fails if it has one.
pub(crate) fn install_logger(logger: Dispatch) -> Result<(), TryInitError> {
    match simulator() {
        Some(simulator) => simulator.set_logger(logger),
        None => logger.try_init()?,
    }
    Ok(())
}
