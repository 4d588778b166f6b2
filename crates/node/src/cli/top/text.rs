//! Text in the cells of a terminal. All that comes from the cluster passes through [`cut`] or [`wrap`].

use ratatui::style::Style;
use ratatui::text::{Line, Span};

use crate::admin::overview::Level;

/// Lines of the screen, from top to bottom.
pub(super) type Lines = Vec<Line<'static>>;

/// Bold as well as coloured, so that trouble stands out without colours too.
pub(super) const fn style(level: Level) -> Style {
    match level {
        Level::Ok => Style::new(),
        Level::Warning => Style::new().yellow(),
        Level::Problem => Style::new().light_red().bold(),
    }
}

/// How many cells `text` takes.
pub(super) fn width_of(text: &str) -> usize {
    Span::raw(text).width()
}

/// `text` in `width` cells at most.
pub(super) fn cut(text: &str, width: usize) -> String {
    let text = sanitize(text);
    match width_of(&text) <= width {
        true => text,
        false => format!("{}…", prefix(&text, width.saturating_sub(1))),
    }
}

/// The same without the middle: the names of nodes often differ in their ends alone.
pub(super) fn cut_middle(text: &str, width: usize) -> String {
    if width_of(text) <= width {
        return cut(text, width);
    }
    let backwards: String = sanitize(text).chars().rev().collect();
    let end: String = prefix(&backwards, width / 3).chars().rev().collect();
    cut(text, width.saturating_sub(width_of(&end))) + &end
}

/// `text` with blanks up to `width`, before a figure and after anything else.
pub(super) fn pad(text: &str, width: usize, is_figure: bool) -> String {
    let blanks = " ".repeat(width.saturating_sub(width_of(text)));
    match is_figure {
        true => format!("{blanks}{text}"),
        false => format!("{text}{blanks}"),
    }
}

/// `label`, and beside it `text` in as many lines of `width` as it takes.
pub(super) fn wrap(label: Span<'static>, text: &str, width: usize) -> Lines {
    let indent = label.width();
    // Any character fits, so that each line takes something.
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

/// Other servers have a say in the reasons that are shown. They must not command the terminal, or turn a line around.
fn sanitize(text: &str) -> String {
    let is_unsafe = |it: char| {
        it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.replace(is_unsafe, "\u{fffd}")
}
