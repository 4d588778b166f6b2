//! Renders a log event as text, logfmt or JSON, and escapes its values.

use std::fmt;
use std::fmt::Write;

use tracing::Level;
use tracing::field::{Field, Visit};

use crate::config::LogFormat;

/// The common prefix of this program's crate names.
pub(super) const OWN_TARGET_PREFIX: &str = "switchyard";
/// The keys that start every logfmt or JSON line. A field with such a name gets a `_` suffix.
const RESERVED_KEYS: [&str; 5] = ["time", "level", "msg", "target", "event"];

/// One log event.
#[derive(Debug)]
pub(super) struct LogLine {
    level: Level,
    /// The module that logged it.
    target: &'static str,
    /// The stable snake_case name of this kind of line. The text format omits it.
    event: String,
    pub(super) fields: LogFields,
}

/// The message and fields of an event or span.
#[derive(Debug, Default)]
pub(super) struct LogFields {
    message: String,
    values: Vec<(&'static str, FieldValue)>,
}

#[derive(Debug, Clone)]
enum FieldValue {
    /// A number, `true` or `false`, which is never quoted.
    Literal(String),
    /// A `Display` or `Debug` value, such as an address. It is quoted unless it is one word.
    Formatted(String),
    /// A string, which is always quoted.
    Text(String),
}

/// What standard error is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogSink {
    /// A file or a pipe.
    File,
    /// A terminal, where levels have colours.
    Terminal,
    /// The systemd journal, which parses a priority prefix and adds its own timestamp.
    Journal,
}

impl LogLine {
    /// Creates a line without fields.
    pub(super) fn new(level: Level, target: &'static str, event: &str, message: &str) -> Self {
        let fields = LogFields {
            message: message.to_owned(),
            values: Vec::new(),
        };
        Self {
            level,
            target,
            event: event.to_owned(),
            fields,
        }
    }

    /// Makes the `event` field the name of the line, unless a dependency logged it.
    pub(super) fn extract_event(&mut self) {
        let values = &mut self.fields.values;
        if self.target.starts_with(OWN_TARGET_PREFIX)
            && let Some(at) = values.iter().position(|(name, _)| *name == "event")
            && let FieldValue::Text(event) = &values[at].1
        {
            self.event.clone_from(event);
            values.remove(at);
        }
    }

    /// Appends the line to `out`, including the newline.
    pub(super) fn render(
        &self,
        out: &mut String,
        format: LogFormat,
        sink: LogSink,
        time: &str,
    ) -> fmt::Result {
        // Syslog priorities and ANSI colours.
        let (priority, colour) = match self.level {
            Level::ERROR => (3, 31),
            Level::WARN => (4, 33),
            Level::INFO => (6, 32),
            _ => (7, 34),
        };
        let level = self.level;
        match (sink, format) {
            (LogSink::Journal, LogFormat::Text) => write!(out, "<{priority}>{level} ")?,
            (LogSink::Journal, _) => write!(out, "<{priority}>")?,
            (LogSink::Terminal, LogFormat::Text) => {
                write!(out, "{time} \x1b[{colour}m{level:>5}\x1b[0m ")?
            }
            (LogSink::File, LogFormat::Text) => write!(out, "{time} {level:>5} ")?,
            _ => {}
        }
        match format {
            LogFormat::Text => self.text(out)?,
            LogFormat::Json => self.json(out, time)?,
            LogFormat::Logfmt => self.logfmt(out, time)?,
        }
        writeln!(out)
    }

    fn text(&self, out: &mut String) -> fmt::Result {
        // Only developers need the module name.
        if self.level > Level::INFO || !self.target.starts_with(OWN_TARGET_PREFIX) {
            write!(out, "{}: ", self.target)?;
        }
        self.fields
            .message
            .chars()
            .try_for_each(|it| escape(out, it))?;
        let mut values = self.fields.values.iter();
        values.try_for_each(|(name, value)| write!(out, " {name}={value}"))
    }

    fn logfmt(&self, out: &mut String, time: &str) -> fmt::Result {
        let (level, target) = (self.level.as_str().to_lowercase(), self.target);
        let (message, event) = (Quoted(&self.fields.message), &self.event);
        write!(
            out,
            "time={time} level={level} msg={message} target={target} event={event}"
        )?;
        let mut values = self.fields.values.iter();
        values.try_for_each(|(name, value)| write!(out, " {name}{}={value}", suffix(name)))
    }

    fn json(&self, out: &mut String, time: &str) -> fmt::Result {
        let (level, target) = (self.level.as_str().to_lowercase(), Quoted(self.target));
        let (message, event) = (Quoted(&self.fields.message), &self.event);
        write!(
            out,
            r#"{{"time":"{time}","level":"{level}","msg":{message},"target":{target},"event":"{event}""#
        )?;
        for (name, value) in &self.fields.values {
            write!(out, r#","{name}{}":"#, suffix(name))?;
            match value {
                FieldValue::Formatted(text) => write!(out, "{}", Quoted(text))?,
                other => write!(out, "{other}")?,
            }
        }
        out.write_char('}')
    }
}

fn suffix(name: &str) -> &'static str {
    if RESERVED_KEYS.contains(&name) {
        "_"
    } else {
        ""
    }
}

