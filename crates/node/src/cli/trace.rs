//! `switchyard trace`: follows stanzas through the cluster (contract A5). Steps go to standard
//! output, and messages about the trace itself to standard error.

use std::error::Error;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, bail};
use switchyard_listener::system::HashMap;
use tokio::time::{Instant, timeout};

use super::api_client::{ApiClient, ApiTarget, block_on};
use super::api_target;
use super::args::TraceArgs;
use super::exit::CommandError;
use crate::admin::traffic::proto::{TraceRequest, TraceResponse, TraceStep};
use crate::process::{stderr_line, write_stdout};
use crate::units;

/// A tracing node sends a message every second, so this much silence means that it is gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one trace, which continues across reconnections to other nodes.
struct TraceViewer<'a> {
    args: &'a TraceArgs,
    formatter: StepFormatter,
    /// The tracing nodes and the silent nodes, as last printed.
    nodes: Option<(Vec<String>, Vec<String>)>,
    steps: usize,
    omitted: u64,
}

/// Shows steps until the time is up.
pub(crate) fn run(args: &TraceArgs) -> Result<(), CommandError> {
    let target = api_target::resolve(&args.api)?;
    let mut viewer = TraceViewer {
        args,
        formatter: StepFormatter::default(),
        nodes: None,
        steps: 0,
        omitted: 0,
    };
    block_on(async {
        let (began, mut seconds) = (Instant::now(), args.seconds);
        while seconds > 0 && !viewer.follow(target.clone(), seconds).await? {
            stderr_line!("lost the connection to the node, so steps may be missing: reconnecting");
            seconds = args
                .seconds
                .saturating_sub(began.elapsed().as_secs() as u32)
                .min(seconds - 1);
        }
        Ok(())
    })?;
    match (viewer.steps, viewer.omitted) {
        (0, 0) => stderr_line!("no matching stanza in {} s", args.seconds),
        (steps, 0) => stderr_line!("{steps} steps"),
        (steps, omitted) => stderr_line!("{steps} steps, and up to {omitted} left out"),
    }
    Ok(())
}

impl TraceViewer<'_> {
    /// Prints the steps from one node's stream. Returns false if the connection was lost before the
    /// end.
    async fn follow(&mut self, target: ApiTarget, seconds: u32) -> anyhow::Result<bool> {
        let TraceArgs {
            from, to, id, both, ..
        } = self.args;
        let request = TraceRequest {
            from: from.clone(),
            to: to.clone(),
            id: id.clone(),
            both: *both,
            seconds,
            ..TraceRequest::default()
        };
        let client = ApiClient::connect(target).await?;
        let mut traffic = client.traffic();
        let mut messages = match self.args.payload {
            true => client.call(traffic.trace_payloads(request)).await?,
            false => client.call(traffic.trace(request)).await?,
        };
        loop {
            let message = match timeout(IDLE_TIMEOUT, messages.message()).await {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) => return Ok(true),
                // A status with a source is a transport error. One without comes from the node.
                Ok(Err(status)) if status.source().is_none() => bail!("{}", status.message()),
                Ok(Err(_)) | Err(_) => return Ok(false),
            };
            match write_stdout(&self.show(message)?) {
                // The reader, such as `head`, has closed the pipe.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(true),
                written => written.context("cannot write to standard output")?,
            }
        }
    }

    /// Prints changes in the state of the trace, and returns the formatted steps.
    fn show(&mut self, message: TraceResponse) -> serde_json::Result<String> {
        let nodes = (message.nodes, message.silent);
        if self.nodes.as_ref() != Some(&nodes) {
            stderr_line!("tracing on {}; times are UTC", nodes.0.join(", "));
            if !nodes.1.is_empty() {
                stderr_line!(
                    "no answer from {}: steps there are missing",
                    nodes.1.join(", ")
                );
            }
            self.nodes = Some(nodes);
        }
        if self.omitted == 0 && message.omitted > 0 {
            stderr_line!(
                "steps may be left out: too many match (see --from, --to, --id), or a sender \
                 floods"
            );
        }
        self.omitted += message.omitted;
        self.steps += message.steps.len();
        match self.args.api.json {
            true => message
                .steps
                .iter()
                .map(|step| Ok(escape_non_ascii(&serde_json::to_string(step)?) + "\n"))
                .collect(),
            false => Ok(self.formatter.format(&message.steps)),
        }
    }
}

/// Escapes all non-ASCII characters and DEL. JSON leaves some of them unescaped that can control a
/// terminal.
fn escape_non_ascii(json: &str) -> String {
    let mut ascii = String::new();
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => ascii.push(byte.into()),
            _ => ascii += &format!("\\u{unit:04x}"),
        }
    }
    ascii
}

/// The maximum number of stanzas whose receive time is kept.
const MAX_TRACKED_STANZAS: usize = 100_000;

