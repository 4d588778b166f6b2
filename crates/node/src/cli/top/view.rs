//! The interactive state of `top`, and its key bindings.

use std::ops::ControlFlow;
use std::time::Duration;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use tokio::time::Instant;

use crate::admin::overview::{ClusterSnapshot, Column, Selection, identity};
use crate::admin::traffic::proto::Connection;

/// A snapshot is stale once the next one is overdue by this much.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// The latest snapshot, and what the operator has selected in it.
pub(super) struct TopView {
    pub(super) snapshot: ClusterSnapshot,
    /// When the snapshot arrived.
    pub(super) taken: Instant,
    /// The error of the last poll, if it failed.
    failure: Option<String>,
    pub(super) selection: Selection,
    pub(super) mode: Mode,
    pub(super) is_paused: bool,
    /// The identity of the connection that the cursor follows. `None`: the cursor stays on the
    /// first row.
    selected: Option<String>,
    /// The first visible row or line. Drawing clamps it.
    pub(super) scroll: usize,
    /// The number of rows or lines in the last drawn page.
    pub(super) page: usize,
}

/// Which pane fills the screen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Table,
    /// The table, while a search is typed.
    Search,
    Details,
    Nodes,
    Help,
}

impl TopView {
    pub(super) fn new(snapshot: ClusterSnapshot, selection: Selection) -> Self {
        Self {
            snapshot,
            taken: Instant::now(),
            failure: None,
            selection,
            mode: Mode::Table,
            is_paused: false,
            selected: None,
            scroll: 0,
            page: 1,
        }
    }

    /// Stores the next snapshot unless paused. After an error, keeps the old one and records the
    /// error.
    pub(super) fn update(&mut self, next: anyhow::Result<ClusterSnapshot>) {
        self.failure = next.as_ref().err().map(ToString::to_string);
        if let (Ok(snapshot), false) = (next, self.is_paused) {
            (self.snapshot, self.taken) = (snapshot, Instant::now());
        }
    }

    /// Why the snapshot is stale. `None` if it is current, or old only because the view is paused.
    pub(super) fn staleness(&self) -> Option<String> {
        let is_late =
            !self.is_paused && self.taken.elapsed() > self.snapshot.lifetime() + STALE_AFTER;
        let waiting = || format!("waiting for {} to answer", self.snapshot.status.answered_by);
        self.failure.clone().or_else(|| is_late.then(waiting))
    }

    /// The rows of the table.
    pub(super) fn rows(&self) -> Vec<&Connection> {
        self.selection.apply(&self.snapshot.traffic.connections)
    }

    /// The index of the selected connection in `rows`.
    pub(super) fn cursor(&self, rows: &[&Connection]) -> Option<usize> {
        let selected = self.selected.as_ref()?;
        rows.iter().position(|it| identity(it) == *selected)
    }

    /// Handles a key press. Returns `Break` to quit.
    pub(super) fn press(&mut self, key: KeyEvent) -> ControlFlow<()> {
        let page = self.page.cast_signed();
        match (key.code, key.modifiers.contains(KeyModifiers::CONTROL)) {
            (KeyCode::Char('c'), true) => return ControlFlow::Break(()),
            // Some terminals send these for Backspace and Enter.
            (KeyCode::Char('h'), true) => return self.press(KeyCode::Backspace.into()),
            (KeyCode::Char('j'), true) => return self.press(KeyCode::Enter.into()),
            (_, true) => {}
            (KeyCode::Up, _) => self.move_by(-1),
            (KeyCode::Down, _) => self.move_by(1),
            (KeyCode::PageUp, _) => self.move_by(-page),
            (KeyCode::PageDown, _) => self.move_by(page),
            (code, _) if self.mode == Mode::Search => self.type_in(code),
            (KeyCode::Char('q' | 'Q'), _) => return ControlFlow::Break(()),
            (code, _) => self.command(code),
        }
        ControlFlow::Continue(())
    }

    fn command(&mut self, code: KeyCode) {
        match code {
            KeyCode::Char('k') => self.move_by(-1),
            KeyCode::Char('j') => self.move_by(1),
            KeyCode::Home | KeyCode::Char('g') => self.move_by(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.move_by(isize::MAX),
            KeyCode::Left | KeyCode::Char('<') => self.cycle_sort(Column::all().len() - 1),
            KeyCode::Right | KeyCode::Char('>' | 's') => self.cycle_sort(1),
            KeyCode::Char('r') => self.sort(self.selection.sort, !self.selection.reverse),
            KeyCode::Char('t') => self.sort(Column::State, false),
            KeyCode::Char('i') => self.sort(Column::In, false),
            KeyCode::Char('o') => self.sort(Column::Out, false),
            KeyCode::Char('w') => self.sort(Column::Waiting, false),
            KeyCode::Char('e') => self.sort(Column::Errors, false),
            KeyCode::Char(' ' | 'p') => self.is_paused = !self.is_paused,
            KeyCode::Char('/') => self.toggle(Mode::Search),
            KeyCode::Char('n') | KeyCode::Tab => self.toggle(Mode::Nodes),
            KeyCode::Char('?' | 'h') | KeyCode::F(1) => self.toggle(Mode::Help),
            KeyCode::Enter | KeyCode::Esc if self.mode != Mode::Table => self.toggle(self.mode),
            KeyCode::Enter if !self.rows().is_empty() => {
                self.move_by(0);
                self.toggle(Mode::Details);
            }
            KeyCode::Esc => self.type_in(code),
            _ => {}
        }
    }

    fn type_in(&mut self, code: KeyCode) {
        match code {
            KeyCode::Char(character) => self.selection.search.push(character),
            KeyCode::Backspace => _ = self.selection.search.pop(),
            KeyCode::Enter => self.mode = Mode::Table,
            KeyCode::Esc => {
                self.selection.search.clear();
                (self.mode, self.selected) = (Mode::Table, None);
            }
            _ => {}
        }
    }

    fn toggle(&mut self, mode: Mode) {
        self.mode = if self.mode == mode { Mode::Table } else { mode };
        self.scroll = 0;
    }

    /// Moves the table's cursor, or scrolls the current pane.
    fn move_by(&mut self, by: isize) {
        if let Mode::Table | Mode::Search = self.mode {
            let rows = self.rows();
            let to = self.cursor(&rows).unwrap_or(0).saturating_add_signed(by);
            self.selected = rows.get(to).or_else(|| rows.last()).map(|it| identity(it));
        } else {
            self.scroll = self.scroll.saturating_add_signed(by);
        }
    }

    fn cycle_sort(&mut self, columns: usize) {
        let all = Column::all();
        self.sort(
            all[(self.selection.sort as usize + columns) % all.len()],
            false,
        );
    }

    fn sort(&mut self, column: Column, reverse: bool) {
        (self.selection.sort, self.selection.reverse) = (column, reverse);
        (self.mode, self.selected) = (Mode::Table, None);
    }
}