impl LogFields {
    /// Adds the fields of `outer` that are not already set.
    pub(super) fn inherit(&mut self, outer: &Self) {
        for (name, value) in &outer.values {
            if self.values.iter().all(|(own, _)| own != name) {
                self.values.push((name, value.clone()));
            }
        }
    }

    fn set(&mut self, field: &Field, value: FieldValue) {
        match (field.name(), value) {
            ("message", FieldValue::Formatted(text) | FieldValue::Text(text))
                if self.message.is_empty() =>
            {
                self.message = text
            }
            (name, value) => {
                self.values.retain(|(own, _)| *own != name);
                self.values.push((name, value));
            }
        }
    }
}

impl Visit for LogFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set(field, FieldValue::Formatted(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, FieldValue::Text(value.to_owned()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, FieldValue::Literal(value.to_string()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, FieldValue::Literal(value.to_string()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        // JSON has no NaN.
        let number = serde_json::Value::from(value);
        self.set(field, FieldValue::Literal(number.to_string()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, FieldValue::Literal(value.to_string()));
    }
}

impl fmt::Display for FieldValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain =
            |it: char| (it.is_ascii_graphic() || it.is_alphanumeric()) && !"\"=\\".contains(it);
        match self {
            Self::Literal(text) => f.write_str(text),
            Self::Formatted(text) if !text.is_empty() && text.chars().all(is_plain) => {
                f.write_str(text)
            }
            Self::Formatted(text) | Self::Text(text) => Quoted(text).fmt(f),
        }
    }
}

/// Displays a string in JSON syntax, which logfmt parsers also accept.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for character in self.0.chars() {
            if let '"' | '\\' = character {
                f.write_char('\\')?;
            }
            escape(f, character)?;
        }
        f.write_char('"')
    }
}

/// Escapes characters that could end a line, control a terminal or change the text direction. This
/// is stricter than JSON requires.
fn escape(out: &mut impl Write, character: char) -> fmt::Result {
    match character {
        '\n' => out.write_str("\\n"),
        '\r' => out.write_str("\\r"),
        '\t' => out.write_str("\\t"),
        '\0'..='\x1f'
        | '\x7f'..='\u{9f}'
        | '\u{61c}'
        | '\u{200e}'
        | '\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2066}'..='\u{2069}' => {
            write!(out, "\\u{:04x}", u32::from(character))
        }
        _ => out.write_char(character),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn render(message: &str, reason: &str, format: LogFormat, sink: LogSink) -> String {
        let mut line = LogLine::new(Level::WARN, "switchyard::x", "other", message);
        line.fields.values = vec![
            ("event", FieldValue::Text("no_way".to_owned())),
            ("peer", FieldValue::Formatted("[::1]:5".to_owned())),
            ("level", FieldValue::Literal("3".to_owned())),
            ("reason", FieldValue::Formatted(reason.to_owned())),
        ];
        line.extract_event();
        let mut out = String::new();
        line.render(&mut out, format, sink, "T").unwrap();
        out
    }

    #[test]
    fn each_format_quotes_its_values() {
        for (format, sink, expected) in [
            (
                LogFormat::Text,
                LogSink::File,
                r#"T  WARN No way peer=[::1]:5 level=3 reason="a\" b=c""#,
            ),
            (
                LogFormat::Text,
                LogSink::Journal,
                r#"<4>WARN No way peer=[::1]:5 level=3 reason="a\" b=c""#,
            ),
            (
                LogFormat::Logfmt,
                LogSink::Terminal,
                r#"time=T level=warn msg="No way" target=switchyard::x event=no_way peer=[::1]:5 level_=3 reason="a\" b=c""#,
            ),
            (
                LogFormat::Json,
                LogSink::Journal,
                r#"<4>{"time":"T","level":"warn","msg":"No way","target":"switchyard::x","event":"no_way","peer":"[::1]:5","level_":3,"reason":"a\" b=c"}"#,
            ),
        ] {
            assert_eq!(
                render("No way", "a\" b=c", format, sink),
                format!("{expected}\n")
            );
        }
    }

    #[test]
    fn a_dependency_cannot_set_the_event() {
        let mut line = LogLine::new(Level::WARN, "h2", "other", "");
        line.fields.values = vec![("event", FieldValue::Text("stopped".to_owned()))];
        line.extract_event();
        let mut out = String::new();
        line.logfmt(&mut out, "T").unwrap();
        assert!(out.ends_with(r#" event=other event_="stopped""#), "{out}");
    }

    proptest! {
        #[test]
        fn no_text_forges_a_line_or_a_value(text in "([\\x00-\\xa0\\u{2028}\\u{202e}]|.){0,12}") {
            for format in [LogFormat::Text, LogFormat::Logfmt, LogFormat::Json] {
                let line = render(&text, &text, format, LogSink::File);
                let line = line.strip_suffix('\n').unwrap();
                assert!(!line.contains(|it: char| it.is_control() || "\u{2028}\u{202e}".contains(it)));
                if format == LogFormat::Json {
                    let read: serde_json::Value = serde_json::from_str(line).unwrap();
                    assert!(read["msg"] == text && read["reason"] == text);
                    continue;
                }
                let (_, value) = line.split_once("=3 reason=").unwrap();
                match value.starts_with('"') {
                    true => assert_eq!(serde_json::from_str::<String>(value).unwrap(), text),
                    false => assert!(value == text && !value.contains([' ', '=', '"'])),
                }
            }
        }
    }
}
