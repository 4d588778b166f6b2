//! Stanzas that a node had accepted from peers but not yet written to its components when it was
//! killed or hung (contract D1).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Component, ComponentReceiver, ComponentSender, Element, History, ReceiverStatus,
    SHORT_LEASE, TIMEOUT, eventually, http,
};

/// More than all buffers on the path can hold: sockets, the outbox, the link's window.
const MESSAGES: u64 = 3_000;
const BODY: usize = 16_000;

/// A node's lease is 10 s. A loaded machine may need longer to notice its expiry.
const LEASE_AND_MORE: Duration = Duration::from_secs(60);

#[test]
fn contract_d1_unwritten_stanzas_of_a_killed_node_bounce_once_from_the_senders_node() -> Result<()>
{
    simulate!();
    Cluster::start(3)?.run(|cluster| flood_and_kill(cluster)?.outcomes.verify())
}

/// Floods a component that does not read, and kills its node once all buffers are full.
fn flood_and_kill(cluster: &mut Cluster) -> Result<Flood> {
    let victim = (cluster.leader()? + 1) % 3;
    let mut flood = Flood::start(cluster, victim)?;
    thread::scope(|scope| {
        let sending = scope.spawn(|| flood.sender.send_all());
        flood.outcomes.wait_until_stuck(cluster, victim)?;
        cluster[victim].kill();
        // Stanzas in the socket count as delivered.
        flood.outcomes.receive_rest(&mut flood.stuck);
        flood.outcomes.await_bounces(&mut flood.bounces)?;
        sending.join().expect("no thread panics")
    })?;
    Ok(flood)
}

#[test]
fn contract_d1_a_hung_node_does_not_write_bounced_stanzas_when_it_comes_back() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let victim = (cluster.leader()? + 1) % 3;
        let mut flood = Flood::start(cluster, victim)?;
        thread::scope(|scope| {
            let sending = scope.spawn(|| flood.sender.send_all());
            flood.outcomes.wait_until_stuck(cluster, victim)?;
            cluster[victim].pause()?;
            cluster[(victim + 1) % 3].wait_until_forgotten("stuck.example", LEASE_AND_MORE)?;
            cluster[victim].resume()?;
            // It reads again, and may have lost its stream: a stanza was cut in half.
            scope.spawn(|| flood.outcomes.receive_rest(&mut flood.stuck));
            flood.outcomes.await_bounces(&mut flood.bounces)?;
            sending.join().expect("no thread panics")
        })?;
        flood.outcomes.verify()
    })
}

/// The receiver's access rule denies every second stanza, so that batches are split.
#[test]
fn contract_d1_l2_stanzas_that_passed_a_killed_nodes_access_rule_bounce_too() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(3)?;
    for node in cluster.iter() {
        let rules = "[acl]\nbob = [{user = \"bob\"}]\n\
                     [access]\nnot_bob = [{acl = \"bob\", value = \"deny\"}, {acl = \"all\", value = \"allow\"}]\n";
        node.edit(|text| text.replace("hold = ", "access = \"not_bob\"\nhold = "))?;
        node.edit(|text| text + rules)?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let flood = flood_and_kill(cluster)?;
        {
            let history = flood.outcomes.0.lock();
            let denied = history.bounces().get("not-allowed");
            ensure!(denied.is_some_and(|denied| *denied > 20), "{history}");
        }
        flood.outcomes.verify()
    })
}

/// The sender's node hangs until it is declared dead, and the receiver disconnects meanwhile.
#[test]
fn contract_d1_stanzas_from_a_node_declared_dead_bounce_when_it_comes_back() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare_linked(3, SHORT_LEASE)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let victim = (cluster.leader()? + 1) % 3;
        let sender = (victim + 1) % 3;
        let mut flood = Flood::start(cluster, victim)?;
        thread::scope(|scope| {
            let sending = scope.spawn(|| flood.sender.send_all());
            flood.outcomes.wait_until_stuck(cluster, victim)?;
            cluster[sender].pause()?;
            cluster[victim].wait_until_forgotten("flood.example", LEASE_AND_MORE)?;
            // It closes without reading, so only the stanzas already in its socket are delivered.
            flood.own.send("</stream:stream>")?;
            cluster[victim].wait_for_log("Component disconnected")?;
            flood.outcomes.receive_rest(&mut flood.stuck);
            cluster[sender].resume()?;
            flood.outcomes.await_bounces(&mut flood.bounces)?;
            sending.join().expect("no thread panics")
        })?;
        flood.outcomes.verify()
    })
}

