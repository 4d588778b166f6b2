//! The log, on standard error: one line for each event, whatever its values hold.

mod line;
mod output;

use tracing::Level;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Registry, reload};

use self::line::{Line, OWN};
use self::output::LineLayer;
use crate::config::{Config, LogLevel};
use crate::version::{COMMIT, VERSION};

/// The target of the first line. Whoever logs nothing but warnings needs to know whose they are, too.
const START: &str = "switchyard::start";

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
        target: START,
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
pub(crate) fn last_words(words: &str) {
    if !output::is_for_machines() {
        return eprintln!("{words}");
    }
    for words in words.lines() {
        output::write(&Line::new(Level::ERROR, "switchyard", "fatal_error", words));
    }
}

/// A panic, too, is one line where a machine reads the log.
fn log_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !output::is_for_machines() {
            return usual(panic);
        }
        let words = format!("{panic}\n{}", std::backtrace::Backtrace::capture());
        output::write(&Line::new(Level::ERROR, "switchyard", "panic", &words));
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
    let asked = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    EnvFilter::new(directives(level.filter(), &asked))
}

/// A level speaks of this program, in `RUST_LOG` as well: a library says nothing unless it is `asked` by name. Libraries
/// do not bound what strangers make them say, and openraft calls each attempt to reach a peer that is down an error.
fn directives(mut level: LevelFilter, asked: &str) -> String {
    let mut by_name = String::new();
    for directive in asked.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        match directive.parse() {
            Ok(overruling) => level = overruling,
            Err(_) => by_name.extend([",", directive]),
        }
    }
    let start = match level {
        LevelFilter::OFF => level,
        _ => LevelFilter::INFO,
    };
    format!("{OWN}={level},{START}={start}{by_name}")
}
