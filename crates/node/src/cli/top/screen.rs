//! Lays out the screen, and renders the panes around the connection table.

use ratatui::buffer::Buffer;
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};
use ratatui::widgets::Widget;

use super::table::ConnectionTable;
use super::text::{Lines, cut, cut_middle, pad, style, width_of, wrap};
use super::view::{Mode, TopView};
use crate::admin::overview::{
    self, ClusterSnapshot, Column, DomainSummary, Finding, Level, NodeSummary, Selection, title,
};
use crate::admin::traffic::proto::Connection;
use crate::cli::output::MAX_ROW_WIDTH;
use crate::units;

/// Draws `view` into all of `buffer`.
pub(super) fn draw(view: &mut TopView, buffer: &mut Buffer) {
    let area = buffer.area;
    let (width, height) = (usize::from(area.width), usize::from(area.height));
    let mut lines = head(view, width);
    lines.truncate(height / 4 + 1);
    let room = height.saturating_sub(lines.len() + 1);
    let mut body = match view.mode {
        Mode::Table | Mode::Search => overview(view, width, room),
        Mode::Details => scrolled(selected_details(view, width), view, room),
        Mode::Nodes => scrolled(cluster(&view.snapshot, width), view, room),
        Mode::Help => scrolled(help(width), view, room),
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

/// Renders all nodes and connections as plain text, `width` cells wide.
pub(super) fn once(snapshot: &ClusterSnapshot, selection: &Selection, width: usize) -> String {
    let rows = selection.apply(&snapshot.traffic.connections);
    let table = ConnectionTable::new(&rows, selection.sort, width);
    let mut lines = cluster(snapshot, width);
    lines.extend([Line::default(), table.headings(selection)]);
    lines.extend(rows.iter().map(|it| table.row(it)));
    let headline = headline(snapshot, &snapshot.summary(), width).to_string();
    let lines = lines
        .iter()
        .map(|line| line.to_string().trim_end().to_owned() + "\n");
    format!(
        "{}\n{}",
        headline.trim().replacen("  ", "; ", 1),
        lines.collect::<String>()
    )
}

/// The header lines. A stale or paused snapshot replaces the verdict, so that old statistics never
/// appear as healthy.
fn head(view: &TopView, width: usize) -> Lines {
    let age = units::duration(view.taken.elapsed());
    let old = |level, word| Finding {
        level,
        text: format!("{word}: as of {age} ago"),
    };
    let staleness = view.staleness();
    let verdict = match staleness {
        Some(_) => old(Level::Problem, "STALE"),
        None if view.is_paused => old(Level::Warning, "PAUSED"),
        None => view.snapshot.summary(),
    };
    let mut lines = vec![headline(&view.snapshot, &verdict, width)];
    let label = Span::styled("RETRYING ", style(Level::Problem));
    lines.extend(wrap(label, &staleness.unwrap_or_default(), width));
    lines
}

fn cluster(snapshot: &ClusterSnapshot, width: usize) -> Lines {
    let mut lines = domains(snapshot, width, usize::MAX);
    lines.extend(findings(snapshot, width, usize::MAX));
    lines.push(Line::default());
    lines.extend(nodes(snapshot, width, usize::MAX));
    lines
}

fn selected_details(view: &TopView, width: usize) -> Lines {
    let all: Vec<_> = view.snapshot.traffic.connections.iter().collect();
    let mut lines = vec![Line::default()];
    match view.cursor(&all) {
        Some(at) => {
            lines.extend(labelled("name", &title(all[at]), width));
            lines.extend(details(all[at], width));
        }
        None => lines.push("This connection has ended, or its node does not answer.".into()),
    }
    lines
}

fn scrolled(mut lines: Lines, view: &mut TopView, height: usize) -> Lines {
    view.page = height;
    view.scroll = view.scroll.min(lines.len().saturating_sub(height));
    lines.split_off(view.scroll)
}

fn overview(view: &mut TopView, width: usize, height: usize) -> Lines {
    let mut lines = domains(&view.snapshot, width, height / 4);
    let room = (height * 3 / 7).saturating_sub(lines.len() / 2);
    lines.extend(findings(&view.snapshot, width, room));
    if height >= 16 {
        lines.extend(nodes(&view.snapshot, width, height / 5));
        lines.push(Line::default());
    }
    let left = height.saturating_sub(lines.len());
    let details = if left >= 28 { 9 } else { left / 5 };
    // The headings take a line, and so does the rule above the details.
    view.page = left.saturating_sub(details + 2).max(1);
    lines.extend(connections(view, width));
    lines
}

/// The page of the table that contains the cursor, followed by the details of the selected row.
fn connections(view: &mut TopView, width: usize) -> Lines {
    let rows = view.selection.apply(&view.snapshot.traffic.connections);
    let cursor = view.cursor(&rows).unwrap_or(0);
    let scroll = view.scroll.min(rows.len().saturating_sub(view.page));
    view.scroll = scroll.clamp((cursor + 1).saturating_sub(view.page), cursor);
    let shown = &rows[view.scroll..rows.len().min(view.scroll + view.page)];
    let table = ConnectionTable::new(shown, view.selection.sort, width);
    let mut lines = vec![table.headings(&view.selection)];
    let search = match view.selection.search.as_str() {
        "" => String::new(),
        search => format!(" with \"{search}\" (Esc: all)"),
    };
    let Some(selected) = rows.get(cursor) else {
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
    lines.push(rule(&title(selected), &place, width));
    lines.extend(details(selected, width));
    lines
}

fn rule(left: &str, right: &str, width: usize) -> Line<'static> {
    let right = cut(right, width / 2);
    let left = cut(left, width.saturating_sub(width_of(&right) + 1)) + " ";
    let rule = "─".repeat(width.saturating_sub(width_of(&left) + width_of(&right)));
    Line::from(vec![left.bold(), rule.dim(), right.into()])
}

/// The last line: the keys of the current mode.
fn keys(view: &TopView, width: usize) -> Line<'static> {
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

const KEYS: [(&str, &str); 9] = [
    (
        "↑ ↓",
        "choose a row, or scroll; also j k, PgUp PgDn, Home End",
    ),
    ("Enter", "details of the selected connection"),
    (
        "← →",
        "sort by another column, also by hidden ones; r reverses",
    ),
    ("t i o w e", "sort by trouble, in, out, waiting, errors"),
    ("/", "search in name, kind, node, state and address"),
    ("n", "all domains, nodes, problems and warnings"),
    ("Space", "pause or resume"),
    ("Esc", "back to the table, or clear the search"),
    ("q", "quit"),
];

const STATES: [(&str, &str); 8] = [
    ("slow", "it does not read as fast as others write to it"),
    (
        "floods",
        "it sends more than the flood_rate or the shaper of its listener",
    ),
    ("down", "the component, server or node is not connected"),
    ("unfit", "its connector would be unable to take over"),
    (
        "awaited",
        "it has lost its node, and keeps its role for now",
    ),
    ("held", "blocked by backpressure from a slow receiver"),
    ("errors", "stanzas from it or for it are not delivered"),
    ("quiet", "not connected; stanzas for it were bounced lately"),
];

/// The first line: the `verdict`, the leader and the queried node.
fn headline(snapshot: &ClusterSnapshot, verdict: &Finding, width: usize) -> Line<'static> {
    let status = &snapshot.status;
    let badge = Span::styled(format!(" {} ", verdict.text), style(verdict.level)).reversed();
    let badge = if verdict.level == Level::Ok {
        badge.green()
    } else {
        badge
    };
    let leader = match status.leader.as_str() {
        "" => "NO LEADER".to_owned(),
        leader => format!("leader {leader}"),
    };
    let rest = format!(
        " {leader}, asking {}, cluster {}",
        status.answered_by, status.cluster
    );
    let rest = cut(&rest, width.saturating_sub(badge.width()));
    Line::from(vec![badge, rest.bold()])
}

/// Problems and warnings, in at most `height` lines. If they do not fit, the longest are cut first,
/// and the most severe one keeps more room.
fn findings(snapshot: &ClusterSnapshot, width: usize, height: usize) -> Lines {
    let wrapped = |Finding { level, text }| {
        let label = if level == Level::Problem {
            "PROBLEM "
        } else {
            "warning "
        };
        wrap(
            Span::styled(label, style(level)),
            &text,
            width.saturating_sub(1).min(MAX_ROW_WIDTH),
        )
    };
    let mut all: Vec<Lines> = snapshot.findings().into_iter().map(wrapped).collect();
    let lines = |all: &[Lines]| all.iter().map(Vec::len).sum::<usize>();
    if lines(&all) <= height {
        return all.concat();
    }
    let more = format!("        press n for all {} in full", all.len());
    let whole: Vec<_> = all.iter().map(Vec::len).collect();
    while lines(&all) >= height.max(1) {
        let longest = all.iter_mut().enumerate().max_by_key(|(at, it)| match at {
            0 => it.len().div_ceil(2),
            _ => it.len(),
        });
        longest.and_then(|(_, it)| it.pop());
    }
    for (lines, whole) in all.iter_mut().zip(whole) {
        if lines.len() < whole
            && let Some(last) = lines.last_mut()
        {
            last.push_span("…");
        }
    }
    all.push(vec![more.dim().into()]);
    all.concat()
}

/// The domain table in at most `height` lines, with the reasons for each state under its row.
fn domains(snapshot: &ClusterSnapshot, width: usize, height: usize) -> Lines {
    let rows = snapshot.domains.iter().take(height);
    let rows: Vec<_> = rows.map(DomainSummary::new).collect();
    if rows.is_empty() {
        return Lines::new();
    }
    let cells: Vec<_> = rows.iter().map(|it| (it.level, &it.cells[..])).collect();
    let mut table = plain_table(&DomainSummary::HEADINGS, &cells, width).into_iter();
    let mut lines = Lines::from_iter(table.next());
    for (line, row) in table.zip(&rows) {
        lines.push(line);
        lines.extend(wrap("  ".into(), &row.why, width.min(MAX_ROW_WIDTH)));
    }
    if lines.len() > height {
        lines.truncate(height - 1);
        let more = format!("press n for all {} in full", snapshot.domains.len());
        lines.push(more.dim().into());
    }
    lines
}

/// The node table, with at most `max_rows` lines under its headings.
fn nodes(snapshot: &ClusterSnapshot, width: usize, max_rows: usize) -> Lines {
    let rows = snapshot.nodes();
    let cells: Vec<_> = rows.iter().map(|it| (it.level, &it.cells[..])).collect();
    let mut lines = plain_table(&NodeSummary::HEADINGS, &cells, width);
    if rows.len() > max_rows {
        lines.truncate(max_rows.max(1));
        lines.push(format!("press n for all {} nodes", rows.len()).dim().into());
    }
    lines
}

/// `headings` and `rows`, without the columns on the right that do not fit.
fn plain_table(headings: &[(&str, bool)], rows: &[(Level, &[String])], width: usize) -> Lines {
    let mut left = width.saturating_add(2);
    let columns = headings
        .iter()
        .enumerate()
        .map_while(|(index, &(heading, is_numeric))| {
            let widths = rows.iter().map(|(_, cells)| width_of(&cells[index]));
            let cells = widths.fold(heading.len(), usize::max).min(width / 3).max(5);
            left = left.checked_sub(cells + 2)?;
            Some((cells, is_numeric))
        });
    let columns: Vec<_> = columns.collect();
    let line = |cells: &[String]| -> Line<'static> {
        let cells = cells.iter().zip(&columns);
        cells
            .map(|(text, &(width, is_numeric))| {
                pad(&cut_middle(text, width), width, is_numeric) + "  "
            })
            .collect()
    };
    let headings: Vec<_> = headings.iter().map(|it| it.0.to_owned()).collect();
    let mut lines = vec![line(&headings).bold().underlined()];
    lines.extend(
        rows.iter()
            .map(|(level, cells)| line(cells).style(style(*level))),
    );
    lines
}

/// All details of `connection`.
fn details(connection: &Connection, width: usize) -> Lines {
    let details = overview::details(connection);
    details
        .iter()
        .flat_map(|(label, text)| labelled(label, text, width))
        .collect()
}

/// What the keys do, and what the states and columns mean.
fn help(width: usize) -> Lines {
    let mut lines = Vec::new();
    for (heading, entries) in [("Keys", &KEYS[..]), ("States", &STATES)] {
        lines.push(heading.bold().into());
        lines.extend(
            entries
                .iter()
                .flat_map(|(label, text)| labelled(label, text, width)),
        );
        lines.push(Line::default());
    }
    lines.push("Columns".bold().into());
    lines.extend(
        Column::all()
            .iter()
            .flat_map(|it| labelled(&it.heading(), &it.description(), width)),
    );
    lines
}

/// `text` beside its `label`.
fn labelled(label: &str, text: &str, width: usize) -> Lines {
    wrap(pad(label, 11, false).cyan(), text, width)
}
