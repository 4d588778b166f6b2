//! The connection table: chooses the columns that fit, and renders the rows.

use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Span};

use super::text::{cut, cut_middle, pad, style, width_of};
use crate::admin::overview::{Column, Level, Selection, title};
use crate::admin::traffic::RowKind;
use crate::admin::traffic::proto::Connection;

/// The columns by priority, after the name, the sort column and the state.
const IMPORTANCE: [Column; 20] = [
    Column::Node,
    Column::Waiting,
    Column::In,
    Column::Out,
    Column::Errors,
    Column::Role,
    Column::Resumed,
    Column::Oldest,
    Column::Instance,
    Column::Policy,
    Column::Why,
    Column::Address,
    Column::Age,
    Column::BytesIn,
    Column::BytesOut,
    Column::Refused,
    Column::Bounced,
    Column::HeldUp,
    Column::Tls,
    Column::Kind,
];
/// The backlog and the rates. If one of them does not fit, the policy and TLS do not take its
/// place.
const LOAD: [Column; 5] = [
    Column::Waiting,
    Column::In,
    Column::Out,
    Column::Errors,
    Column::Oldest,
];
/// The minimum width of the reason column. It also gets the space that the other columns leave.
const MIN_WHY_WIDTH: usize = 36;

/// The column layout of the connection table for one terminal width.
pub(super) struct ConnectionTable {
    /// From left to right, each with its width.
    columns: Vec<(Column, usize)>,
}

impl ConnectionTable {
    /// Chooses the columns for `rows`, sorted by `sort`, within `width` cells.
    pub(super) fn new(rows: &[&Connection], sort: Column, width: usize) -> Self {
        let (mut columns, mut left) = (Vec::new(), width.saturating_add(1));
        let useful = Column::for_instances(rows);
        let others = IMPORTANCE
            .into_iter()
            .filter(|it| useful.contains(it) || !Column::INSTANCE_COLUMNS.contains(it));
        let mut lacks_load = false;
        for column in [Column::Name, sort, Column::State]
            .into_iter()
            .chain(others)
        {
            let is_displaced = lacks_load && matches!(column, Column::Policy | Column::Tls);
            if is_displaced || columns.iter().any(|(it, _)| *it == column) {
                continue;
            }
            let min_width = match column {
                Column::Name | Column::Address => natural_width(column, rows).min(width / 3),
                Column::Node => natural_width(column, rows).min((width / 8).max(5)),
                Column::Why => (width / 4).clamp(MIN_WHY_WIDTH, 2 * MIN_WHY_WIDTH),
                _ => natural_width(column, rows),
            };
            if min_width < left {
                columns.push((column, min_width));
                left -= min_width + 1;
            } else {
                lacks_load |= LOAD.contains(&column);
            }
        }
        columns.sort_by_key(|(column, _)| *column as usize);
        for (column, width) in &mut columns {
            let more = natural_width(*column, rows)
                .saturating_sub(*width)
                .min(left);
            *width += more;
            left -= more;
        }
        Self { columns }
    }

    /// The headings, with an arrow on the sort column.
    pub(super) fn headings(&self, selection: &Selection) -> Line<'static> {
        let arrow = if selection.is_descending() {
            '▼'
        } else {
            '▲'
        };
        let line = self.line(|column, _| match column == selection.sort {
            true => format!("{}{arrow}", column.heading()).cyan(),
            false => column.heading().into(),
        });
        line.bold().underlined()
    }

    pub(super) fn row(&self, connection: &Connection) -> Line<'static> {
        let line = self.line(|column, width| match column {
            Column::Name => cut_middle(&title(connection), width).into(),
            Column::Node => cut_middle(&connection.node, width).into(),
            _ => cut(&column.text(connection), width).into(),
        });
        line.style(match Level::of(connection) {
            Level::Ok if connection.kind() == RowKind::Link => Style::new().dim(),
            level => style(level),
        })
    }

    fn line(&self, cell: impl Fn(Column, usize) -> Span<'static>) -> Line<'static> {
        let cells = self.columns.iter().map(|&(column, width)| {
            let Span { style, content } = cell(column, width);
            Span::styled(pad(&content, width, column.is_numeric()) + " ", style)
        });
        cells.collect()
    }
}

/// The width at which nothing is truncated. Numeric columns have a fixed width, so that the layout
/// does not shift.
fn natural_width(column: Column, rows: &[&Connection]) -> usize {
    let widest = |text: &dyn Fn(&Connection) -> String| {
        rows.iter().map(|it| width_of(&text(it))).max().unwrap_or(0)
    };
    let cells = match column {
        Column::Name => widest(&title).max(16),
        Column::State => widest(&|it| column.text(it)).max(12),
        Column::BytesIn | Column::BytesOut | Column::Waiting => 7,
        _ if column.is_numeric() => 6,
        _ => widest(&|it| column.text(it)),
    };
    cells.max(column.heading().len() + 1)
}
