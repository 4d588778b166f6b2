//! A node acknowledges the stanzas of a server that has `mod_switchyard` (contract U15).

pub(crate) mod server;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use rustix::process::Signal;
use switchyard_listener::system::TcpListener;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{self, Machine};
use switchyard_tests::{Cluster, Component, Connector, Element, Host, SECRET, TIMEOUT, eventually};

use self::server::{Conflict, Settings, Stanza, Users};
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";
const USER: &str = "romeo@host.test";
const SECOND: Duration = Duration::from_secs(1);
const HOLD: Duration = Duration::from_secs(15);
/// Users write this many messages, 100 a second.
const MESSAGES: u32 = 2400;

/// The messages whose sender has got an error, from the server or from a node.
#[derive(Default)]
struct Bounced(Vec<u32>);

impl Users for Bounced {
    fn receive(&mut self, stanza: &Element) -> bool {
        if stanza.stanza_error().is_some() {
            self.0.extend(stanza.attribute("id").parse::<u32>());
        }
        true
    }

    fn bounce(&mut self, stanza: &Stanza) {
        self.0.extend(stanza.id.parse::<u32>());
    }
}

/// Prosody with `kick_old` and the module, and one user.
#[derive(Clone)]
struct Server {
    address: SocketAddr,
    model: Arc<Mutex<server::Server<Bounced>>>,
}

impl Server {
    fn start() -> Result<Self> {
        let settings = Settings {
            domain: GATEWAY,
            secret: SECRET,
            conflict: Conflict::KickOld,
            has_module: true,
        };
        simulation::block_on(async {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0).into()).await?;
            Ok(Self {
                address: listener.local_addr()?,
                model: server::start(listener, settings, Bounced::default()),
            })
        })
    }

    fn send(&self, id: u32) {
        self.model.lock().send(Stanza {
            name: "message",
            from: USER.to_owned(),
            to: GATEWAY.to_owned(),
            id: id.to_string(),
            kind: "",
            content: String::new(),
        });
    }

    fn unacknowledged(&self) -> usize {
        self.model.lock().unacknowledged()
    }

    fn bounced(&self) -> Vec<u32> {
        self.model.lock().users.0.clone()
    }
}

/// What happens to the node that has the uplink.
#[derive(Debug, Clone, Copy)]
enum Event {
    Killed,
    Frozen,
    PoweredOff,
    CutOff,
    CutFromPeers,
    CutFromServer,
    Drained,
    Stopped,
}

impl Event {
    fn begin(self, cluster: &mut Cluster, node: usize) -> Result<()> {
        let machine = Machine::named(cluster[node].name());
        let peers = [1, 2].map(|it| Machine::named(cluster[(node + it) % 3].name()));
        let cut = |others: &[Machine]| {
            for other in others {
                simulation::network().cut(machine.id(), other.id());
                simulation::network().cut(other.id(), machine.id());
            }
        };
        match self {
            Self::Killed => cluster[node].kill(),
            Self::Frozen => cluster[node].pause()?,
            Self::PoweredOff => {
                machine.power_off();
                cluster[node].kill();
            }
            Self::CutOff => cut(&[peers[0], peers[1], Machine::current()]),
            Self::CutFromPeers => cut(&peers),
            Self::CutFromServer => cut(&[Machine::current()]),
            Self::Drained => {
                let drained = cluster[node].cluster(&["drain", cluster[node].name()])?;
                ensure!(drained.code == 0, "{drained:?}");
            }
            Self::Stopped => cluster[node].signal(Signal::TERM)?,
        }
        Ok(())
    }

    /// Lets the node deliver whatever it still has.
    fn end(self, cluster: &mut Cluster, node: usize) -> Result<()> {
        simulation::network().heal_all();
        match self {
            Self::Frozen => cluster[node].resume(),
            Self::Stopped => cluster[node].wait_exit().map(drop),
            _ => Ok(()),
        }
    }
}

fn start(nodes: usize, server: &Server) -> Result<Cluster> {
    start_with(nodes, server, "")
}

