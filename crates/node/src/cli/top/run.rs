use std::io::{self, IsTerminal};
use std::pin::pin;
use std::time::Duration;
use std::{env, thread};

use anyhow::Context;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use ratatui::crossterm::terminal;
use ratatui::style::{Color, Style};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::feed::Feed;
use super::screen;
use super::view::View;
use crate::admin::overview::{Selection, Snapshot};
use crate::cli::api_target;
use crate::cli::args::TopArgs;
use crate::cli::exit::Failure;
use crate::cli::output::{print, print_json};
use crate::cli::runtime::block_on;
use crate::serve::Signals;

/// The screen is drawn so often at least, since it tells the age of stale figures.
const TICK: Duration = Duration::from_secs(1);

/// Shows the cluster until the operator has seen enough; or prints it once.
pub(crate) fn run(args: &TopArgs) -> Result<(), Failure> {
    let mut feed = Feed::new(api_target::resolve(&args.api)?);
    let selection = Selection {
        search: args.search.clone().unwrap_or_default(),
        sort: args.sort,
        reverse: args.reverse,
    };
    Ok(block_on(async {
        // A wrong address or token is reported as by every other command.
        let snapshot = feed.next().await?;
        if args.api.json {
            return print_json(&selected(snapshot, &selection));
        }
        if args.once || !has_screen() {
            return print(&screen::once(&snapshot, &selection, width()));
        }
        let signals = Signals::install()?;
        // This sees to it that a panic restores the terminal, too.
        let outcome = match ratatui::try_init() {
            Ok(terminal) => watch(terminal, View::new(snapshot, selection), feed, signals).await,
            Err(error) => Err(error),
        };
        let restored = ratatui::try_restore();
        outcome
            .and(restored)
            .context("cannot use the terminal (--once needs none)")
    })?)
}

fn selected(mut snapshot: Snapshot, selection: &Selection) -> Snapshot {
    let rows = selection.of(&snapshot.traffic.connections);
    snapshot.traffic.connections = rows.into_iter().cloned().collect();
    snapshot
}

fn has_screen() -> bool {
    io::stdout().is_terminal() && env::var_os("TERM").is_none_or(|it| it != "dumb")
}

/// The width of the terminal, or `COLUMNS`. A file or a pipe has room for everything.
fn width() -> usize {
    let size = io::stdout()
        .is_terminal()
        .then(terminal::size)
        .and_then(Result::ok);
    let width = size.map(|(columns, _)| usize::from(columns));
    let width = width.or_else(|| env::var("COLUMNS").ok()?.parse().ok());
    width.filter(|width| *width > 0).unwrap_or(usize::MAX)
}

async fn watch(
    mut terminal: DefaultTerminal,
    mut view: View,
    feed: Feed,
    mut signals: Signals,
) -> io::Result<()> {
    let has_colour = env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    let mut events = events()?;
    let (sender, mut news) = mpsc::channel(1);
    let mut feeding = pin!(feed.run(sender));
    loop {
        // Keys that come faster than the screen is drawn do not pile up.
        if events.is_empty() {
            terminal.draw(|frame| {
                let buffer = frame.buffer_mut();
                screen::draw(&mut view, buffer);
                if !has_colour {
                    buffer.set_style(buffer.area, Style::new().fg(Color::Reset));
                }
            })?;
        }
        tokio::select! {
            never = &mut feeding => match never {},
            Some(next) = news.recv() => view.update(next),
            Some(event) = events.recv() => {
                if let Event::Key(key) = event? && view.press(key).is_break() {
                    return Ok(());
                }
            }
            () = signals.received() => return Ok(()),
            () = sleep(TICK) => {}
        }
    }
}

/// Keys and changes of size. Reading them blocks, so a thread does it, which ends with the process.
fn events() -> io::Result<mpsc::Receiver<io::Result<Event>>> {
    let (sender, events) = mpsc::channel(64);
    thread::Builder::new().spawn(move || while sender.blocking_send(event::read()).is_ok() {})?;
    Ok(events)
}
