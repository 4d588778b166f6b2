//! `ping_timeout`, for components that connect directly or through the connector (contract B6).

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Cluster, Component, Element, SECRET, SERVED_HOST, TIMEOUT, eventually};

use super::fixture::{Connector, recommended, replicas, start, wait_for};

const GATEWAY: &str = "gw.test";
const PING_TIMEOUT: Duration = Duration::from_secs(3);

fn keys(more: &str) -> String {
    let (replicas, timeout) = (replicas("standby"), PING_TIMEOUT.as_millis());
    format!("{replicas}\nping_timeout = {timeout}\n{more}")
}

/// A component that handles its stream in order, and replies twice to each ping, as slidge does.
struct Gateway {
    component: Component,
    ping_ids: BTreeSet<String>,
    _connector: Option<Connector>,
}

impl Gateway {
    fn connect(cluster: &Cluster, node: usize, has_connector: bool) -> Result<Self> {
        let connector = has_connector.then(|| Connector::to(cluster, &[node]));
        match connector.transpose()? {
            Some(connector) => Ok(Self::new(connector.connect(GATEWAY)?, Some(connector))),
            None => {
                let address = cluster[node].config().spare;
                Ok(Self::new(Component::connect(address, GATEWAY)?, None))
            }
        }
    }

    fn new(component: Component, connector: Option<Connector>) -> Self {
        Self {
            component,
            ping_ids: BTreeSet::new(),
            _connector: connector,
        }
    }

    fn reply(&mut self, ping: &Element) -> Result<()> {
        let [id, from, to] = ["id", "from", "to"].map(|it| ping.attribute(it));
        ensure!(ping.child("ping").is_some() && [from, to] == [SERVED_HOST, GATEWAY]);
        ensure!(self.ping_ids.insert(id.to_owned()), "{id} was used before");
        // The second reply would show at the sender if it were routed.
        self.component.send(&format!(
            "<iq type='error' id='{id}'/><iq type='result' id='{id}' from='{to}' to='users.test'/>"
        ))
    }

    fn reply_once(&mut self) -> Result<()> {
        let ping = self.component.receive()?;
        self.reply(&ping)
    }

    /// Replies to pings until another element arrives, or for `time`.
    fn next_within(&mut self, time: Duration) -> Result<Option<Element>> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            match self.component.receive_within(Duration::from_millis(50))? {
                Some(ping) if ping.name == "iq" => self.reply(&ping)?,
                Some(other) => return Ok(Some(other)),
                None => {}
            }
        }
        Ok(None)
    }

    fn expect(&mut self, id: &str) -> Result<()> {
        let stanza = self.next_within(TIMEOUT)?.context("nothing arrived")?;
        ensure!(stanza.attribute("id") == id, "not {id} but {stanza:?}");
        Ok(())
    }

    /// Replies to a ping, and waits until the node has read the reply.
    fn confirm(&mut self, users: &mut Component) -> Result<()> {
        self.reply_once()?;
        self.component.send_message(users.domain(), "confirmed")?;
        users.receive_message("confirmed").map(drop)
    }

    /// Reads up to the stream error, and returns its condition.
    fn wake_up(&mut self) -> Result<String> {
        loop {
            let element = self.component.receive()?;
            if element.name == "error" {
                return Ok(element.children[0].name.clone());
            }
        }
    }
}

/// Sends the messages in one write, so that they share a delivery.
fn send_burst(users: &mut Component, count: usize) -> Result<()> {
    let message = |id| format!("<message from='u@users.test' to='{GATEWAY}' id='{id}'/>");
    users.send(&(0..count).map(message).collect::<String>())
}

fn expect_bounces(users: &mut Component, ids: std::ops::Range<usize>) -> Result<()> {
    for id in ids {
        users.receive_error(&id.to_string(), "remote-server-timeout", "wait")?;
    }
    ensure!(users.receive_within(Duration::from_millis(500))?.is_none());
    Ok(())
}

