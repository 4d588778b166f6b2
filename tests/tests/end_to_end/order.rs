//! Stanza order when a sender's traffic moves between the instances of a domain (contract D2).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{
    Cluster, Component, ComponentReceiver, Cut, Element, History, Node, ReceiverStatus,
    SHORT_LEASE, TIMEOUT, eventually,
};

/// The maximum of outstanding stanzas. It exceeds a link's queue for one destination, so that some
/// stay queued on the sender's node when the link is lost.
const WINDOW: u64 = 16_000;

/// How many stanzas must arrive before the next step.
const SOME: usize = 1000;

const DOMAIN: &str = "bot.example";

#[test]
fn contract_d2_stanzas_for_an_unreachable_instance_are_not_overtaken() -> Result<()> {
    simulate!();
    with_two_instances(|cluster, scenario, mut preferred| {
        scenario.receive(&mut preferred)?;
        // For less than its lease, so that it stays an instance.
        cluster.links().isolate(scenario.nodes.1, Cut::Broken);
        // Keep reading. Otherwise the whole window could be in this socket, with nothing left to
        // move.
        scenario.await_other(|| scenario.receive_what_is_there(&mut preferred))?;
        cluster.links().heal_all();
        scenario.receive(&mut preferred)?;
        Ok(preferred)
    })
}

#[test]
fn contract_d2_stanzas_left_by_a_closed_instance_are_not_overtaken() -> Result<()> {
    simulate!();
    with_two_instances(|cluster, scenario, mut preferred| {
        for _ in 0..4 {
            scenario.receive(&mut preferred)?;
            scenario.in_order(&preferred.close_and_receive_rest()?)?;
            scenario.await_other(|| Ok(()))?;
            preferred = cluster[scenario.nodes.1].connect(DOMAIN)?;
        }
        Ok(preferred)
    })
}

/// The previous node still has stanzas for the component, and its old registration.
#[test]
fn contract_d2_a_component_that_leaves_a_hanging_node_gets_no_old_stanza_after_newer_ones()
-> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let home = cluster.leader()?;
        let hanging = &cluster[(home + 1) % 3];
        let (mut sender, _errors) = cluster[home].connect("far.example")?.split();
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let sending = scope.spawn(|| {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    sender.send(&format!(
                        "<message from='far.example' to='{DOMAIN}' id='{number}'/>"
                    ))?;
                    thread::sleep(Duration::from_millis(2));
                }
                anyhow::Ok(())
            });
            let moved = (0..3).try_for_each(|_| {
                hanging.connect(DOMAIN)?.receive()?;
                hanging.pause()?;
                thread::sleep(Duration::from_millis(300));
                let mut present = cluster[home].connect(DOMAIN)?;
                present.receive()?;
                hanging.resume()?;
                let mut last = 0;
                for _ in 0..SOME {
                    let number: u64 = present.receive()?.attribute("id").parse()?;
                    ensure!(last < number, "{number} arrived after {last}");
                    last = number;
                }
                present.close_and_receive_rest().map(drop)
            });
            stop.store(true, Ordering::Relaxed);
            sending.join().expect("no thread panics")?;
            moved
        })
    })
}

/// Both instances are unreachable for a moment, and then only the preferred one is reachable. The
/// other's node hangs until it is declared dead.
#[test]
fn contract_d2_stanzas_queued_for_another_instance_are_not_overtaken() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare_linked(3, SHORT_LEASE)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let other = cluster.leader()?;
        let (home, away) = ((other + 1) % 3, (other + 2) % 3);
        let mut sender = cluster[home].connect("far.example")?;
        let mut preferred = cluster[away].connect(DOMAIN)?;
        let _other = cluster[other].connect(DOMAIN)?;
        await_both(&cluster[home])?;
        let user = preferred.user_of(&mut sender)?;
        cluster[other].pause()?;
        cluster.links().isolate(home, Cut::Broken);
        let mut number = 0;
        let mut send = |sender: &mut Component| {
            number += 1;
            sender.send(&format!(
                "<message from='{user}' to='{DOMAIN}' id='{number}'/>"
            ))
        };
        for _ in 0..100 {
            send(&mut sender)?;
            thread::sleep(Duration::from_millis(2));
        }
        cluster.links().heal(home, away);
        cluster.links().heal(away, home);
        let mut last = 0;
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline {
            send(&mut sender)?;
            while let Some(stanza) = preferred.receive_within(Duration::from_millis(2))? {
                let number: u64 = stanza.attribute("id").parse()?;
                ensure!(last < number, "{number} arrived after {last}");
                last = number;
            }
        }
        ensure!(last > 200, "only {last} arrived");
        Ok(())
    })
}

