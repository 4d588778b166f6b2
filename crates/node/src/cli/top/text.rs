//! Fits text into terminal cells. All text from the cluster must pass through [`cut`] or [`wrap`],
//! which sanitise it.

use ratatui::style::Style;
use ratatui::text::{Line, Span};

use crate::admin::overview::Level;

/// Lines of the screen, from top to bottom.
pub(super) type Lines = Vec<Line<'static>>;

/// Problems are bold as well as coloured, so that they stand out without colours.
pub(super) const fn style(level: Level) -> Style {
    match level {
        Level::Ok => Style::new(),
        Level::Warning => Style::new().yellow(),
        Level::Problem => Style::new().light_red().bold(),
    }
}

/// The width of `text` in cells.
pub(super) fn width_of(text: &str) -> usize {
    Span::raw(text).width()
}

/// Truncates `text` to `width` cells.
pub(super) fn cut(text: &str, width: usize) -> String {
    let text = sanitize(text);
    match width_of(&text) <= width {
        true => text,
        false => format!("{}…", prefix(&text, width.saturating_sub(1))),
    }
}

/// As [`cut`], but removes the middle, because node names often differ only at the end.
pub(super) fn cut_middle(text: &str, width: usize) -> String {
    if width_of(text) <= width {
        return cut(text, width);
    }
    let backwards: String = sanitize(text).chars().rev().collect();
    let end: String = prefix(&backwards, width / 3).chars().rev().collect();
    cut(text, width.saturating_sub(width_of(&end))) + &end
}

/// Pads `text` to `width`. Numbers are right-aligned, and everything else left-aligned.
pub(super) fn pad(text: &str, width: usize, is_numeric: bool) -> String {
    let blanks = " ".repeat(width.saturating_sub(width_of(text)));
    match is_numeric {
        true => format!("{blanks}{text}"),
        false => format!("{text}{blanks}"),
    }
}

/// Wraps `text` to `width`, indented after `label`.
pub(super) fn wrap(label: Span<'static>, text: &str, width: usize) -> Lines {
    let indent = label.width();
    // Leave room for any single character, so that every line makes progress.
    let room = width.saturating_sub(indent).max(4);
    let text = sanitize(&text.split_whitespace().collect::<Vec<_>>().join(" "));
    let (mut rest, mut label, mut lines) = (text.as_str(), label, Vec::new());
    while !rest.is_empty() {
        let fits = prefix(rest, room);
        let ends_word = rest[fits.len()..]
            .chars()
            .next()
            .is_none_or(|next| next == ' ');
        let end = fits.rfind(' ').filter(|_| !ends_word).unwrap_or(fits.len());
        lines.push(Line::from(vec![label, rest[..end].to_owned().into()]));
        (rest, label) = (rest[end..].trim_start(), " ".repeat(indent).into());
    }
    lines
}

fn prefix(text: &str, width: usize) -> &str {
    let mut used = 0;
    let end = text.char_indices().find(|(_, character)| {
        used += width_of(character.encode_utf8(&mut [0; 4]));
        used > width
    });
    end.map_or(text, |(end, _)| &text[..end])
}

/// Replaces control and bidirectional characters. Failure reasons include text from remote servers,
/// which must not control the terminal or reorder a line.
fn sanitize(text: &str) -> String {
    let is_unsafe = |it: char| {
        it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.replace(is_unsafe, "\u{fffd}")
}
