//! `switchyard s2s status` and `switchyard s2s test`.

use anyhow::anyhow;
use serde::Serialize;
use switchyard_listener::Domain;

use super::api_target::with_client;
use super::args::{S2sCommand, S2sStatusArgs, S2sTestArgs};
use super::exit::CommandError;
use super::output::{TextTable, print, print_json, print_json_line};
use crate::admin::traffic::Direction;
use crate::admin::traffic::proto::{
    Remote, RemotesRequest, RemotesResponse, TestRequest, TestStep,
};
use crate::telemetry::meters::StreamPhase;

/// Runs a subcommand of `s2s`.
pub(crate) fn run(command: &S2sCommand) -> Result<(), CommandError> {
    match command {
        S2sCommand::Status(args) => status(args),
        S2sCommand::Test(args) => test(args),
    }
}

fn status(args: &S2sStatusArgs) -> Result<(), CommandError> {
    let remotes = with_client(&args.api, async |client| {
        let request = RemotesRequest {
            domain: args.domain.as_ref().map(Domain::to_string),
            at: args.node.clone(),
            ..RemotesRequest::default()
        };
        client.call(client.traffic().remotes(request)).await
    })?;
    let printed = match args.api.json {
        true => print_json(&StatusJson::new(&remotes)),
        false => print(&describe(&remotes)),
    };
    Ok(printed?)
}

/// What `--json` prints. Fields may be added, never renamed.
#[derive(Debug, Serialize)]
struct StatusJson<'a> {
    streams: &'a [Remote],
    /// Nodes that did not report their streams.
    silent: &'a [String],
    /// The number of streams omitted from `streams`.
    omitted: u64,
}

impl<'a> StatusJson<'a> {
    fn new(remotes: &'a RemotesResponse) -> Self {
        Self {
            streams: &remotes.streams,
            silent: &remotes.silent,
            omitted: remotes.omitted,
        }
    }
}

/// The text output: one row per stream, followed by the reasons for failures.
fn describe(remotes: &RemotesResponse) -> String {
    let mut shown = match remotes.streams.is_empty() {
        true => "no streams to or from other servers: the first stanza opens one\n".to_owned(),
        false => table(&remotes.streams).to_string(),
    };
    for stream in remotes
        .streams
        .iter()
        .filter(|stream| !stream.failure.is_empty())
    {
        let seconds = stream.retry_ms.div_ceil(1000);
        let retry = match (stream.phase(), stream.direction()) {
            (StreamPhase::Failed, Direction::Uplink) => {
                format!(" (the node tries again in {seconds} s)")
            }
            (_, Direction::Uplink) if stream.open_fault().is_some() => String::new(),
            (_, Direction::Uplink) => " (previous connection)".to_owned(),
            (StreamPhase::Failed, _) if seconds > 0 => {
                format!(" (the next stanza after {seconds} s tries again)")
            }
            (StreamPhase::Failed, _) => " (the next stanza tries again)".to_owned(),
            _ => " (previous attempt)".to_owned(),
        };
        let Remote {
            own,
            domain,
            node,
            failure,
            ..
        } = stream;
        shown += &format!("{own} to {domain} at {node}: {failure}{retry}\n");
    }
    if remotes.omitted > 0 {
        shown += &format!("and {} more: see --domain and --node\n", remotes.omitted);
    }
    if !remotes.silent.is_empty() {
        shown += &format!(
            "{}: did not report its streams\n",
            remotes.silent.join(", ")
        );
    }
    shown
}

fn table(streams: &[Remote]) -> TextTable<8> {
    let mut table = TextTable::new([
        "REMOTE", "STREAM", "NODE", "STATE", "SECONDS", "PROOF", "STANZAS", "WAITING",
    ]);
    for stream in streams {
        let is_ours = stream.direction() != Direction::From;
        let or_dash = |text: String| if is_ours { text } else { "-".to_owned() };
        table.push([
            stream.domain.clone(),
            match stream.direction() {
                Direction::To => format!("from {}", stream.own),
                Direction::Uplink => format!("uplink of {}", stream.own),
                _ => format!("inbound, {}", stream.address),
            },
            stream.node.clone(),
            stream.state.clone(),
            (stream.state_ms / 1000).to_string(),
            match stream.proof.as_str() {
                "" => "-".to_owned(),
                proof => proof.to_owned(),
            },
            or_dash(stream.stanzas.to_string()),
            or_dash(format!("{} B", stream.waiting_bytes)),
        ]);
    }
    table
}

