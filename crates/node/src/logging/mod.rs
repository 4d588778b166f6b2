//! The log on standard error: exactly one line per event, whatever its values contain.
//!
//! Owns the `tracing` subscriber, the level filter and the line formats. Calls `config`,
//! `process`, `units` and `version`. Start at [`init`] in this file.

mod line;
mod output;

use switchyard_listener::system;
use tracing::Level;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::TryInitError;
use tracing_subscriber::{EnvFilter, Registry, reload};

use self::line::{LogLine, OWN_TARGET_PREFIX};
use self::output::{LineLayer, LogOutput};
use crate::config::{LogFormat, LogLevel, NodeConfig};
use crate::process::{install_logger, is_simulated, stderr_line};
use crate::version::{COMMIT, VERSION};

/// The target of the startup line, which is logged at every level so that warnings can be
/// attributed to a build and a node.
const START_TARGET: &str = "switchyard::start";

/// A handle to change the log level and format after [`init`].
pub(crate) struct Logging {
    filter: reload::Handle<EnvFilter, Registry>,
    output: LogOutput,
}

/// Installs the subscriber for `config`, and logs the startup line.
///
/// # Errors
///
/// Fails if a subscriber is already installed.
pub(crate) fn init(config: &NodeConfig) -> Result<Logging, TryInitError> {
    let output = LogOutput::new(config.log.format);
    let (layer, filter) = reload::Layer::new(filter(config.general.loglevel));
    let lines = LineLayer(output.clone());
    install_logger(Registry::default().with(layer).with(lines).into())?;
    log_panics(output.clone());
    let (node, pid) = (&config.node.name, system::process_id());
    tracing::info!(
        target: START_TARGET,
        event = "starting",
        version = %VERSION, commit = %COMMIT, %node, pid,
        "Starting Switchyard"
    );
    Ok(Logging { filter, output })
}

/// Installs a subscriber at `info` or the `RUST_LOG` level, for commands without a configuration
/// file.
pub(crate) fn init_default(format: LogFormat) -> Result<(), TryInitError> {
    let output = LogOutput::new(format);
    log_panics(output.clone());
    let filter = filter(LogLevel::default());
    let lines = LineLayer(output);
    install_logger(Registry::default().with(filter).with(lines).into())
}

/// Reports why the program exits, regardless of the log level. If a machine reads the log, the
/// message is formatted as log lines.
pub(crate) fn log_fatal(message: &str) {
    let output = LogOutput::current();
    if !output.is_machine_read() {
        return stderr_line!("{message}");
    }
    for message in message.lines() {
        output.write(&LogLine::new(
            Level::ERROR,
            "switchyard",
            "fatal_error",
            message,
        ));
    }
}

/// Installs a hook that logs a panic as one line if a machine reads the log.
fn log_panics(output: LogOutput) {
    if is_simulated() {
        return;
    }
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !output.is_machine_read() {
            return default_hook(panic);
        }
        let message = format!("{panic}\n{}", std::backtrace::Backtrace::capture());
        output.write(&LogLine::new(Level::ERROR, "switchyard", "panic", &message));
    }));
}

impl Logging {
    /// Applies the level and format of `config`.
    pub(crate) fn set(&self, config: &NodeConfig) {
        self.output.set_format(config.log.format);
        if let Err(error) = self.filter.reload(filter(config.general.loglevel)) {
            tracing::error!(
                event = "log_level_change_failed",
                %error,
                "The log level cannot be changed"
            );
        }
    }
}

/// Builds the filter for `level`. `RUST_LOG` takes precedence.
fn filter(level: LogLevel) -> EnvFilter {
    let rust_log = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    EnvFilter::new(directives(level.filter(), &rust_log))
}

/// A bare level, also in `RUST_LOG`, applies only to this program; a library logs only if
/// `rust_log` names it. Libraries do not rate-limit the messages that unauthenticated clients can
/// cause, and openraft logs an error for each attempt to reach a peer that is down.
fn directives(mut level: LevelFilter, rust_log: &str) -> String {
    let mut by_name = String::new();
    for directive in rust_log
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
    {
        match directive.parse() {
            Ok(global) => level = global,
            Err(_) => by_name.extend([",", directive]),
        }
    }
    let start = match level {
        LevelFilter::OFF => level,
        _ => LevelFilter::INFO,
    };
    format!("{OWN_TARGET_PREFIX}={level},{START_TARGET}={start}{by_name}")
}
