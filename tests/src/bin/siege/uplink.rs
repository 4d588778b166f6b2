//! The uplinks' server dies with unread stanzas. Each must bounce, or arrive after its restart (contract U7).

use std::collections::BTreeSet;
use std::iter;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use switchyard_tests::{Host, HostFailure, TIMEOUT, eventually};

use super::stage::Stage;

/// The component that writes to the server.
pub(crate) const UPLINKED: &str = "uplinked.example";
const USER: &str = "user@server.example";

pub(crate) fn kill_server(stage: &Stage, rng: &mut Rng) -> Result<String> {
    // A node that fails loses what it has written to the server.
    stage.service.wait_for_recovery();
    let server = stage.server.as_ref().context("no server")?;
    let node = &stage.cluster[rng.usize(..stage.cluster.len())];
    let mut sender = eventually("the sender to connect", TIMEOUT, || node.connect(UPLINKED))?;
    let first = format!("first{}", rng.u32(..));
    eventually("the uplink", 2 * TIMEOUT, || {
        sender.send_message(USER, &first)?;
        let next = || server.receive_within(Duration::from_secs(1));
        ensure!(
            iter::from_fn(next).any(|it| it.body() == first),
            "nothing arrives"
        );
        Ok(())
    })?;
    server.wait_for_probes()?;
    let (count, body) = (rng.usize(50..300), "x".repeat(1000));
    let mut open: BTreeSet<_> = (0..count).map(|it| it.to_string()).collect();
    let message = |id| {
        format!("<message from='{UPLINKED}' to='{USER}' id='{id}'><body>{body}</body></message>")
    };
    let burst: String = open.iter().map(message).collect();
    let servers = || stage.server.iter().chain(stage.service.server());
    let fail = |failure| servers().for_each(|it| it.fail(failure));
    stage.service.disturbed(|| {
        fail(HostFailure::Discarding);
        let sent = sender.send(&burst);
        thread::sleep(Duration::from_millis(rng.u64(500..3000)));
        fail(HostFailure::Down);
        let ended = servers().try_for_each(Host::hang_up);
        thread::sleep(Duration::from_millis(rng.u64(500..2000)));
        fail(HostFailure::None);
        sent.and(ended)
    })?;
    eventually(
        "outcomes of the stanzas for the server",
        2 * TIMEOUT,
        || {
            while let Some(stanza) = sender
                .receive_within(Duration::ZERO)?
                .or_else(|| server.receive_within(Duration::ZERO))
            {
                open.remove(stanza.attribute("id"));
            }
            ensure!(open.is_empty(), "{} of {count} have none", open.len());
            Ok(format!("under {count} stanzas from {}", node.name()))
        },
    )
}