fn test(args: &S2sTestArgs) -> Result<(), CommandError> {
    let request = TestRequest {
        domain: args.domain.to_string(),
        from: args.from.as_ref().map(Domain::to_string),
    };
    let is_reached = with_client(&args.api, async |client| {
        let mut steps = client.call(client.traffic().test(request)).await?;
        let (mut is_reached, failed) = (false, |status| client.status_error(&status));
        while let Some(step) = steps.message().await.map_err(failed)? {
            match args.api.json {
                true => print_json_line(&step)?,
                false => print(&describe_step(&step))?,
            }
            is_reached = !step.failed;
        }
        Ok(is_reached)
    })?;
    match is_reached {
        true => Ok(()),
        false => Err(anyhow!("the federation test with {} failed", args.domain).into()),
    }
}

fn describe_step(step: &TestStep) -> String {
    let TestStep {
        step: name,
        text,
        remedy,
        failed,
    } = step;
    let outcome = if *failed { "FAILED" } else { "ok" };
    let mut shown = format!("{name:<15} {outcome:<7} {text}\n");
    if !remedy.is_empty() {
        shown += &format!("{:<15} {:<7} {remedy}\n", "", "");
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remotes() -> RemotesResponse {
        let to = Remote {
            domain: "far.example".to_owned(),
            direction: "to".to_owned(),
            own: "bot.example".to_owned(),
            node: "node1".to_owned(),
            state: "failed".to_owned(),
            state_ms: 1500,
            stanzas: 0,
            waiting_bytes: 0,
            failure: "DNS says nothing".to_owned(),
            retry_ms: 2100,
            ..Remote::default()
        };
        let from = Remote {
            direction: "from".to_owned(),
            own: String::new(),
            state: "open".to_owned(),
            proof: "dialback".to_owned(),
            address: "192.0.2.7:40000".to_owned(),
            failure: String::new(),
            ..to.clone()
        };
        RemotesResponse {
            streams: vec![to, from],
            silent: vec!["node2".to_owned()],
            omitted: 0,
        }
    }

    #[test]
    fn text_output_lists_streams_and_failures() {
        let expected = "\
REMOTE       STREAM                    NODE   STATE   SECONDS  PROOF     STANZAS  WAITING
far.example  from bot.example          node1  failed  1        -         0        0 B
far.example  inbound, 192.0.2.7:40000  node1  open    1        dialback  -        -
bot.example to far.example at node1: DNS says nothing (the next stanza after 3 s tries again)
node2: did not report its streams
";
        assert_eq!(describe(&remotes()), expected);
        let none = describe(&RemotesResponse::default());
        assert!(none.starts_with("no streams"), "{none}");
    }

    #[test]
    fn json_has_the_promised_fields() {
        let mut remotes = remotes();
        remotes.streams.truncate(1);
        let json = serde_json::to_string(&StatusJson::new(&remotes)).unwrap();
        let expected = "{\"streams\":[{\"domain\":\"far.example\",\"direction\":\"to\",\
                        \"own\":\"bot.example\",\"node\":\"node1\",\"state\":\"failed\",\
                        \"state_ms\":1500,\"proof\":\"\",\"address\":\"\",\"stanzas\":0,\
                        \"waiting_bytes\":0,\"failure\":\"DNS says nothing\",\"retry_ms\":2100}],\
                        \"silent\":[\"node2\"],\"omitted\":0}";
        assert_eq!(json, expected);
    }

    #[test]
    fn a_failed_step_shows_its_remedy() {
        let step = TestStep {
            step: "TLS".to_owned(),
            failed: true,
            text: "expired".to_owned(),
            remedy: "its operator has to renew it".to_owned(),
        };
        let expected = "TLS             FAILED  expired\n\
                        \x20                       its operator has to renew it\n";
        assert_eq!(describe_step(&step), expected);
    }
}
