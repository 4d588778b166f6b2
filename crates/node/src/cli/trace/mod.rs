//! `switchyard trace`: where stanzas go (contract A5). Steps go to standard output, and words about the trace itself to
//! standard error.

mod journeys;

use std::error::Error;
use std::io::{ErrorKind, Write};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, timeout};

use self::journeys::Journeys;
use super::api_client::{ApiClient, ApiTarget};
use super::api_target;
use super::args::TraceArgs;
use super::exit::Failure;
use super::runtime::block_on;
use crate::admin::traffic::proto::{TraceRequest, TraceResponse};

/// A node that traces says something in each second.
const SILENCE: Duration = Duration::from_secs(5);

/// A trace as the operator sees it, over whichever nodes it is asked of.
struct Viewer<'a> {
    args: &'a TraceArgs,
    journeys: Journeys,
    /// The nodes that look and those that do not, as it was said last.
    nodes: Option<(Vec<String>, Vec<String>)>,
    steps: usize,
    omitted: u64,
}

/// Shows steps until the time is up.
pub(crate) fn run(args: &TraceArgs) -> Result<(), Failure> {
    let target = api_target::resolve(&args.api)?;
    let mut viewer = Viewer {
        args,
        journeys: Journeys::default(),
        nodes: None,
        steps: 0,
        omitted: 0,
    };
    block_on(async {
        let (began, mut seconds) = (Instant::now(), args.seconds);
        while seconds > 0 && !viewer.follow(target.clone(), seconds).await? {
            eprintln!("lost the connection to the node, so steps may be missing: reconnecting");
            seconds = args
                .seconds
                .saturating_sub(began.elapsed().as_secs() as u32)
                .min(seconds - 1);
        }
        Ok(())
    })?;
    match (viewer.steps, viewer.omitted) {
        (0, 0) => eprintln!("no matching stanza in {} s", args.seconds),
        (steps, 0) => eprintln!("{steps} steps"),
        (steps, omitted) => eprintln!("{steps} steps, and up to {omitted} left out"),
    }
    Ok(())
}

impl Viewer<'_> {
    /// False: the node has gone before the end.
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
        let mut messages = ApiClient::connect(target)
            .await?
            .trace(request, self.args.payload)
            .await?;
        loop {
            let message = match timeout(SILENCE, messages.message()).await {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) => return Ok(true),
                // What has a cause comes from the connection, not from the node.
                Ok(Err(status)) if status.source().is_none() => bail!("{}", status.message()),
                Ok(Err(_)) | Err(_) => return Ok(false),
            };
            match std::io::stdout().write_all(self.show(message)?.as_bytes()) {
                // `head` has seen enough.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(true),
                written => written.context("cannot write to standard output")?,
            }
        }
    }

    /// Says what has changed about the trace, and gives the lines of its steps.
    fn show(&mut self, message: TraceResponse) -> serde_json::Result<String> {
        let nodes = (message.nodes, message.silent);
        if self.nodes.as_ref() != Some(&nodes) {
            eprintln!("tracing on {}; times are UTC", nodes.0.join(", "));
            if !nodes.1.is_empty() {
                eprintln!(
                    "no answer from {}: steps there are missing",
                    nodes.1.join(", ")
                );
            }
            self.nodes = Some(nodes);
        }
        if self.omitted == 0 && message.omitted > 0 {
            eprintln!(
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
                .map(|step| Ok(in_ascii(&serde_json::to_string(step)?) + "\n"))
                .collect(),
            false => Ok(self.journeys.tell(&message.steps)),
        }
    }
}

/// JSON lets characters pass that command a terminal.
fn in_ascii(json: &str) -> String {
    let mut ascii = String::new();
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => ascii.push(byte.into()),
            _ => ascii += &format!("\\u{unit:04x}"),
        }
    }
    ascii
}
