//! A connection that carries bytes is alive, however slow its line is (contract B6, S11).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::client::response;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{Machine, SlowLine, Way};
use switchyard_tests::{Cluster, Component, TestCa};

use super::fixture::{Connector, recommended, start};
use crate::simulated::simulated;

const GATEWAY: &str = "gateway.test";
const STEP: Duration = Duration::from_millis(200);

/// Messages that cross a slow line in each direction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    pub(super) kbit_per_second: u32,
    pub(super) queue_ms: u64,
    pub(super) messages: usize,
    pub(super) bytes: usize,
}

pub(super) const TRANSFERS: [Transfer; 5] = [
    Transfer::new(160, 400, 1, 250_000),
    Transfer::new(160, 1500, 1, 250_000),
    Transfer::new(160, 400, 300, 3000),
    Transfer::new(256, 100, 1, 1_000_000),
    Transfer::new(32, 400, 1, 200_000),
];

impl Transfer {
    const fn new(kbit_per_second: u32, queue_ms: u64, messages: usize, bytes: usize) -> Self {
        Self {
            kbit_per_second,
            queue_ms,
            messages,
            bytes,
        }
    }

    pub(super) const fn line(self, way: Way) -> SlowLine {
        SlowLine::new(way, self.kbit_per_second).with_queue(Duration::from_millis(self.queue_ms))
    }

    pub(super) fn send(self, from: &mut Component, to: &str) -> Result<()> {
        let (own, body) = (from.domain().to_owned(), "x".repeat(self.bytes));
        (0..self.messages).try_for_each(|id| {
            from.send(&format!(
                "<message from='{own}' to='{to}' id='{id}'><body>{body}</body></message>"
            ))
        })
    }

    /// Waits for all messages. Both components reply to pings meanwhile.
    fn receive(self, receiver: &mut Component, sender: &mut Component) -> Result<()> {
        let seconds = (self.messages * self.bytes) as u64 / 125 / u64::from(self.kbit_per_second);
        let (began, mut received) = (Instant::now(), 0);
        while received < self.messages {
            // On the slowest line, heartbeats and checks take a third of the rate.
            let has_time = began.elapsed().as_secs() < seconds * 2;
            ensure!(has_time, "only {received} messages have arrived");
            ensure!(next_body(sender, Duration::from_millis(1))?.is_none());
            if let Some(bytes) = next_body(receiver, STEP)? {
                ensure!(bytes == self.bytes, "a message of {bytes} bytes");
                received += 1;
            }
        }
        Ok(())
    }

    /// Sends the messages to `gateway`, and then from it. Only the node's line towards the receiver
    /// or from the sender is slow, whichever `gateway` is.
    pub(super) fn run(
        self,
        cluster: &Cluster,
        gateway: &mut Component,
        user: &mut Component,
    ) -> Result<()> {
        let node = Machine::named(cluster[0].name());
        let mut both_ways = || {
            idle(gateway, user)?;
            node.set_line(Some(self.line(Way::Out)));
            self.send(user, gateway.domain())?;
            self.receive(gateway, user).context("to the gateway")?;
            node.set_line(None);
            idle(gateway, user)?;
            node.set_line(Some(self.line(Way::In)));
            self.send(gateway, user.domain())?;
            self.receive(user, gateway).context("from the gateway")?;
            node.set_line(None);
            idle(gateway, user)
        };
        both_ways().with_context(|| format!("{self:?}"))
    }
}

/// Replies to a ping, or returns the size of a message's body. Fails on anything else.
pub(super) fn next_body(component: &mut Component, timeout: Duration) -> Result<Option<usize>> {
    let Some(stanza) = component.receive_within(timeout)? else {
        return Ok(None);
    };
    if stanza.child("ping").is_some() {
        component.send(&response(&stanza, "result", ""))?;
        return Ok(None);
    }
    let is_message = stanza.name == "message" && stanza.stanza_error().is_none();
    ensure!(is_message, "{}", switchyard_tests::client::reason(&stanza));
    Ok(Some(stanza.body().len()))
}

/// Lets both components reply to some pings.
fn idle(one: &mut Component, other: &mut Component) -> Result<()> {
    for _ in 0..10 {
        ensure!(next_body(one, STEP)?.or(next_body(other, STEP)?).is_none());
    }
    Ok(())
}

/// Starts a node whose listener on the spare port has TLS, and a connector for it.
pub(super) fn start_with_tls(options: &[&str]) -> Result<(Cluster, Connector, tempfile::TempDir)> {
    let dir = tempfile::tempdir()?;
    let certfile = TestCa::new(dir.path(), "ca")?.issue("node", &["localhost"])?;
    let tls = format!("tls = {{mode = 'tls', verify_mode = 'none', certfile = {certfile:?}}}");
    let cluster = start(1, &format!("{}\n{tls}", recommended()))?;
    let node = format!("localhost:{}", cluster[0].config().spare.port());
    let ca = dir.path().join("ca.pem").display().to_string();
    let connector = Connector::start([node], &[&["--ca", &ca], options].concat())?;
    Ok((cluster, connector, dir))
}

#[test]
fn contract_b6_a_component_on_a_slow_line_is_not_hung() -> Result<()> {
    simulated(|| {
        start(1, &recommended())?.run(|cluster| {
            let mut gateway = Component::connect(cluster[0].config().spare, GATEWAY)?;
            let mut user = cluster[0].connect("user.test")?;
            (TRANSFERS.iter()).try_for_each(|it| it.run(cluster, &mut gateway, &mut user))
        })
    })
}

#[test]
fn contract_b6_neither_is_one_behind_a_connector_with_tls() -> Result<()> {
    simulated(|| {
        let (cluster, connector, _dir) = start_with_tls(&[])?;
        cluster.run(|cluster| {
            let (mut gateway, mut user) = (
                connector.connect(GATEWAY)?,
                cluster[0].connect("user.test")?,
            );
            (TRANSFERS.iter()).try_for_each(|it| it.run(cluster, &mut gateway, &mut user))?;
            ensure!(!connector.log().contains("Looking for another node"));
            Ok(())
        })
    })
}

#[test]
fn contract_b6_a_component_on_a_slow_line_is_hung_once_its_ping_has_arrived() -> Result<()> {
    simulated(|| {
        start(1, &recommended())?.run(|cluster| {
            let mut gateway = Component::connect(cluster[0].config().spare, GATEWAY)?;
            let mut user = cluster[0].connect("user.test")?;
            idle(&mut gateway, &mut user)?;
            Machine::named(cluster[0].name()).set_line(Some(TRANSFERS[0].line(Way::Out)));
            // It keeps reading what keeps the line full, and replies to nothing.
            let began = Instant::now();
            loop {
                ensure!(began.elapsed().as_secs() < 20, "it is still connected");
                Transfer::new(160, 400, 1, 20_000).send(&mut user, GATEWAY)?;
                thread::sleep(Duration::from_secs(1));
                while let Some(stanza) = gateway.receive_within(Duration::from_millis(1))? {
                    if stanza.child("connection-timeout").is_some() {
                        return Ok(());
                    }
                }
            }
        })
    })
}