fn replace_a_hung_instance(has_connector: bool) -> Result<()> {
    start(3, &keys(""))?.run(|cluster| {
        // The stanzas of the second sender cross a link.
        for node in [0, 1] {
            let mut users = cluster[node].connect("users.test")?;
            let mut active = Gateway::connect(cluster, 0, has_connector)?;
            let mut standby = Gateway::connect(cluster, 2, has_connector)?;
            wait_for(&cluster[node], GATEWAY, "role", &["active", "standby"])?;
            active.confirm(&mut users)?;
            send_burst(&mut users, 100)?;
            (0..40).try_for_each(|id| active.expect(&id.to_string()))?;
            // It hangs after the next ping.
            let mut handled = 40;
            let ping = loop {
                match active.component.receive()? {
                    ping if ping.name == "iq" => break ping,
                    _ => handled += 1,
                }
            };
            active.reply(&ping)?;
            // The standby keeps replying, or it would be hung too.
            ensure!(
                standby
                    .next_within(PING_TIMEOUT * (node as u32 + 1))?
                    .is_none()
            );
            expect_bounces(&mut users, handled..100)?;

            // No hold delays the standby.
            wait_for(&cluster[node], GATEWAY, "role", &["active"])?;
            users.send_message(GATEWAY, "promoted")?;
            standby.expect("promoted")?;
            ensure!(active.wake_up()? == "connection-timeout");
            standby.component.close_and_receive_rest()?;
            users.close()?;
            wait_for(&cluster[0], GATEWAY, "role", &[])?;
        }
        cluster[0].wait_for_log("did not reply to pings")
    })
}

#[test]
fn contract_b6_a_hung_instance_is_replaced_and_what_it_had_not_handled_bounces() -> Result<()> {
    simulate!();
    replace_a_hung_instance(false)
}

#[test]
fn contract_b6_a_hung_instance_behind_a_connector_is_replaced_too() -> Result<()> {
    simulate!();
    replace_a_hung_instance(true)
}

#[test]
fn contract_b6_an_instance_that_works_through_a_backlog_stays() -> Result<()> {
    simulate!();
    start(2, &keys(""))?.run(|cluster| {
        let mut users = cluster[1].connect("users.test")?;
        for has_connector in [false, true] {
            let mut gateway = Gateway::connect(cluster, 0, has_connector)?;
            // The backlog precedes its first reply.
            send_burst(&mut users, 300)?;
            for id in 0..300 {
                gateway.expect(&id.to_string())?;
                thread::sleep(PING_TIMEOUT * 2 / 300);
            }
            gateway.confirm(&mut users)?;
            gateway.component.close_and_receive_rest()?;
            wait_for(&cluster[1], GATEWAY, "role", &[])?;
        }
        users.close()
    })
}

#[test]
fn contract_b6_an_instance_that_has_never_replied_stays() -> Result<()> {
    simulate!();
    start(1, &keys("write_timeout = 3000"))?.run(|cluster| {
        let mut users = cluster[0].connect("users.test")?;
        let mut gateway = Gateway::connect(cluster, 0, true)?;
        ensure!(gateway.component.receive()?.child("ping").is_some());
        users.send_message(GATEWAY, "early")?;
        ensure!(users.receive_within(PING_TIMEOUT * 2)?.is_none());
        users.send_message(GATEWAY, "late")?;
        while gateway.component.receive()?.body() != "late" {}
        gateway.component.close_and_receive_rest()?;
        ensure!(users.receive_within(Duration::from_secs(1))?.is_none());
        Ok(())
    })
}

