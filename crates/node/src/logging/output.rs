//! The `tracing` layer, and its output on standard error.

use std::io::{IsTerminal, stderr};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::RwLock;
use switchyard_listener::system;
use tracing::dispatcher::get_default;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::line::{LogFields, LogLine, LogSink};
use crate::config::LogFormat;
use crate::process::{is_simulated, print_stderr};
use crate::units::date_time;

/// Where and how a process logs. Clones share the format.
#[derive(Clone)]
pub(super) struct LogOutput {
    format: Arc<RwLock<LogFormat>>,
    sink: LogSink,
}

impl LogOutput {
    pub(super) fn new(format: LogFormat) -> Self {
        Self {
            format: Arc::new(RwLock::new(format)),
            sink: sink(),
        }
    }

    /// The output of the installed subscriber, or plain text before there is one.
    pub(super) fn current() -> Self {
        let installed = get_default(|logger| Some(logger.downcast_ref::<LineLayer>()?.0.clone()));
        installed.unwrap_or_else(|| Self::new(LogFormat::Text))
    }

    pub(super) fn set_format(&self, format: LogFormat) {
        *self.format.write() = format;
    }

    /// Whether a program parses the log, so that every line must be in the log format.
    pub(super) fn is_machine_read(&self) -> bool {
        *self.format.read() != LogFormat::Text || self.sink == LogSink::Journal
    }

    /// Writes `line` with one call. Errors are ignored, because a broken log must not stop routing.
    pub(super) fn write(&self, line: &LogLine) {
        let (time, mut text) = (timestamp(system::now()), String::new());
        let _ = line.render(&mut text, *self.format.read(), self.sink, &time);
        print_stderr(&text);
    }
}

/// `2026-03-01T04:05:06.000007Z`
fn timestamp(time: SystemTime) -> String {
    let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = date_time(time.as_secs().saturating_mul(1000)).replace(' ', "T");
    format!("{seconds}.{:06}Z", time.subsec_micros())
}

fn sink() -> LogSink {
    if is_simulated() {
        return LogSink::File;
    }
    // Children of a service inherit the variable even if their output is redirected, so it must
    // match this stream's device and inode (systemd.exec(5)).
    if let (Ok(journal), Ok(own)) = (std::env::var("JOURNAL_STREAM"), rustix::fs::fstat(stderr()))
        && journal == format!("{}:{}", own.st_dev, own.st_ino)
    {
        return LogSink::Journal;
    }
    let wants_colour = std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    match wants_colour && stderr().is_terminal() {
        true => LogSink::Terminal,
        false => LogSink::File,
    }
}

/// Writes each event as a [`LogLine`], including the fields of its enclosing spans. The formatters
/// of `tracing_subscriber` do not quote `Display` values, and support neither logfmt nor journal
/// priorities.
pub(super) struct LineLayer(pub(super) LogOutput);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LineLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id) {
            let mut fields = LogFields::default();
            attributes.record(&mut fields);
            span.extensions_mut().insert(fields);
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(fields) = span.extensions_mut().get_mut::<LogFields>()
        {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let metadata = event.metadata();
        let mut line = LogLine::new(*metadata.level(), metadata.target(), "other", "");
        event.record(&mut line.fields);
        line.extract_event();
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(fields) = span.extensions().get::<LogFields>() {
                line.fields.inherit(fields);
            }
        }
        self.0.write(&line);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn timestamps_follow_rfc_3339_with_microseconds() {
        let time = UNIX_EPOCH + Duration::new(1_000_000_000, 7_999);
        assert_eq!(timestamp(time), "2001-09-09T01:46:40.000007Z");
    }
}
