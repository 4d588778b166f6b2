//! `switchyard top`: the connections of the whole cluster, live (contract A5).

#![allow(clippy::disallowed_methods, reason = "this command is not simulated")]

mod screen;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod view;

use std::convert::Infallible;
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, anyhow};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use ratatui::crossterm::terminal;
use ratatui::style::{Color, Style};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::api_client::{ApiClient, ApiTarget, block_on};
use super::api_target;
use super::args::TopArgs;
use super::exit::CommandError;
use super::output::{print, print_json};
use crate::admin::overview::{ClusterSnapshot, Selection};
use crate::admin::status::proto::DomainsRequest;
use crate::serve::Signals;
use view::TopView;

/// The maximum time between redraws, because the screen shows the age of stale statistics.
const TICK: Duration = Duration::from_secs(1);

/// Shows the cluster until the operator quits, or prints it once.
pub(crate) fn run(args: &TopArgs) -> Result<(), CommandError> {
    let mut poller = SnapshotPoller::new(api_target::resolve(&args.api)?);
    let selection = Selection {
        search: args.search.clone().unwrap_or_default(),
        sort: args.sort,
        reverse: args.reverse,
    };
    Ok(block_on(async {
        // The first poll comes before the screen, so that a wrong address or token is reported as
        // in other commands.
        let snapshot = poller.next().await?;
        if args.api.json {
            return print_json(&selected(snapshot, &selection));
        }
        if args.once || !has_screen() {
            return print(&screen::once(&snapshot, &selection, width()));
        }
        let signals = Signals::install()?;
        // This also installs a panic hook that restores the terminal.
        let outcome = match ratatui::try_init() {
            Ok(terminal) => {
                watch(terminal, TopView::new(snapshot, selection), poller, signals).await
            }
            Err(error) => Err(error),
        };
        let restored = ratatui::try_restore();
        outcome
            .and(restored)
            .context("cannot use the terminal (--once needs none)")
    })?)
}

fn selected(mut snapshot: ClusterSnapshot, selection: &Selection) -> ClusterSnapshot {
    let rows = selection.apply(&snapshot.traffic.connections);
    snapshot.traffic.connections = rows.into_iter().cloned().collect();
    snapshot
}

fn has_screen() -> bool {
    io::stdout().is_terminal() && env::var_os("TERM").is_none_or(|it| it != "dumb")
}

/// The width of the terminal, or else `COLUMNS`. Unlimited for a file or a pipe.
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
    mut view: TopView,
    poller: SnapshotPoller,
    mut signals: Signals,
) -> io::Result<()> {
    let has_colour = env::var_os("NO_COLOR").is_none_or(|it| it.is_empty());
    let mut events = events()?;
    let (sender, mut updates) = mpsc::channel(1);
    let mut polling = pin!(poller.run(sender));
    loop {
        // Skip drawing while events are queued, so that fast typing does not build a backlog.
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
            never = &mut polling => match never {},
            Some(next) = updates.recv() => view.update(next),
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

/// Returns key and resize events. Reading them blocks, so it runs on a thread that ends with the
/// process.
fn events() -> io::Result<mpsc::Receiver<io::Result<Event>>> {
    let (sender, events) = mpsc::channel(64);
    thread::Builder::new().spawn(move || while sender.blocking_send(event::read()).is_ok() {})?;
    Ok(events)
}

/// Longer than the time for which the queried node itself waits for hung peers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Polls a node for snapshots, and switches to another node on failure.
struct SnapshotPoller {
    target: ApiTarget,
    client: Option<ApiClient>,
    /// A background search for a better node, started while the current one knows no leader and may
    /// be partitioned.
    search: JoinSet<anyhow::Result<ApiClient>>,
}

impl SnapshotPoller {
    fn new(target: ApiTarget) -> Self {
        Self {
            target,
            client: None,
            search: JoinSet::new(),
        }
    }

    /// Fetches one snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond. The next call tries all addresses again.
    async fn next(&mut self) -> anyhow::Result<ClusterSnapshot> {
        let found = self
            .search
            .try_join_next()
            .and_then(|found| found.ok()?.ok());
        let known = self.client.take();
        let client = match found.or(known) {
            Some(client) => client,
            None => ApiClient::connect(self.target.clone()).await?,
        };
        let request = async {
            tokio::join!(
                client.status(),
                client.connections(ClusterSnapshot::request()),
                client.domains(DomainsRequest {
                    only_domains: true,
                    allow_unknown: true
                })
            )
        };
        let (address, seconds) = (client.address(), REQUEST_TIMEOUT.as_secs());
        let timed_out = |_| anyhow!("the node at {address} did not answer within {seconds} s");
        let (status, traffic, domains) =
            timeout(REQUEST_TIMEOUT, request).await.map_err(timed_out)?;
        let domains = domains.map(|it| it.domains);
        let snapshot = ClusterSnapshot::new(status?, traffic, domains);
        if snapshot.status.leader.is_empty()
            && self.target.nodes.len() > 1
            && self.search.is_empty()
        {
            self.search.spawn(ApiClient::connect(self.target.clone()));
        }
        self.client = Some(client);
        Ok(snapshot)
    }

    /// Polls forever, and sends each snapshot or error to `updates`.
    async fn run(mut self, updates: mpsc::Sender<anyhow::Result<ClusterSnapshot>>) -> Infallible {
        let mut pause = RETRY_DELAY;
        loop {
            sleep(pause).await;
            let next = self.next().await;
            pause = next.as_ref().map_or(RETRY_DELAY, ClusterSnapshot::lifetime);
            // The receiver lives as long as this is polled.
            let _ = updates.send(next).await;
        }
    }
}
