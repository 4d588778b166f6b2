//! The `tracing` layer, and the process-wide state of its output on standard error.

use std::io::{IsTerminal, Write, stderr};
use std::sync::LazyLock;

use parking_lot::RwLock;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::line::{LogFields, LogLine, LogSink};
use crate::config::LogFormat;

static FORMAT: RwLock<LogFormat> = RwLock::new(LogFormat::Text);
static SINK: LazyLock<LogSink> = LazyLock::new(sink);

pub(super) fn set_format(format: LogFormat) {
    *FORMAT.write() = format;
}

/// Whether a program parses the log, so that every line must be in the log format.
pub(super) fn is_machine_read() -> bool {
    *FORMAT.read() != LogFormat::Text || *SINK == LogSink::Journal
}

/// Writes `line` with one call. Errors are ignored, because a broken log must not stop routing.
pub(super) fn write(line: &LogLine) {
    let (mut time, mut text) = (String::new(), String::new());
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let _ = line.render(&mut text, *FORMAT.read(), *SINK, &time);
    let _ = stderr().write_all(text.as_bytes());
}

fn sink() -> LogSink {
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
pub(super) struct LineLayer;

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
        write(&line);
    }
}
