use std::io::{ErrorKind, Write};

use anyhow::Context;
use serde::Serialize;
use switchyard_listener::escape_bidi;

/// The width of the narrowest terminal.
pub(crate) const COLUMNS: usize = 80;

/// Writes `text` to standard output, with bidirectional controls escaped. A reader that has gone, such as `head`, is no failure.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    let mut stdout = std::io::stdout().lock();
    match stdout
        .write_all(escape_bidi(text).as_bytes())
        .and_then(|()| stdout.flush())
    {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to standard output")
        }
        _ => Ok(()),
    }
}

/// Writes `value` to standard output as one line of JSON.
pub(crate) fn print_json_line(value: &impl Serialize) -> anyhow::Result<()> {
    let json = serde_json::to_string(value).context("cannot write JSON")?;
    print(&(json + "\n"))
}

/// Writes `value` to standard output as JSON.
pub(crate) fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    let json = serde_json::to_string_pretty(value).context("cannot write JSON")?;
    print(&(json + "\n"))
}

/// `text` behind `label`, in lines of [`COLUMNS`] as far as its words allow; further lines begin below its first word.
pub(crate) fn paragraph(label: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    // A command in quotes stays on one line, to be copied.
    let (are_paired, mut is_quoted) = (text.matches('"').count().is_multiple_of(2), false);
    let words = text.split(|char: char| {
        is_quoted ^= are_paired && char == '"';
        char.is_whitespace() && !is_quoted
    });
    for word in words.filter(|word| !word.is_empty()) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < COLUMNS => {
                line.extend([" ", word]);
            }
            Some(_) => lines.push(" ".repeat(label.len()) + word),
            None => lines.push(format!("{label}{word}")),
        }
    }
    lines.join("\n") + "\n"
}
