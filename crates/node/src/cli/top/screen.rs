//! Shares the lines of the screen among the panes and the table.

use ratatui::buffer::Buffer;
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};
use ratatui::widgets::Widget;

use super::panes;
use super::table::Table;
use super::text::{Lines, cut, style, width_of, wrap};
use super::view::{Mode, View};
use crate::admin::overview::{Finding, Level, Selection, Snapshot, title};
use crate::units;

/// Draws `view` into all of `buffer`.
pub(super) fn draw(view: &mut View, buffer: &mut Buffer) {
    let area = buffer.area;
    let (width, height) = (usize::from(area.width), usize::from(area.height));
    let mut lines = head(view, width);
    lines.truncate(height / 4 + 1);
    let room = height.saturating_sub(lines.len() + 1);
    let mut body = match view.mode {
        Mode::Table | Mode::Search => overview(view, width, room),
        Mode::Details => scrolled(chosen(view, width), view, room),
        Mode::Nodes => scrolled(cluster(&view.snapshot, width), view, room),
        Mode::Help => scrolled(panes::help(width), view, room),
    };
    body.resize(room, Line::default());
    let is_stale = view.staleness().is_some();
    lines.extend(
        body.into_iter()
            .map(|line| if is_stale { line.dim() } else { line }),
    );
    lines.push(keys(view, width));
    for (line, row) in lines.into_iter().zip(area.rows()) {
        line.render(row, buffer);
    }
}

/// All nodes and connections as plain text of `width`.
pub(super) fn once(snapshot: &Snapshot, selection: &Selection, width: usize) -> String {
    let rows = selection.of(&snapshot.traffic.connections);
    let table = Table::new(&rows, selection.sort, width);
    let mut lines = cluster(snapshot, width);
    lines.extend([Line::default(), table.headings(selection)]);
    lines.extend(rows.iter().map(|it| table.row(it)));
    let headline = panes::headline(snapshot, &snapshot.verdict(), width).to_string();
    let lines = lines
        .iter()
        .map(|line| line.to_string().trim_end().to_owned() + "\n");
    format!(
        "{}\n{}",
        headline.trim().replacen("  ", "; ", 1),
        lines.collect::<String>()
    )
}

/// Old figures never stand under "all is well".
fn head(view: &View, width: usize) -> Lines {
    let age = units::duration(view.taken.elapsed());
    let old = |level, word| Finding {
        level,
        text: format!("{word}: as of {age} ago"),
    };
    let staleness = view.staleness();
    let verdict = match staleness {
        Some(_) => old(Level::Problem, "STALE"),
        None if view.is_paused => old(Level::Warning, "PAUSED"),
        None => view.snapshot.verdict(),
    };
    let mut lines = vec![panes::headline(&view.snapshot, &verdict, width)];
    let label = Span::styled("RETRYING ", style(Level::Problem));
    lines.extend(wrap(label, &staleness.unwrap_or_default(), width));
    lines
}

fn cluster(snapshot: &Snapshot, width: usize) -> Lines {
    let mut lines = panes::findings(snapshot, width, usize::MAX);
    lines.push(Line::default());
    lines.extend(panes::nodes(snapshot, width, usize::MAX));
    lines
}

fn chosen(view: &View, width: usize) -> Lines {
    let all: Vec<_> = view.snapshot.traffic.connections.iter().collect();
    let mut lines = vec![Line::default()];
    match view.cursor(&all) {
        Some(at) => {
            lines.extend(panes::labelled("name", &title(all[at]), width));
            lines.extend(panes::details(all[at], width));
        }
        None => lines.push("This connection has ended, or its node does not answer.".into()),
    }
    lines
}

fn scrolled(mut lines: Lines, view: &mut View, height: usize) -> Lines {
    view.page = height;
    view.scroll = view.scroll.min(lines.len().saturating_sub(height));
    lines.split_off(view.scroll)
}

fn overview(view: &mut View, width: usize, height: usize) -> Lines {
    let mut lines = panes::findings(&view.snapshot, width, height * 3 / 7);
    if height >= 16 {
        lines.extend(panes::nodes(&view.snapshot, width, height / 5));
        lines.push(Line::default());
    }
    let left = height.saturating_sub(lines.len());
    let details = if left >= 28 { 9 } else { left / 5 };
    // The headings take a line, and so does the rule above the details.
    view.page = left.saturating_sub(details + 2).max(1);
    lines.extend(connections(view, width));
    lines
}

/// A page of the table with the cursor in it, and below it the details of that row.
fn connections(view: &mut View, width: usize) -> Lines {
    let rows = view.selection.of(&view.snapshot.traffic.connections);
    let cursor = view.cursor(&rows).unwrap_or(0);
    let scroll = view.scroll.min(rows.len().saturating_sub(view.page));
    view.scroll = scroll.clamp((cursor + 1).saturating_sub(view.page), cursor);
    let shown = &rows[view.scroll..rows.len().min(view.scroll + view.page)];
    let table = Table::new(shown, view.selection.sort, width);
    let mut lines = vec![table.headings(&view.selection)];
    let search = match view.selection.search.as_str() {
        "" => String::new(),
        search => format!(" with \"{search}\" (Esc: all)"),
    };
    let Some(chosen) = rows.get(cursor) else {
        lines.push(cut(&format!("No connections{search}."), width).into());
        return lines;
    };
    lines.extend(
        shown
            .iter()
            .zip(view.scroll..)
            .map(|(it, at)| match at == cursor {
                true => table.row(it).reversed(),
                false => table.row(it),
            }),
    );
    lines.resize(view.page + 1, Line::default());
    let place = format!(" {} of {}{search}", cursor + 1, rows.len());
    lines.push(rule(&title(chosen), &place, width));
    lines.extend(panes::details(chosen, width));
    lines
}

fn rule(left: &str, right: &str, width: usize) -> Line<'static> {
    let right = cut(right, width / 2);
    let left = cut(left, width.saturating_sub(width_of(&right) + 1)) + " ";
    let rule = "─".repeat(width.saturating_sub(width_of(&left) + width_of(&right)));
    Line::from(vec![left.bold(), rule.dim(), right.into()])
}

/// The last line: what can be pressed now.
fn keys(view: &View, width: usize) -> Line<'static> {
    let mut line = Line::default();
    let keys: &[_] = match view.mode {
        Mode::Table => &[
            ("q", "quit"),
            ("?", "help"),
            ("←→", "sort"),
            ("r", "reverse"),
            ("/", "search"),
            ("↑↓", "row"),
            ("Enter", "details"),
            ("n", "nodes"),
        ],
        Mode::Search => {
            line.push_span(format!("search: {}_  ", cut(&view.selection.search, width)).bold());
            &[("Enter", "keep"), ("Esc", "clear")]
        }
        _ => &[
            ("q", "quit"),
            ("Esc", "back"),
            ("↑↓", "scroll"),
            ("Space", "pause"),
        ],
    };
    for &(key, action) in keys {
        line.extend([key.cyan().bold(), format!(" {action}  ").into()]);
    }
    line
}
