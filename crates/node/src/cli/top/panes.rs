//! The parts of the screen around the table of connections.

use ratatui::style::Stylize;
use ratatui::text::{Line, Span};

use super::text::{Lines, cut, cut_middle, pad, style, width_of, wrap};
use crate::admin::overview::{self, Column, Finding, Level, NodeRow, Snapshot};
use crate::admin::traffic::proto::Connection;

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
    ("n", "all nodes, problems and warnings"),
    ("Space", "pause or resume"),
    ("Esc", "back to the table, or clear the search"),
    ("q", "quit"),
];

const STATES: [(&str, &str); 7] = [
    ("slow", "it does not read as fast as others write to it"),
    (
        "floods",
        "it sends more than the flood_rate or the shaper of its listener",
    ),
    ("down", "the server or node is unreachable"),
    (
        "absent",
        "stanzas wait for a component that is not connected",
    ),
    ("held", "blocked by backpressure from a slow receiver"),
    ("errors", "stanzas from it or for it are not delivered"),
    ("quiet", "not connected; stanzas for it were bounced lately"),
];

/// The first line: the `verdict`, the leader, and who says so.
pub(super) fn headline(snapshot: &Snapshot, verdict: &Finding, width: usize) -> Line<'static> {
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

/// Problems and warnings in `height` lines at most. Where they do not fit, the longest are cut, and the gravest last.
pub(super) fn findings(snapshot: &Snapshot, width: usize, height: usize) -> Lines {
    let wrapped = |Finding { level, text }| {
        let label = if level == Level::Problem {
            "PROBLEM "
        } else {
            "warning "
        };
        wrap(
            Span::styled(label, style(level)),
            &text,
            width.saturating_sub(1),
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

/// The table of nodes, with `most` lines under its headings.
pub(super) fn nodes(snapshot: &Snapshot, width: usize, most: usize) -> Lines {
    let rows = snapshot.nodes();
    let mut left = width.saturating_add(2);
    let columns =
        NodeRow::HEADINGS
            .iter()
            .enumerate()
            .map_while(|(index, &(heading, is_figure))| {
                let widest = rows
                    .iter()
                    .map(|row| width_of(&row.cells[index]))
                    .fold(heading.len(), usize::max);
                let cells = widest.min(width / 3).max(5);
                left = left.checked_sub(cells + 2)?;
                Some((cells, is_figure))
            });
    let columns: Vec<_> = columns.collect();
    let line = |cells: &[String]| -> Line<'static> {
        let cells = cells.iter().zip(&columns);
        cells
            .map(|(text, &(width, is_figure))| {
                pad(&cut_middle(text, width), width, is_figure) + "  "
            })
            .collect()
    };
    let headings = NodeRow::HEADINGS.map(|(heading, _)| heading.to_owned());
    let mut lines = vec![line(&headings).bold().underlined()];
    let shown = if rows.len() > most {
        most.saturating_sub(1)
    } else {
        most
    };
    lines.extend(
        rows.iter()
            .take(shown)
            .map(|row| line(&row.cells).style(style(row.level))),
    );
    if rows.len() > most {
        lines.push(format!("press n for all {} nodes", rows.len()).dim().into());
    }
    lines
}

/// All that is known of `connection`.
pub(super) fn details(connection: &Connection, width: usize) -> Lines {
    let details = overview::details(connection);
    details
        .iter()
        .flat_map(|(label, text)| labelled(label, text, width))
        .collect()
}

/// What the keys do, and what the states and columns mean.
pub(super) fn help(width: usize) -> Lines {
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
            .flat_map(|it| labelled(&it.heading(), &it.meaning(), width)),
    );
    lines
}

/// `text` beside its `label`.
pub(super) fn labelled(label: &str, text: &str, width: usize) -> Lines {
    wrap(pad(label, 11, false).cyan(), text, width)
}
