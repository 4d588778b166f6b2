//! Restarts and faults that cause no bounce (contract D4, P2), and order across them (contract D2).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{
    Cluster, Component, Cut, History, Links, Listener, ReceiverStatus, TIMEOUT, eventually, http,
};

use super::node_tls::{certificates_of, cluster_tls, make_certificates};

pub(crate) const GATEWAY: &str = "gateway.example";
const SENDER: &str = "sender.example";
/// The maximum of outstanding stanzas.
const WINDOW: u64 = 2000;
/// `cluster.lease` in tests that cut links.
const LEASE_MS: u64 = 5000;

/// Numbered stanzas to one gateway, across its reconnects.
pub(crate) struct Scenario {
    pub(crate) history: Mutex<History>,
    /// The last number received on any connection.
    last: Mutex<u64>,
    bounced: Mutex<Vec<String>>,
    pub(crate) stop: AtomicBool,
    is_over: AtomicBool,
}

impl Scenario {
    pub(crate) fn new() -> Self {
        Self {
            history: Mutex::new(History::unordered()),
            last: Mutex::new(0),
            bounced: Mutex::default(),
            stop: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        }
    }

    /// Sends from node `home` to a gateway on node `first`, while `act` injects restarts.
    pub(crate) fn run(
        &self,
        cluster: &mut Cluster,
        (home, first): (usize, usize),
        act: impl FnOnce(&mut Cluster, &Self, Component) -> Result<()>,
    ) -> Result<()> {
        let gateway = cluster[first].connect(GATEWAY)?;
        let (mut sender, mut bounces) = cluster[home].connect(SENDER)?.split();
        thread::scope(|scope| {
            let sending = scope.spawn(|| {
                sender.keep_sending((SENDER, GATEWAY), &self.history, WINDOW, &self.stop)
            });
            scope.spawn(|| {
                while !self.is_over.load(Ordering::Relaxed) {
                    if let Ok(Some(error)) = bounces.receive_within(Duration::from_millis(100)) {
                        let shown = String::from_utf8_lossy(&error.raw).into_owned();
                        self.bounced.lock().push(shown);
                    }
                }
            });
            let acted = act(cluster, self, gateway);
            self.stop.store(true, Ordering::Relaxed);
            let finished = acted.and_then(|()| {
                eventually("everything to arrive", TIMEOUT, || {
                    let outstanding = self.history.lock().outstanding();
                    ensure!(
                        outstanding == 0,
                        "{outstanding} are missing: {:?}",
                        self.bounced.lock().first()
                    );
                    Ok(())
                })
            });
            self.is_over.store(true, Ordering::Relaxed);
            sending.join().expect("no thread panics")?;
            finished
        })?;
        let bounced = self.bounced.lock();
        ensure!(
            bounced.is_empty(),
            "{} bounced: {:?}",
            bounced.len(),
            bounced[0]
        );
        self.history.lock().verify(ReceiverStatus::Connected)
    }

    /// Receives until the connection ends, or for `time` and then closes it. If the sender has
    /// stopped by then, also waits for the outstanding stanzas, which take longer on a busy
    /// machine.
    pub(crate) fn receive(&self, gateway: Component, time: Duration) -> Result<()> {
        let mut gateway = gateway;
        let start = Instant::now();
        let is_awaited = || {
            let is_last = self.stop.load(Ordering::Relaxed) && start.elapsed() < time + TIMEOUT;
            is_last && self.history.lock().outstanding() > 0
        };
        while start.elapsed() < time || is_awaited() {
            match gateway.receive_within(Duration::from_millis(20)) {
                Ok(Some(stanza)) if stanza.name == "message" => {
                    self.note(stanza.attribute("id"))?
                }
                Ok(_) => {}
                Err(_) => return Ok(()),
            }
        }
        for stanza in gateway.close_and_receive_rest()? {
            self.note(stanza.attribute("id"))?;
        }
        Ok(())
    }

    /// Receives while `fault` runs, and until stanzas sent after it have arrived. Traffic lasts for more than a
    /// lease, so a node that could not renew its lease would cause bounces.
    fn receive_across(
        &self,
        mut gateway: Component,
        fault: impl FnOnce() -> Result<()> + Send,
    ) -> Result<()> {
        let mut receive = || self.note(gateway.receive()?.attribute("id"));
        let expiry = Instant::now() + Duration::from_millis(LEASE_MS * 6 / 5);
        thread::scope(|scope| {
            let fault = scope.spawn(fault);
            while !fault.is_finished() || Instant::now() < expiry {
                receive()?;
            }
            fault.join().expect("no thread panics")
        })?;
        let sent = self.history.lock().sent();
        while *self.last.lock() <= sent + WINDOW {
            receive()?;
        }
        self.stop.store(true, Ordering::Relaxed);
        self.receive(gateway, Duration::from_secs(1))
    }

