//! `[log]` and `general.loglevel`.

use strum::{EnumString, VariantNames};
use tracing_subscriber::filter::LevelFilter;

use super::parser::{Section, one_of};

/// `[log]`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Log {
    pub(crate) format: LogFormat,
}

/// `log.format`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames, clap::ValueEnum)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
    /// `key=value` pairs.
    Logfmt,
}

/// `general.loglevel`, with MongooseIM's level names.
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
    /// The nearest `tracing` level. There is none above `error`, and none between `info` and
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
