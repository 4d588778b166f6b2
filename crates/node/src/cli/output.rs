//! Printing to standard output: text, JSON, wrapped paragraphs and tables.

use std::fmt;
use std::io::ErrorKind;

use anyhow::Context;
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde::Serialize;
use switchyard_listener::escape_bidi;

use crate::process::write_stdout;

/// The terminal width that text is wrapped to.
pub(crate) const COLUMNS: usize = 80;
/// The width at which the last cell of a wide table is wrapped.
pub(crate) const MAX_ROW_WIDTH: usize = 160;

/// Writes `text` to standard output, with bidirectional controls escaped. A closed pipe, such as
/// after `head`, is not an error.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    match write_stdout(&escape_bidi(text)) {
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

/// Writes `value` to standard output as indented JSON.
pub(crate) fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    let json = serde_json::to_string_pretty(value).context("cannot write JSON")?;
    print(&(json + "\n"))
}

/// Wraps `text` to [`COLUMNS`] after `label`, without breaking words. Continuation lines are
/// indented by the width of the label.
pub(crate) fn paragraph(label: &str, text: &str) -> String {
    wrapped(label, text, COLUMNS)
}

/// Like [`paragraph`], for another width.
pub(crate) fn wrapped(label: &str, text: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    // A quoted command stays on one line, so that it can be copied.
    let (are_paired, mut is_quoted) = (text.matches('"').count().is_multiple_of(2), false);
    let words = text.split(|char: char| {
        is_quoted ^= are_paired && char == '"';
        char.is_whitespace() && !is_quoted
    });
    for word in words.filter(|word| !word.is_empty()) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => {
                line.extend([" ", word]);
            }
            Some(_) => lines.push(" ".repeat(label.chars().count()) + word),
            None => lines.push(format!("{label}{word}")),
        }
    }
    lines.join("\n") + "\n"
}

/// Rows of text in aligned columns.
#[derive(Debug)]
pub(crate) struct TextTable<const N: usize>(Table);

impl<const N: usize> TextTable<N> {
    /// An empty table with `headings`.
    pub(crate) fn new(headings: [&str; N]) -> Self {
        let mut table = Table::new();
        table.load_style(NOTHING).add_row(headings);
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        Self(table)
    }

    pub(crate) fn push(&mut self, row: [String; N]) {
        self.0.add_row(row);
    }
}

impl<const N: usize> fmt::Display for TextTable<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.0.trim_fmt())
    }
}

#[cfg(test)]
mod tests {
    use super::TextTable;

    #[test]
    fn columns_are_aligned_and_lines_do_not_end_in_blanks() {
        let mut table = TextTable::new(["DOMAIN", "NODE"]);
        table.push(["bücher.example".to_owned(), "n1".to_owned()]);
        table.push(["a".to_owned(), String::new()]);
        let expected = "DOMAIN          NODE\nbücher.example  n1\na\n";
        assert_eq!(table.to_string(), expected);
    }
}