    fn note(&self, id: &str) -> Result<()> {
        let number = id.parse().with_context(|| format!("{id:?}"))?;
        let mut last = self.last.lock();
        ensure!(
            *last == 0 || *last < number,
            "{number} arrived after {last}"
        );
        *last = number;
        self.history.lock().delivered(number);
        Ok(())
    }
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d2_p2_a_gateway_that_moves_from_node_to_node_gets_everything_in_order() -> Result<()> {
    Cluster::start(3)?.run(|cluster| {
        let scenario = Scenario::new();
        let home = cluster.leader()?;
        scenario.run(cluster, (home, 0), |cluster, scenario, mut gateway| {
            for turn in 1..=100 {
                scenario.receive(gateway, Duration::from_millis(50))?;
                gateway = cluster[turn % 3].connect(GATEWAY)?;
            }
            // The last one stays until everything is there.
            scenario.stop.store(true, Ordering::Relaxed);
            scenario.receive(gateway, Duration::from_secs(2))
        })
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d2_a_component_that_reconnects_to_a_hanging_node_gets_stanzas_in_order() -> Result<()> {
    Cluster::start(3)?.run(|cluster| {
        let scenario = Scenario::new();
        let home = cluster.leader()?;
        let away = (home + 1) % 3;
        scenario.run(cluster, (home, away), |cluster, scenario, mut gateway| {
            for turn in 0..40 {
                let node = &cluster[away];
                thread::scope(|scope| {
                    let receiving =
                        scope.spawn(|| scenario.receive(gateway, Duration::from_millis(100)));
                    if turn % 4 == 0 {
                        node.pause()?;
                        thread::sleep(Duration::from_millis(300));
                        node.resume()?;
                    }
                    receiving.join().expect("no thread panics")
                })?;
                gateway = node.connect(GATEWAY)?;
            }
            scenario.stop.store(true, Ordering::Relaxed);
            scenario.receive(gateway, Duration::from_secs(2))
        })
    })
}

/// Two healthy nodes of three keep exchanging stanzas, whatever happens to the third.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_r5_a_leader_that_is_cut_off_again_and_again_disturbs_no_others() -> Result<()> {
    let keys =
        "lease = 5000\nheartbeat = 250\nelection_timeout_min = 1500\nelection_timeout_max = 2000";
    let mut cluster = Cluster::prepare_linked(3, keys)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let scenario = Scenario::new();
        let leader = cluster.leader()?;
        let healthy = ((leader + 1) % 3, (leader + 2) % 3);
        scenario.run(cluster, healthy, |cluster, scenario, gateway| {
            thread::scope(|scope| {
                let receiving = scope.spawn(|| scenario.receive(gateway, Duration::from_secs(14)));
                for (cut, healed) in [(2100, 1400), (2200, 1400), (2100, 1000)] {
                    cluster.links().isolate(leader, Cut::Silent);
                    thread::sleep(Duration::from_millis(cut));
                    cluster.links().heal_all();
                    thread::sleep(Duration::from_millis(healed));
                }
                scenario.stop.store(true, Ordering::Relaxed);
                receiving.join().expect("no thread panics")
            })
        })
    })
}

/// The link between the leader and one follower is cut. The third node reaches both, and takes over
/// as leader.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_r5_a_leader_that_one_follower_cannot_reach_disturbs_neither_follower() -> Result<()> {
    // The leader can still dial it.
    cut_off_from_leader(|links, leader, cut_off| links.cut(cut_off, leader, Cut::Broken))?;
    Ok(())
}

/// A node that cannot reach its leader does not start elections, which would depose the leader.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_r5_a_node_cut_off_from_its_leader_disturbs_no_other() -> Result<()> {
    let term = cut_off_from_leader(|links, leader, cut_off| {
        links.cut(cut_off, leader, Cut::Broken);
        links.cut(leader, cut_off, Cut::Broken);
    })?;
    ensure!(term <= 3, "term {term}");
    Ok(())
}