/// Stanzas of many users are queued for an instance that does not read, when a second one connects.
#[test]
fn contract_r2_queued_stanzas_are_redistributed_by_user() -> Result<()> {
    simulate!();
    const USERS: usize = 64;
    const STANZAS: usize = 10_000;
    Cluster::start(3)?.run(|cluster| {
        let mut sender = cluster[0].connect("far.example")?;
        let mut first = cluster[1].connect(DOMAIN)?;
        let body = "x".repeat(2000);
        for number in 0..STANZAS {
            let user = number % USERS;
            sender.send(&format!(
                "<message from='{user}@far.example' to='{DOMAIN}' id='{number}'><body>{body}</body></message>"
            ))?;
        }
        let mut second = cluster[2].connect(DOMAIN)?;
        let mut moved = [false; USERS];
        let mut last = [None; USERS];
        let mut count = 0;
        // A user's stanzas at the second instance must be later than those at the first.
        let mut at_second = Vec::new();
        eventually("all that was sent", TIMEOUT, || {
            while let Some(stanza) = second.receive_within(Duration::from_millis(1))? {
                at_second.push(stanza.attribute("id").parse::<usize>()?);
                count += 1;
            }
            while let Some(stanza) = first.receive_within(Duration::from_millis(1))? {
                let number: usize = stanza.attribute("id").parse()?;
                last[number % USERS] = Some(number);
                count += 1;
            }
            ensure!(count == STANZAS, "{count}");
            Ok(())
        })?;
        for number in at_second {
            let user = number % USERS;
            ensure!(last[user] < Some(number), "user {user} came back to the first");
            moved[user] = true;
        }
        let moved = moved.iter().filter(|moved| **moved).count();
        ensure!((1..USERS).contains(&moved), "{moved} of {USERS} have moved");
        Ok(())
    })
}

/// One user's stanzas to a domain with instances on two nodes.
struct Scenario {
    history: Mutex<History>,
    /// The sender, chosen so that its stanzas go to the preferred instance.
    user: String,
    /// The sender's node, and the node of the preferred instance.
    nodes: (usize, usize),
    /// How many have reached the other instance.
    at_other: Mutex<usize>,
    is_over: AtomicBool,
}

/// Sends to a domain with two instances while `act` disturbs the preferred one. `act` returns the
/// preferred instance's current connection.
fn with_two_instances(
    act: impl FnOnce(&Cluster, &Scenario, Component) -> Result<Component>,
) -> Result<()> {
    let mut cluster = Cluster::prepare_linked(3, "")?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        // Neither end of the cut link is the leader, so that the cut affects only stanzas.
        let leader = cluster.leader()?;
        let nodes = ((leader + 1) % 3, (leader + 2) % 3);
        let mut sender = cluster[nodes.0].connect("far.example")?;
        let mut preferred = cluster[nodes.1].connect(DOMAIN)?;
        let other = cluster[leader].connect(DOMAIN)?;
        await_both(&cluster[nodes.0])?;
        let scenario = Scenario {
            history: Mutex::new(History::unordered()),
            user: preferred.user_of(&mut sender)?,
            nodes,
            at_other: Mutex::new(0),
            is_over: AtomicBool::new(false),
        };
        let (mut sender, mut errors) = sender.split();
        let (_other_sender, mut other) = other.split();
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let sending = scope.spawn(|| {
                let flow = (scenario.user.as_str(), DOMAIN);
                sender.keep_sending(flow, &scenario.history, WINDOW, &stop)
            });
            let bounced = scope.spawn(|| scenario.follow_errors(&mut errors));
            let followed = scope.spawn(|| scenario.follow_other(&mut other));
            let acted = act(cluster, &scenario, preferred);
            stop.store(true, Ordering::Relaxed);
            let finished = acted.and_then(|mut preferred| scenario.finish(&mut preferred));
            scenario.is_over.store(true, Ordering::Relaxed);
            let joined = [sending, bounced, followed].map(|thread| thread.join());
            // Report an ordering error in preference to the timeout that it causes.
            for outcome in joined {
                outcome.expect("no thread panics")?;
            }
            finished
        })?;
        scenario
            .history
            .into_inner()
            .verify(ReceiverStatus::Connected)
    })
}

