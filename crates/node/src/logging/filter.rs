use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::config::LogLevel;

/// The names of all crates of this program begin with this.
pub(super) const OWN: &str = "switchyard";
/// The target of the first line. Whoever logs nothing but warnings needs to know whose they are, too.
pub(super) const START: &str = "switchyard::start";

/// What is logged at `level`. `RUST_LOG` has the last word.
pub(super) fn filter(level: LogLevel) -> EnvFilter {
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
