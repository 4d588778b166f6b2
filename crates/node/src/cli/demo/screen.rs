//! The demo's terminal output.

use std::fmt::Write as _;
use std::io::IsTerminal;

use rustix::termios::tcgetwinsize;

use super::nodes::{NodePlan, NodePorts, PASSWORD};
use crate::cli::api_client::ComponentListing;
use crate::cli::output::{TextTable, print};

/// Prints the demo's progress: as a frame that is redrawn on a terminal, otherwise line by line.
#[derive(Debug)]
pub(crate) struct Screen {
    is_terminal: bool,
    /// The height of the frame that is currently on the terminal.
    drawn_lines: usize,
}

/// The data for one frame.
#[derive(Debug)]
pub(crate) struct DemoStatus {
    /// The component table.
    pub(crate) listing: ComponentListing,
    /// The total number of messages received.
    pub(crate) received: u64,
    /// Messages received in the last second.
    pub(crate) rate: u64,
    /// Seconds since the start.
    pub(crate) seconds: u64,
}

/// A table of the components and their nodes.
fn describe_listing(listing: &ComponentListing) -> String {
    let mut table = TextTable::new(["DOMAIN", "NODE"]);
    for component in &listing.components {
        table.push([component.domain.clone(), component.node.clone()]);
    }
    table.to_string()
}

impl Screen {
    pub(crate) fn new() -> Self {
        Self {
            is_terminal: std::io::stdout().is_terminal(),
            drawn_lines: 0,
        }
    }

    /// Prints the introduction, which lists the nodes and explains how to connect to them.
    pub(crate) fn print_intro(
        &self,
        plan: &[NodePlan],
        listing: &ComponentListing,
    ) -> anyhow::Result<()> {
        let mut text = introduction(plan);
        if !self.is_terminal {
            text += &describe_listing(listing);
        }
        print(&text)
    }

    /// Redraws the frame, or prints one line if the output is not a terminal.
    pub(crate) fn show(&mut self, status: &DemoStatus) -> anyhow::Result<()> {
        let line = status.line();
        if !self.is_terminal {
            return print(&line);
        }
        let frame = format!("{}{line}", describe_listing(&status.listing));
        let frame = fit(&frame, size());
        self.replace_frame(&frame)?;
        self.drawn_lines = frame.lines().count();
        Ok(())
    }

    /// Prints a line that stays on the screen.
    pub(crate) fn note(&mut self, line: &str) -> anyhow::Result<()> {
        self.replace_frame(&format!("{line}\n"))
    }

    fn replace_frame(&mut self, text: &str) -> anyhow::Result<()> {
        match std::mem::take(&mut self.drawn_lines) {
            0 => print(text),
            lines => print(&format!("\x1b[{lines}A\x1b[J{text}")),
        }
    }
}

impl DemoStatus {
    fn line(&self) -> String {
        format!(
            "{:>4} s  {} messages, {} in the last second\n",
            self.seconds, self.received, self.rate
        )
    }
}

/// Columns and rows of the terminal.
fn size() -> (usize, usize) {
    match tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
        _ => (80, 24),
    }
}

/// Crops `frame` to the terminal. A line that wraps or scrolls away could not be redrawn.
fn fit(frame: &str, (columns, rows): (usize, usize)) -> String {
    let lines: Vec<&str> = frame.lines().collect();
    let last = &lines[lines.len().saturating_sub(rows - 1)..];
    let cut = |line: &&str| line.chars().take(columns).chain(['\n']).collect::<String>();
    last.iter().map(cut).collect()
}

fn introduction(plan: &[NodePlan]) -> String {
    let mut nodes = TextTable::new(["NODE", "COMPONENTS", "API", "HTTP"]);
    for NodePlan { name, ports } in plan {
        let NodePorts {
            components,
            api,
            http,
            ..
        } = ports;
        let addresses = [components, api, http].map(ToString::to_string);
        let [components, api, http] = addresses;
        nodes.push([name.clone(), components, api, http]);
    }
    let mut text = format!("Three nodes form a cluster on this machine:\n\n{nodes}\n");
    let program = std::env::args().next();
    let program = program.as_deref().unwrap_or("switchyard");
    if let Some(node) = plan.last() {
        let NodePorts {
            components,
            api,
            http,
            ..
        } = node.ports;
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "Join with a component of your own (XEP-0114) on any of them, by any name, with\n\
             the password \"{PASSWORD}\"; with slixmpp for example:\n\n    \
             ComponentXMPP(\"me.example\", \"{PASSWORD}\", \"{}\", {})\n\n\
             Watch them in a browser at http://{http}/ or ask any of them:\n\n    \
             {program} top --api {api}\n    \
             {program} components --api {api}\n    \
             {program} cluster status --api {api}\n    \
             curl http://{http}/metrics\n\n\
             Two components exchange messages, each behind a connector. The demo kills the\n\
             first node once, and restarts it. Ctrl-C ends the demo.\n\n",
            components.ip(),
            components.port(),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::fit;

    #[test]
    fn a_frame_is_cropped_to_the_terminal() {
        let frame = "heading\nbücher.example\nlast\n";
        assert_eq!(fit(frame, (80, 24)), frame);
        assert_eq!(fit(frame, (6, 3)), "bücher\nlast\n");
    }
}