#[test]
fn contract_b6_replies_that_wait_behind_the_shaper_are_not_missing() -> Result<()> {
    simulate!();
    let shaper = "shaper = 'slow'\n[shaper.slow]\nmax_rate = 5000";
    start(1, &keys(shaper))?.run(|cluster| {
        let mut users = cluster[0].connect("users.test")?;
        let mut gateway = Gateway::connect(cluster, 0, false)?;
        gateway.confirm(&mut users)?;
        let body = "x".repeat(20_000);
        gateway.component.send_message("users.test", &body)?;
        while users.receive_within(Duration::from_millis(1))?.is_none() {
            ensure!(gateway.next_within(Duration::from_millis(100))?.is_none());
        }
        gateway.confirm(&mut users)
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_b6_c4_pings_follow_an_instance_to_its_next_node() -> Result<()> {
    simulate!();
    // Longer than a stopping node waits for a reply.
    let keys = format!("{}\nping_timeout = 15000", replicas("standby"));
    start(3, &keys)?.run(|cluster| {
        let connector = Connector::to(cluster, &[0, 1])?;
        let component = connector.connect_to_first(GATEWAY)?;
        let mut gateway = Gateway::new(component, Some(connector));
        let mut users = cluster[2].connect("users.test")?;
        gateway.confirm(&mut users)?;

        // A healthy instance moves without a bounce.
        thread::scope(|scope| {
            let drain = scope.spawn(|| cluster[2].cluster(&["drain", "node1"]));
            while !drain.is_finished() {
                send_burst(&mut users, 5)?;
                (0..5).try_for_each(|id| gateway.expect(&id.to_string()))?;
            }
            ensure!(drain.join().expect("no thread panics")?.code == 0);
            Ok(())
        })?;
        ensure!(cluster[2].cluster(&["undrain", "node1"])?.code == 0);
        users.send_message(GATEWAY, "moved")?;
        gateway.expect("moved")?;
        gateway.confirm(&mut users)?;

        // It hangs. The old node bounces what it has written, and the next one ends the instance.
        send_burst(&mut users, 10)?;
        while gateway.component.receive()?.attribute("id") != "9" {}
        ensure!(cluster[2].cluster(&["drain", "node2"])?.code == 0);
        expect_bounces(&mut users, 0..10)?;
        ensure!(gateway.wake_up()? == "connection-timeout");
        Ok(())
    })
}

#[test]
fn contract_a4_b6_a_reload_turns_pings_off_and_on() -> Result<()> {
    simulate!();
    start(1, &keys(""))?.run(|cluster| {
        let mut users = cluster[0].connect("users.test")?;
        let mut gateway = Gateway::connect(cluster, 0, false)?;
        let on = format!("ping_timeout = {}", PING_TIMEOUT.as_millis());
        gateway.confirm(&mut users)?;
        cluster[0].reload(|text| text.replace(&on, "# no pings"))?;
        thread::sleep(PING_TIMEOUT * 2);
        users.send_message(GATEWAY, "kept")?;
        gateway.expect("kept")?;
        cluster[0].reload(|text| text.replace("# no pings", &on))?;
        ensure!(gateway.wake_up()? == "connection-timeout");
        Ok(())
    })
}

#[test]
fn contract_b6_c4_a_busy_instance_gets_no_bounce_when_its_node_stops() -> Result<()> {
    simulate!();
    start(3, &recommended())?.run(|cluster| {
        let connector = Connector::to(cluster, &[0, 1])?;
        let component = connector.connect_to_first(GATEWAY)?;
        let mut gateway = Gateway::new(component, Some(connector));
        let mut users = cluster[2].connect("users.test")?;
        gateway.confirm(&mut users)?;
        send_burst(&mut users, 5)?;
        gateway.expect("0")?;
        cluster[0].signal(Signal::TERM)?;
        thread::sleep(Duration::from_secs(5));
        (1..5).try_for_each(|id| gateway.expect(&id.to_string()))?;
        // Its replies keep it connected while the node stops.
        while !cluster[0].log().contains("Stopped") {
            ensure!(gateway.next_within(Duration::from_millis(100))?.is_none());
        }
        // A bounce would precede this message.
        gateway.component.send_message("users.test", "last")?;
        users.receive_message("last").map(drop)
    })
}

#[test]
fn contract_b6_a_slow_plain_instance_handles_its_backlog_or_that_bounces_when_its_node_stops()
-> Result<()> {
    simulate!();
    for (count, catches_up) in [(80, true), (250, false)] {
        start(3, &recommended())?.run(|cluster| {
            let mut gateway = Gateway::connect(cluster, 0, false)?;
            let mut users = cluster[2].connect("users.test")?;
            gateway.confirm(&mut users)?;
            send_burst(&mut users, count)?;
            thread::sleep(Duration::from_millis(100));
            cluster[0].signal(Signal::TERM)?;
            let mut outcomes = BTreeSet::new();
            while let Ok(Some(message)) = gateway.next_within(Duration::from_secs(1)) {
                outcomes.extend(message.attribute("id").parse::<usize>());
                thread::sleep(Duration::from_millis(100));
            }
            while let Some(bounce) = users.receive_within(Duration::from_secs(5))? {
                ensure!(!catches_up && bounce.stanza_error().is_some(), "{bounce:?}");
                outcomes.insert(bounce.attribute("id").parse()?);
            }
            ensure!(outcomes.len() == count, "{} of {count}", outcomes.len());
            ensure!(cluster[0].wait_exit()?.success());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_b6_a_users_iq_cannot_arm_the_timeout() -> Result<()> {
    simulate!();
    start(2, &keys(""))?.run(|cluster| {
        let connector = Connector::to(cluster, &[0, 1])?;
        let mut gateway = connector.connect_to_first(GATEWAY)?;
        let mut users = cluster[1].connect("users.test")?;
        // It never replies to a ping, but its user has learnt the id of one.
        let id = format!("{}0", gateway.receive()?.attribute("id"));
        gateway.send(&format!(
            "<iq type='result' id='{id}' from='{GATEWAY}' to='u@users.test'/>"
        ))?;
        ensure!(users.receive()?.attribute("id") == id);
        ensure!(cluster[1].cluster(&["drain", "node1"])?.code == 0);
        thread::sleep(PING_TIMEOUT * 2);
        users.send_message(GATEWAY, "kept")?;
        while gateway.receive()?.body() != "kept" {}
        Ok(())
    })
}

#[test]
fn contract_b6_a_reset_that_may_have_lost_input_is_logged() -> Result<()> {
    simulate!();
    start(1, &keys(""))?.run(|cluster| {
        let mut gateway = Component::connect(cluster[0].config().spare, GATEWAY)?;
        let mut users = cluster[0].connect("users.test")?;
        users.send_message(GATEWAY, "unread")?;
        eventually("the message to be written", TIMEOUT, || {
            let listed = cluster[0].query(&["components", "--domain", GATEWAY])?;
            ensure!(listed["connections"][0]["stanzas_out"] == 1, "{listed}");
            Ok(())
        })?;
        gateway.send_message("users.test", "last")?;
        users.receive_message("last")?;
        drop(gateway);
        cluster[0].wait_for_log("its last stanzas may be lost")
    })
}

/// Any byte that waits for `script` would turn its close into a reset.
pub(super) fn idle_write_and_close(script: Component, cluster: &Cluster) -> Result<()> {
    const MESSAGES: usize = 3000;
    let (mut users, from) = (
        cluster[0].connect("users.test")?,
        script.domain().to_owned(),
    );
    let mut socket = script.into_socket();
    socket.set_read_timeout(Some(Duration::from_secs(65)))?;
    let read = socket.read(&mut [0]);
    ensure!(read.is_err(), "it was sent something: {read:?}");
    let message = |id| format!("<message from='{from}' to='users.test' id='{id}'/>");
    socket.write_all(String::from_iter((0..MESSAGES).map(message)).as_bytes())?;
    drop(socket);
    for id in 0..MESSAGES {
        ensure!(users.receive()?.attribute("id") == id.to_string());
    }
    Ok(())
}

#[test]
fn contract_s11_a_script_that_idles_writes_and_closes_loses_nothing() -> Result<()> {
    crate::simulated(|| {
        let table = format!("[[component]]\ndomain = '{GATEWAY}'\npassword = '{SECRET}'");
        for (keys, has_connector) in [("", false), ("", true), (&*table, false), (&*table, true)] {
            start(1, keys)?.run(|cluster| {
                let script = Gateway::connect(cluster, 0, has_connector)?;
                idle_write_and_close(script.component, cluster)
            })?;
        }
        Ok(())
    })
}