fn start_with(nodes: usize, server: &Server, more: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\n\
                 password = '{SECRET}'\nhold = {}\n\
                 [[uplink]]\nserver = '{}'\ndomains = ['{GATEWAY}']\npassword = '{SECRET}'\n{more}",
                HOLD.as_millis(),
                server.address
            );
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn message_ids(stanzas: &[Element]) -> Result<Vec<u32>> {
    let messages = stanzas.iter().filter(|it| it.name == "message");
    messages.map(|it| Ok(it.attribute("id").parse()?)).collect()
}

fn receive_for(gateway: &mut Component, time: Duration) -> Result<Vec<Element>> {
    let (since, mut received) = (Instant::now(), Vec::new());
    while since.elapsed() < time {
        received.extend(gateway.receive_within(SECOND / 10)?);
    }
    Ok(received)
}

/// Causes `event` while users write, and passes the messages that have arrived and those that have
/// bounced to `check`. The seed decides whether the gateway restarts meanwhile, and whether its
/// connector starts on the node that has the uplink.
fn write_during(event: Event, check: fn(&[u32], &[u32]) -> Result<()>) -> Result<()> {
    let variants = [(true, 0), (false, 1), (true, 1), (false, 0)];
    let (restarts_gateway, first) = variants[(simulation::seed() % 4) as usize];
    let server = Server::start()?;
    let outcome = start(3, &server)?.run(|cluster| {
        let old = holder(cluster)?;
        let connector = Connector::to(cluster, &[first, 2].map(|it| (old + it) % 3))?;
        let mut gateway = connector.connect(GATEWAY)?;
        let users = server.clone();
        thread::spawn(move || {
            for id in 0..MESSAGES {
                users.send(id);
                if id % 10 == 9 {
                    users.model.lock().request_ack();
                }
                thread::sleep(SECOND / 100);
            }
        });
        let mut received = receive_for(&mut gateway, 2 * SECOND)?;
        if restarts_gateway {
            received.extend(gateway.close_and_receive_rest()?);
            thread::sleep(3 * SECOND);
            event.begin(cluster, old)?;
            thread::sleep(2 * SECOND);
            gateway = connector.connect(GATEWAY)?;
        } else {
            event.begin(cluster, old)?;
        }
        received.extend(receive_for(&mut gateway, 25 * SECOND)?);
        let has_moved = server.model.lock().accepted() > 1;
        ensure!(has_moved, "the uplink has not moved");
        let (arrived, bounced) = (message_ids(&received)?, server.bounced());
        check(&arrived, &bounced).context("before the node returned")?;
        event.end(cluster, old)?;
        received.extend(receive_for(&mut gateway, 20 * SECOND)?);
        ensure!(server.unacknowledged() == 0);
        check(&message_ids(&received)?, &server.bounced())
    });
    outcome.with_context(|| format!("{event:?}, restarts_gateway: {restarts_gateway}"))
}

fn has_no_loss_or_duplicate(arrived: &[u32], bounced: &[u32]) -> Result<()> {
    let distinct = BTreeSet::from_iter(arrived);
    ensure!(distinct.len() == arrived.len(), "a message arrived twice");
    let is_lost = |id: &u32| !distinct.contains(id) && !bounced.contains(id);
    let lost = Vec::from_iter((0..MESSAGES).filter(is_lost));
    ensure!(lost.is_empty(), "lost: {lost:?}");
    // Those of the first second were acknowledged, and those of the last follow the failover.
    let undisturbed = |id: &&u32| !(100..MESSAGES - 100).contains(*id);
    let needless = Vec::from_iter(bounced.iter().filter(undisturbed));
    ensure!(needless.is_empty(), "bounced: {needless:?}");
    Ok(())
}

fn survives(event: Event) -> Result<()> {
    simulated_seeds(2, || write_during(event, has_no_loss_or_duplicate))
}

#[test]
fn contract_u15_a_killed_holder_loses_no_message() -> Result<()> {
    survives(Event::Killed)
}

#[test]
fn contract_u15_a_frozen_holder_loses_no_message() -> Result<()> {
    survives(Event::Frozen)
}

#[test]
fn contract_u15_a_holder_without_power_loses_no_message() -> Result<()> {
    survives(Event::PoweredOff)
}