/// Returns the term in which the third node leads.
fn cut_off_from_leader(cut: impl Fn(&Links, usize, usize) + Sync) -> Result<u64> {
    let mut cluster = Cluster::prepare_linked(3, &format!("lease = {LEASE_MS}"))?;
    cluster.start_all()?;
    let mut term = 0;
    cluster.run(|cluster| {
        let scenario = Scenario::new();
        let leader = cluster.leader()?;
        let (cut_off, third) = ((leader + 1) % 3, (leader + 2) % 3);
        scenario.run(cluster, (third, cut_off), |cluster, scenario, gateway| {
            scenario.receive_across(gateway, || {
                cut(cluster.links(), leader, cut_off);
                eventually("the third node to lead", TIMEOUT, || {
                    let leads =
                        http::metric(cluster[third].config().http, "switchyard_raft_is_leader")?;
                    ensure!(leads == 1, "it does not");
                    Ok(())
                })
            })
        })?;
        ensure!(cluster.leader()? == third);
        term = http::metric(cluster[third].config().http, "switchyard_raft_term")?;
        Ok(())
    })?;
    Ok(term)
}

/// Two nodes that cannot reach each other use a third as a relay.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_d2_stanzas_are_relayed_around_a_broken_link() -> Result<()> {
    relay_around(Cluster::prepare_linked(3, &format!("lease = {LEASE_MS}"))?)
}

/// The relay cannot read what it forwards.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_d2_stanzas_are_relayed_around_a_broken_link_with_tls() -> Result<()> {
    let cluster = Cluster::prepare_linked(3, &format!("lease = {LEASE_MS}"))?;
    let certificates = certificates_of(&cluster);
    make_certificates(&certificates, &["node1", "node2", "node3"])?;
    for node in cluster.iter() {
        node.edit(|text| text + &cluster_tls(&certificates, node.name()))?;
    }
    relay_around(cluster)
}

