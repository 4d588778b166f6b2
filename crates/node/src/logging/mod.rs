//! The log, on standard error: one line for each event, whatever its values hold.

mod line;
mod output;

use tracing::Level;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Registry, reload};

use self::line::{LogLine, OWN_TARGET_PREFIX};
use self::output::LineLayer;
use crate::config::{Config, LogLevel};
use crate::version::{COMMIT, VERSION};

/// The target of the first line. Whoever logs nothing but warnings needs to know whose they are, too.
const START_TARGET: &str = "switchyard::start";

/// Decides what is logged and how, from [`init`] on.
pub(crate) struct Logging {
    filter: reload::Handle<EnvFilter, Registry>,
}

/// Logs from here on as `config` says, and first of all which build this is.
///
/// # Errors
///
/// When the process logs already.
pub(crate) fn init(config: &Config) -> Result<Logging, TryInitError> {
    output::set_format(config.log.format);
    let (layer, filter) = reload::Layer::new(filter(config.general.loglevel));
    Registry::default().with(layer).with(LineLayer).try_init()?;
    log_panics();
    let (node, pid) = (&config.node.name, std::process::id());
    tracing::info!(
        target: START_TARGET,
        event = "starting",
        version = %VERSION, commit = %COMMIT, %node, pid,
        "Starting Switchyard"
    );
    Ok(Logging { filter })
}

/// Logs text at `info`, or as `RUST_LOG` says, for a command without a configuration file.
pub(crate) fn init_default() -> Result<(), TryInitError> {
    let filter = filter(LogLevel::default());
    Registry::default().with(filter).with(LineLayer).try_init()
}

/// Says why the program ends, at every log level. Where a machine reads the log, that is a line like all others.
pub(crate) fn last_words(message: &str) {
    if !output::is_machine_read() {
        return eprintln!("{message}");
    }
    for message in message.lines() {
        output::write(&LogLine::new(
            Level::ERROR,
            "switchyard",
            "fatal_error",
            message,
        ));
    }
}

/// A panic, too, is one line where a machine reads the log.
fn log_panics() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !output::is_machine_read() {
            return default_hook(panic);
        }
        let message = format!("{panic}\n{}", std::backtrace::Backtrace::capture());
        output::write(&LogLine::new(Level::ERROR, "switchyard", "panic", &message));
    }));
}

impl Logging {
    /// Logs from here on as `config` says.
    pub(crate) fn set(&self, config: &Config) {
        output::set_format(config.log.format);
        if let Err(error) = self.filter.reload(filter(config.general.loglevel)) {
            tracing::error!(
                event = "log_level_change_failed",
                %error,
                "The log level cannot be changed"
            );
        }
    }
}

/// What is logged at `level`. `RUST_LOG` has the last word.
fn filter(level: LogLevel) -> EnvFilter {
    let rust_log = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    EnvFilter::new(directives(level.filter(), &rust_log))
}

/// A level speaks of this program, in `RUST_LOG` as well: a library says nothing unless it is `rust_log` by name. Libraries
/// do not bound what strangers make them say, and openraft calls each attempt to reach a peer that is down an error.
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