/// A component that sends to one on another node, which does not read.
struct Flood {
    sender: Sending,
    outcomes: Arc<Outcomes>,
    bounces: ComponentReceiver,
    stuck: ComponentReceiver,
    own: ComponentSender,
}

struct Sending {
    socket: ComponentSender,
    outcomes: Arc<Outcomes>,
}

/// The outcomes of the messages.
#[derive(Default)]
struct Outcomes(Mutex<History>);

impl Flood {
    fn start(cluster: &Cluster, victim: usize) -> Result<Self> {
        let flood = cluster[(victim + 1) % 3].connect("flood.example")?;
        let stuck = cluster[victim].connect("stuck.example")?;
        let outcomes = Arc::<Outcomes>::default();
        let (socket, bounces) = Component::split(flood);
        let (own, stuck) = stuck.split();
        let sender = Sending {
            socket,
            outcomes: outcomes.clone(),
        };
        Ok(Self {
            sender,
            outcomes,
            bounces,
            stuck,
            own,
        })
    }
}

impl Sending {
    fn send_all(&mut self) -> Result<()> {
        let body = "z".repeat(BODY);
        let mut users = ["alice", "bob"].into_iter().cycle();
        (0..MESSAGES).try_for_each(|_| {
            let (id, user) = (self.outcomes.0.lock().send(), users.next().unwrap_or_default());
            self.socket.send(&format!(
                "<message from='{user}@flood.example' to='stuck.example' id='{id}'><body>{body}</body></message>"
            ))
        })
    }
}

impl Outcomes {
    /// Waits until neither the sender nor the link has made progress for a while.
    fn wait_until_stuck(&self, cluster: &Cluster, victim: usize) -> Result<()> {
        let http = cluster[(victim + 1) % 3].config().http;
        let mut before = None;
        eventually("the sender is held up", TIMEOUT, || {
            thread::sleep(Duration::from_millis(500));
            let (_, page) = http::get(http, "/metrics")?;
            let held = page
                .lines()
                .filter(|line| line.starts_with("switchyard_link_held_bytes"))
                .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
                .max();
            let now = (self.0.lock().sent(), held.context("no such metric")?);
            ensure!(now.0 < MESSAGES, "everything is buffered");
            let stuck = now.1 > 500_000 && before == Some(now);
            before = Some(now);
            ensure!(stuck, "messages sent and bytes held: {now:?}");
            Ok(())
        })
    }

    /// Records deliveries until the stream ends or goes quiet.
    fn receive_rest(&self, stuck: &mut ComponentReceiver) {
        while let Ok(Some(stanza)) = stuck.receive_within(Duration::from_secs(3)) {
            if let Ok(number) = stanza.attribute("id").parse() {
                self.0.lock().delivered(number);
            }
        }
    }

    /// Reads bounces until every message has an outcome.
    fn await_bounces(&self, bounces: &mut ComponentReceiver) -> Result<()> {
        let take = |stanza: Element| {
            let (condition, _) = stanza.stanza_error().context("not an error")?;
            let number = stanza.attribute("id").parse()?;
            self.0.lock().bounced(number, condition);
            Ok(())
        };
        bounces.receive_until(LEASE_AND_MORE, take, || {
            let history = self.0.lock();
            ensure!(
                history.sent() == MESSAGES && history.outstanding() == 0,
                "{history}"
            );
            Ok(())
        })
    }

    /// The component did not read, so everything that had been written was confirmed: no outcome is
    /// undecidable.
    fn verify(&self) -> Result<()> {
        let history = self.0.lock();
        eprintln!("{history}");
        let lost = history.bounces().get("remote-server-timeout");
        ensure!(lost.is_some_and(|lost| *lost > 20), "{history}");
        history.verify(ReceiverStatus::Connected)
    }
}