fn relay_around(mut cluster: Cluster) -> Result<()> {
    cluster.start_all()?;
    cluster.run(|cluster| {
        let scenario = Scenario::new();
        scenario.run(cluster, (0, 1), |cluster, scenario, gateway| {
            scenario.receive_across(gateway, || {
                cluster.links().cut(0, 1, Cut::Broken);
                cluster.links().cut(1, 0, Cut::Broken);
                Ok(())
            })
        })
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_p2_a_rolling_restart_bounces_nothing() -> Result<()> {
    Cluster::start(3)?.run(|cluster| {
        for victim in 0..3 {
            let scenario = Scenario::new();
            let (home, fallback) = ((victim + 1) % 3, (victim + 2) % 3);
            scenario.run(cluster, (home, victim), |cluster, scenario, gateway| {
                let address = cluster[fallback].listener(Listener::Disconnect);
                thread::scope(|scope| {
                    let receiving = scope.spawn(|| {
                        scenario.receive(gateway, TIMEOUT)?;
                        let gateway = Component::connect(address, GATEWAY)?;
                        scenario.receive(gateway, Duration::from_secs(3))
                    });
                    thread::sleep(Duration::from_millis(300));
                    let status = cluster[victim].terminate()?;
                    ensure!(status.success(), "{status}");
                    scenario.stop.store(true, Ordering::Relaxed);
                    receiving.join().expect("no thread panics")
                })
            })?;
            cluster[victim].start()?;
            cluster[victim].wait_ready()?;
        }
        Ok(())
    })
}

/// The stopping node has stanzas queued for a component that does not return.
#[test]
fn contract_d1_s12_a_stopping_node_bounces_its_queued_stanzas() -> Result<()> {
    simulate!();
    const STANZAS: usize = 5000;
    let mut cluster = Cluster::prepare(2)?;
    for node in cluster.iter() {
        node.edit(|text| text.replace("\nhold = 2000\n", "\nhold = 60000\n"))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        cluster[1].connect(GATEWAY)?.close()?;
        let mut sender = cluster[0].connect(SENDER)?;
        for number in 0..STANZAS {
            sender.send_message(GATEWAY, &number.to_string())?;
        }
        eventually("everything to wait", TIMEOUT, || {
            let listed = cluster[1].query(&["components"])?;
            let queue = &listed["waiting"][0];
            ensure!(queue["stanzas"] == STANZAS, "{listed}");
            Ok(())
        })?;
        let mut present = cluster[1].connect(SENDER)?;
        let bounced = thread::spawn(move || {
            let mut has_bounced = vec![false; STANZAS];
            for count in 0..STANZAS {
                let bounce = present
                    .receive()
                    .with_context(|| format!("{count} answers"))?;
                let (condition, _) = bounce.stanza_error().context("no error")?;
                ensure!(condition == "remote-server-timeout", "{condition}");
                let number: usize = bounce.attribute("id").parse()?;
                ensure!(!std::mem::replace(&mut has_bounced[number], true), "twice");
            }
            Ok(())
        });
        cluster[0].terminate()?;
        bounced.join().expect("no thread panics")
    })
}

/// There is no other node on which its components could get their bounces.
#[test]
fn contract_d1_s12_the_last_node_sends_bounces_before_it_ends_a_stream() -> Result<()> {
    simulate!();
    /// More than the sockets and outboxes can hold.
    const STANZAS: usize = 1000;
    Cluster::start(1)?.run(|cluster| {
        let mut hung = cluster[0].connect(GATEWAY)?;
        let (mut sender, mut bounces) = cluster[0].connect(SENDER)?.split();
        let padding = "x".repeat(20_000);
        for number in 0..STANZAS {
            sender.send(&format!(
                "<message from='{SENDER}' to='{GATEWAY}' id='{number}'><body>{padding}</body></message>"
            ))?;
        }
        let bounced = thread::spawn(move || {
            let mut bounced = Vec::new();
            while let Ok(bounce) = bounces.receive() {
                bounced.push(bounce);
            }
            bounced
        });
        cluster[0].terminate()?;
        let mut outcomes = bounced.join().expect("no thread panics");
        let told = outcomes.pop().context("nothing was said")?;
        ensure!(told.child("system-shutdown").is_some(), "no {told:?}");
        while let Ok(stanza) = hung.receive() {
            outcomes.push(stanza);
        }
        let mut count = vec![0; STANZAS];
        for outcome in outcomes {
            if outcome.name == "message" {
                count[outcome.attribute("id").parse::<usize>()?] += 1;
            }
        }
        let wrong = count.iter().filter(|count| **count != 1).count();
        ensure!(wrong == 0, "{wrong} stanzas without one outcome each");
        Ok(())
    })
}

/// A component that closes its stream and then reads slowly is not away yet: `hold` begins when its
/// connection ends.
#[test]
fn contract_p2_the_hold_begins_only_when_a_slow_close_has_finished() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        thread::scope(|scope| {
            let cluster = &*cluster;
            let leaving = [0, 1].map(|node| scope.spawn(move || leave_slowly(cluster, node)));
            leaving
                .into_iter()
                .try_for_each(|it| it.join().expect("no thread panics"))
        })
    })
}

fn leave_slowly(cluster: &Cluster, node: usize) -> Result<()> {
    /// More than the sockets and outboxes can hold.
    const STANZAS: usize = 600;
    let (from, to) = (format!("from{node}.example"), format!("to{node}.example"));
    let (mut sender, mut bounces) = cluster[0].connect(&from)?.split();
    let (mut gateway, mut rest) = cluster[node].connect(&to)?.split();
    let padding = "x".repeat(32 * 1024);
    for number in 0..STANZAS {
        sender.send(&format!(
            "<message from='{from}' to='{to}' id='{number}'><body>{padding}</body></message>"
        ))?;
    }
    eventually("some to wait", TIMEOUT, || {
        let listed = cluster[0].query(&["components", "--domain", &to])?;
        ensure!(listed["waiting"][0]["domain"] == to.as_str(), "{listed}");
        Ok(())
    })?;
    gateway.send("</stream:stream>")?;
    // Longer than `hold`, and shorter than a connection may take to end.
    thread::sleep(Duration::from_millis(3500));
    let mut count = 0;
    while let Ok(stanza) = rest.receive() {
        ensure!(stanza.attribute("id") == count.to_string(), "not {count}");
        count += 1;
    }
    ensure!(count < STANZAS, "everything was buffered");
    let mut gateway = cluster[node].connect(&to)?;
    for number in count..STANZAS {
        let stanza = gateway.receive()?;
        ensure!(stanza.attribute("id") == number.to_string(), "not {number}");
    }
    let refused = bounces.receive_within(Duration::from_millis(10))?;
    ensure!(refused.is_none(), "refused: {refused:?}");
    Ok(())
}