/// Formats steps under one heading per stanza, with the time since it was received.
#[derive(Debug, Default)]
struct StepFormatter {
    /// Receive times by heading, kept until the final step. `None`: several stanzas have this
    /// heading.
    received: HashMap<String, Option<u64>>,
    last_heading: String,
}

impl StepFormatter {
    /// Formats `steps`, which are in time order.
    fn format(&mut self, steps: &[TraceStep]) -> String {
        let mut steps: Vec<_> = steps.iter().map(|step| (heading(step), step)).collect();
        // Stanzas travel in batches, so their steps interleave. Group them by stanza.
        let firsts: HashMap<_, _> = steps
            .iter()
            .enumerate()
            .rev()
            .map(|(at, it)| (it.0.clone(), at))
            .collect();
        steps.sort_by_key(|(heading, _)| firsts[heading]);
        let mut lines = Vec::new();
        for (heading, step) in steps {
            if heading != self.last_heading {
                lines.push(format!("{heading} ({})", units::bytes(step.bytes)));
            }
            let TraceStep {
                node,
                detail,
                error,
                ..
            } = step;
            let after = self
                .since_received(&heading, step)
                .map(elapsed)
                .unwrap_or_default();
            let start = format!(
                "  {} {after:>8}  {node}  {:<9}",
                clock(step.time_us),
                step.step
            );
            match &*step.step {
                "bounced" | "dropped" if !error.is_empty() => {
                    lines.extend([format!("{start}  {error}"), format!("      {detail}")])
                }
                _ if !error.is_empty() => lines.push(format!("{start}  {detail} ({error})")),
                _ => lines.push(format!("{start}  {detail}")),
            }
            lines.extend(step.payload.lines().map(|line| format!("      | {line}")));
            self.last_heading = heading;
        }
        lines.iter().map(|line| sanitize(line) + "\n").collect()
    }

    /// The time since the stanza was received, in microseconds.
    fn since_received(&mut self, heading: &str, step: &TraceStep) -> Option<u64> {
        if step.step == "received" {
            if self.received.len() >= MAX_TRACKED_STANZAS {
                self.received.clear();
            }
            self.received
                .entry(heading.to_owned())
                .and_modify(|it| *it = None)
                .or_insert(Some(step.time_us));
            return None;
        }
        let received = (*self.received.get(heading)?)?;
        if matches!(&*step.step, "delivered" | "handled" | "bounced" | "dropped") {
            self.received.remove(heading);
        }
        step.time_us.checked_sub(received)
    }
}

fn heading(step: &TraceStep) -> String {
    let attributes = [
        ("from", &step.from),
        ("to", &step.to),
        ("id", &step.id),
        ("type", &step.r#type),
    ];
    let given = attributes
        .into_iter()
        .filter(|(_, value)| !value.is_empty());
    given.fold(step.stanza.clone(), |line, (name, value)| {
        match value.contains([' ', '"']) {
            true => format!("{line} {name}={value:?}"),
            false => format!("{line} {name}={value}"),
        }
    })
}

fn clock(micros: u64) -> String {
    let (s, ms) = (micros / 1_000_000, micros / 1000 % 1000);
    format!(
        "{:02}:{:02}:{:02}.{ms:03}",
        s / 3600 % 24,
        s / 60 % 60,
        s % 60
    )
}

fn elapsed(micros: u64) -> String {
    match micros {
        ..10_000 => format!("+{:.2}ms", micros as f64 / 1000.0),
        _ => format!("+{}", units::duration(Duration::from_micros(micros))),
    }
}

/// Escapes control characters, so that the sender of a stanza cannot control the operator's
/// terminal or forge a line.
fn sanitize(line: &str) -> String {
    let mut shown = String::new();
    for character in line.chars() {
        match character {
            '"' | '\'' | '\\' => shown.push(character),
            _ => shown.extend(character.escape_debug()),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_grouped_by_stanza_and_escaped() {
        let step = |id: &str, time_us, step: &str, error: &str| TraceStep {
            stanza: "iq".to_owned(),
            id: id.to_owned(),
            node: "n1".to_owned(),
            step: step.to_owned(),
            detail: "words".to_owned(),
            error: error.to_owned(),
            time_us,
            ..TraceStep::default()
        };
        let steps = [
            step("a", 0, "received", ""),
            step("b\n\u{9b}", 0, "received", ""),
            step("a", 250, "delivered", ""),
            step("b\n\u{9b}", 5_000_000, "bounced", "not-allowed"),
        ];
        let expected = r"iq id=a (0B)
  00:00:00.000           n1  received   words
  00:00:00.000  +0.25ms  n1  delivered  words
iq id=b\n\u{9b} (0B)
  00:00:00.000           n1  received   words
  00:00:05.000    +5.0s  n1  bounced    not-allowed
      words
";
        assert_eq!(StepFormatter::default().format(&steps), expected);
    }
}