#[test]
fn contract_u15_a_holder_that_is_cut_off_loses_no_message() -> Result<()> {
    survives(Event::CutOff)
}

#[test]
fn contract_u15_a_holder_that_is_cut_from_its_peers_loses_no_message() -> Result<()> {
    survives(Event::CutFromPeers)
}

#[test]
fn contract_u15_a_holder_that_is_cut_from_the_server_loses_no_message() -> Result<()> {
    survives(Event::CutFromServer)
}

fn moves_unnoticed(event: Event) -> Result<()> {
    let check = |arrived: &[u32], bounced: &[u32]| {
        // What waits for a restarting gateway on the old node bounces, and does not arrive too.
        let has_restarted = simulation::seed().is_multiple_of(2);
        let is_expected = |id| has_restarted && (190..560).contains(id) && !arrived.contains(id);
        ensure!(bounced.iter().all(is_expected), "bounced: {bounced:?}");
        has_no_loss_or_duplicate(arrived, bounced)
    };
    simulated_seeds(2, || write_during(event, check))
}

#[test]
fn contract_b4_u15_a_drain_bounces_only_what_waits() -> Result<()> {
    moves_unnoticed(Event::Drained)
}

#[test]
fn contract_b4_u15_a_stop_bounces_only_what_waits() -> Result<()> {
    moves_unnoticed(Event::Stopped)
}

#[test]
fn contract_u15_a_waiting_stanza_is_acknowledged_after_its_bounce() -> Result<()> {
    simulated(|| {
        let server = Server::start()?;
        start(1, &server)?.run(|cluster| {
            holder(cluster)?;
            Component::connect(cluster[0].config().spare, GATEWAY)?.close()?;
            let since = Instant::now();
            server.send(0);
            server.model.lock().request_ack();
            while server.unacknowledged() == 1 && since.elapsed() < 2 * HOLD {
                thread::sleep(SECOND / 100);
            }
            ensure!(server.unacknowledged() == 0 && server.bounced() == [0]);
            ensure!(since.elapsed() > HOLD - SECOND, "{:?}", since.elapsed());
            Ok(())
        })
    })
}

#[test]
fn contract_u15_the_last_node_acknowledges_what_it_has_delivered_before_it_closes() -> Result<()> {
    simulated(|| {
        let server = Server::start()?;
        start(1, &server)?.run(|cluster| {
            holder(cluster)?;
            let mut gateway = cluster[0].connect(GATEWAY)?;
            server.send(0);
            ensure!(gateway.receive()?.attribute("id") == "0" && server.unacknowledged() == 1);
            cluster[0].terminate()?;
            ensure!(!server.model.lock().is_connected());
            ensure!(server.bounced().is_empty());
            Ok(())
        })
    })
}

#[test]
fn contract_a9_u15_every_node_shows_whether_an_uplink_is_acknowledged() -> Result<()> {
    const OTHER: &str = "other.host.test";
    simulated(|| {
        let (server, plain) = (Server::start()?, Host::start("")?);
        start_with(3, &server, &plain.uplink(OTHER))?.run(|cluster| {
            let _components = [cluster[0].connect(GATEWAY)?, cluster[0].connect(OTHER)?];
            for node in &cluster[..] {
                eventually("both uplinks", TIMEOUT, || {
                    let table = node.switchyard(&["status"])?.stdout;
                    let rows = node.query(&["status"])?;
                    let rows = rows["domains"].as_array().context("no domains")?;
                    for (domain, cell) in [(GATEWAY, " acked "), (OTHER, " open ")] {
                        let line = table.lines().find(|it| it.starts_with(domain));
                        ensure!(line.is_some_and(|it| it.contains(cell)), "{table}");
                        let row = rows.iter().find(|it| it["domain"] == domain);
                        let row = row.context("no row")?;
                        ensure!(row["uplink"] == "open", "{row}");
                        ensure!(row["uplink_acknowledged"] == (domain == GATEWAY), "{row}");
                    }
                    Ok(())
                })?;
            }
            Ok(())
        })
    })
}