/// A component disconnects while its node hangs. Its stanzas must not be written to the dead
/// connection.
#[test]
fn contract_d1_p2_a_component_that_leaves_a_hanging_node_gets_the_stanzas_in_flight() -> Result<()>
{
    simulate!();
    const STANZAS: usize = 100;
    Cluster::start(2)?.run(|cluster| {
        let mut sender = cluster[0].connect(SENDER)?;
        let connect = |node: usize| {
            eventually("the name to be free", TIMEOUT, || {
                cluster[node].connect(GATEWAY)
            })
        };
        for turn in 0..20 {
            let mut gateway = connect(1)?;
            cluster[1].pause()?;
            for number in 0..STANZAS {
                sender.send_message(GATEWAY, &number.to_string())?;
            }
            // Give the stanzas in flight time to reach that node.
            let early = gateway.receive_within(Duration::from_millis(200))?;
            ensure!(early.is_none(), "turn {turn}: the node goes on");
            drop(gateway);
            // The close must arrive before the node continues.
            thread::sleep(Duration::from_millis(5));
            cluster[1].resume()?;
            let mut gateway = connect(turn % 2)?;
            for number in 0..STANZAS {
                let stanza = gateway.receive().with_context(|| format!("turn {turn}"))?;
                let id = stanza.attribute("id");
                ensure!(id == number.to_string(), "turn {turn}: {id}, not {number}");
            }
            gateway.close()?;
        }
        Ok(())
    })
}

/// Every node shows the pending queues of the whole cluster.
#[test]
fn contract_a3_p1_p2_stanzas_queued_for_a_component_are_listed_and_arrive() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        let mut sender = cluster[0].connect(SENDER)?;
        cluster[1].connect(GATEWAY)?.close()?;
        for number in 0..3 {
            sender.send_message(GATEWAY, &number.to_string())?;
        }
        eventually("three to wait", Duration::from_secs(1), || {
            let listed = cluster[1].query(&["components"])?;
            let queue = &listed["waiting"][0];
            ensure!(queue["domain"] == GATEWAY, "{listed}");
            ensure!(queue["node"] == cluster[0].name(), "{listed}");
            ensure!(queue["stanzas"] == 3, "{listed}");
            Ok(())
        })?;
        let mut gateway = cluster[1].connect(GATEWAY)?;
        for number in 0..3 {
            gateway.receive_message(&number.to_string())?;
        }
        let listed = cluster[1].query(&["components"])?;
        ensure!(listed["waiting"] == serde_json::json!([]), "{listed}");
        // The component does not return within `hold`.
        gateway.close()?;
        sender.send_message(GATEWAY, "late")?;
        sender
            .receive_error("late", "remote-server-timeout", "wait")
            .map(drop)
    })
}

/// Contract P1: a name with its own secret counts as away even if it has never connected.
#[test]
fn contract_p1_a_domain_with_its_own_secret_is_away_and_not_unknown() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(3)?;
    for node in &cluster[1..] {
        node.edit(|text| text + "\n[listen.component.passwords]\n\"sms.example\" = \"hush\"\n")?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let mut sender = cluster[0].connect(SENDER)?;
        let expected = "sms.example";
        eventually("the other node to be heard", TIMEOUT, || {
            sender.send_message(expected, "1")?;
            sender.receive_error("1", "remote-server-timeout", "wait")
        })?;
        sender.send_message("nobody.example", "2")?;
        sender.receive_error("2", "remote-server-not-found", "cancel")?;
        // Once it has connected, stanzas wait for its return, even while the registry still lists
        // it.
        let address = cluster[1].listener(Listener::Hidden);
        let mut gateway = Component::open(address, expected, "")?.authenticate("hush")?;
        let mut sender = cluster[2].connect("near.example")?;
        // An error stanza never bounces, whether or not the node survives to acknowledge it.
        sender.send(&format!(
            "<message type='error' from='near.example' to='{expected}'><body>there</body></message>"
        ))?;
        gateway.receive()?;
        cluster[1].kill();
        let killed = Instant::now();
        drop(gateway);
        sender.send_message(expected, "3")?;
        sender.receive_error("3", "remote-server-timeout", "wait")?;
        let waited = killed.elapsed();
        // A link waits for three seconds for its peer, and then `hold` begins.
        ensure!(waited > Duration::from_secs(4), "answered after {waited:?}");
        Ok(())
    })
}
