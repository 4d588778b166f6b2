use strum::{EnumString, VariantNames};
use tracing_subscriber::filter::LevelFilter;

use super::parser::{Section, one_of};

/// `[log]`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Log {
    pub(crate) format: LogFormat,
}

/// How the lines of the log are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One object on each line.
    Json,
    /// Pairs of key and value.
    Logfmt,
}

/// How much is logged: MongooseIM's names (`general.loglevel`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum LogLevel {
    None,
    Emergency,
    Alert,
    Critical,
    Error,
    Warning,
    Notice,
    #[default]
    Info,
    Debug,
    All,
}

impl Log {
    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let format = section.optional("format", one_of).unwrap_or_default();
        section.reject_key("level", "set loglevel in [general] instead");
        section.finish();
        Self { format }
    }
}

impl LogLevel {
    /// The nearest of our own levels: there is nothing above `error`, nothing between `info` and
    /// `warn`.
    pub(crate) const fn filter(self) -> LevelFilter {
        match self {
            Self::None => LevelFilter::OFF,
            Self::Emergency | Self::Alert | Self::Critical | Self::Error => LevelFilter::ERROR,
            Self::Warning => LevelFilter::WARN,
            Self::Notice | Self::Info => LevelFilter::INFO,
            Self::Debug => LevelFilter::DEBUG,
            Self::All => LevelFilter::TRACE,
        }
    }
}