/// Waits until `node` knows both instances.
fn await_both(node: &Node) -> Result<()> {
    eventually("both instances in the sender's table", TIMEOUT, || {
        let listed = node.query(&["components", "--domain", DOMAIN])?;
        let rows = listed["components"].as_array().map_or(0, Vec::len);
        ensure!(rows == 2, "{listed}");
        Ok(())
    })
}

impl Scenario {
    /// Receives [`SOME`] stanzas at the preferred instance.
    fn receive(&self, preferred: &mut Component) -> Result<()> {
        let stanzas: Result<Vec<_>> = (0..SOME).map(|_| preferred.receive()).collect();
        self.in_order(&stanzas?)
    }

    /// Records consecutive stanzas of one connection, and checks their order.
    fn in_order(&self, stanzas: &[Element]) -> Result<()> {
        let mut last = None;
        stanzas
            .iter()
            .try_for_each(|stanza| self.note(stanza, &mut last))
    }

    fn note(&self, stanza: &Element, last: &mut Option<u64>) -> Result<()> {
        let number = stanza.attribute("id").parse()?;
        ensure!(*last < Some(number), "{number} arrived after {last:?}");
        *last = Some(number);
        self.history.lock().delivered(number);
        Ok(())
    }

    fn receive_what_is_there(&self, preferred: &mut Component) -> Result<()> {
        let mut last = None;
        while let Some(stanza) = preferred.receive_within(Duration::from_millis(1))? {
            self.note(&stanza, &mut last)?;
        }
        Ok(())
    }

    /// Waits until [`SOME`] more stanzas have reached the other instance, and runs `work`
    /// meanwhile.
    fn await_other(&self, mut work: impl FnMut() -> Result<()>) -> Result<()> {
        let before = *self.at_other.lock();
        eventually("stanzas at the other instance", TIMEOUT, || {
            work()?;
            let arrived = *self.at_other.lock() - before;
            ensure!(arrived >= SOME, "only {arrived}");
            Ok(())
        })
    }

    fn follow_other(&self, other: &mut ComponentReceiver) -> Result<()> {
        let mut last = None;
        while !self.is_over.load(Ordering::Relaxed) {
            if let Some(stanza) = other.receive_within(Duration::from_millis(50))? {
                // The probes that chose the user have no id.
                if stanza.attribute("id").is_empty() {
                    continue;
                }
                self.note(&stanza, &mut last)?;
                *self.at_other.lock() += 1;
            }
        }
        Ok(())
    }

    fn follow_errors(&self, errors: &mut ComponentReceiver) -> Result<()> {
        while !self.is_over.load(Ordering::Relaxed) {
            if let Some(stanza) = errors.receive_within(Duration::from_millis(50))? {
                let (condition, _) = stanza.stanza_error().context("not an error")?;
                let number = stanza.attribute("id").parse()?;
                self.history.lock().bounced(number, condition);
            }
        }
        Ok(())
    }

    /// Receives until every stanza has an outcome.
    fn finish(&self, preferred: &mut Component) -> Result<()> {
        let mut last = None;
        eventually("an outcome for every stanza", TIMEOUT, || {
            while let Some(stanza) = preferred.receive_within(Duration::from_millis(50))? {
                self.note(&stanza, &mut last)?;
            }
            let outstanding = self.history.lock().outstanding();
            ensure!(outstanding == 0, "{outstanding} have none");
            Ok(())
        })
    }
}
