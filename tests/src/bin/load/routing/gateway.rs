//! The set-up of the gateway guide: a declared room service behind a connector with TLS, and users
//! behind an uplink. Users join rooms and write to them, and the service sends each message back.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use memchr::memmem::Finder;
use serde_json::json;
use switchyard_tests::{Cluster, PortBlock, SECRET, TIMEOUT, TestCa, eventually, http, switchyard};
use tokio::runtime::Runtime;

use super::endpoint::{Endpoint, Incoming};
use super::flow::Pacing;
use super::report::{Report, Sample};
use super::system_calls::SystemCalls;
use super::topology::{Topology, connect, uplink_node};
use super::workload::{ROOM_SERVICE, Script, occupant};
use super::{WARM_UP, mock_server};
use crate::args::Load;
use crate::{pinning, usage};

const MUC: &str = "http://jabber.org/protocol/muc";
/// What a client adds to each presence.
const PRESENCE: &str = "<show>away</show><priority>0</priority>\
    <c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='https://client.example' \
    ver='QgayPKawpkPSDYmwT/WM94uAlu0='/><x xmlns='vcard-temp:x:update'>\
    <photo>01b87fcd030b72895ff8e88db57ec525450f000d</photo></x>";
const JOINS_IN_FLIGHT: u64 = 1000;
const POLL: Duration = Duration::from_micros(200);

/// What one side has received.
#[derive(Default)]
struct Received {
    presences: AtomicU64,
    messages: AtomicU64,
}

struct Side {
    endpoint: Endpoint,
    received: Arc<Received>,
}

/// A running `switchyard connect`.
struct Connector(Child);

/// Runs the workload with `joins` recorded joins, and prints the result.
pub(crate) fn measure(load: &Load, joins: u64, runtime: &Runtime) -> Result<()> {
    ensure!(
        joins > 0
            && load.nodes != Some(0)
            && ![Some(load.seconds), load.window, load.rate].contains(&Some(0)),
        "--gateway, --nodes, --seconds, --window and --rate must be at least 1"
    );
    let service = [ROOM_SERVICE.to_owned()];
    if let Some(server) = load.server {
        let users = [super::workload::destination(0)];
        let topology = Topology {
            name: format!("server at {}", server.address),
            pids: vec![server.pid],
            metrics: Vec::new(),
            senders: connect(runtime, &users, |_| server.address)?,
            receivers: connect(runtime, &service, |_| server.address)?,
        };
        return run(load, joins, &topology);
    }
    let (nodes, dir) = (load.nodes.unwrap_or(1), tempfile::tempdir()?);
    Cluster::prepare(nodes)?.run(|cluster| {
        let uplink = start(cluster, dir.path(), &load.listener_key)?;
        // With several nodes, each stanza crosses a link.
        let node = cluster[(uplink_node(cluster)? + 1) % nodes].config().spare;
        let ports = PortBlock::reserve()?;
        let connector = Connector::start(ports.address(0), node, dir.path())?;
        let copy = || {
            eventually("the connector", TIMEOUT, || {
                connect(runtime, &service, |_| ports.address(0))
            })
        };
        let mut receivers = copy()?;
        if load.takeover {
            receivers.extend(copy()?);
        }
        let topology = Topology {
            name: format!("{nodes} node(s) and a connector"),
            pids: [crate::pids(cluster), vec![connector.0.id()]].concat(),
            metrics: cluster.iter().map(|node| node.config().http).collect(),
            senders: vec![uplink],
            receivers,
        };
        run(load, joins, &topology)
    })
}

/// Declares the service, and returns the server's end of its uplink.
fn start(cluster: &mut Cluster, dir: &Path, keys: &[String]) -> Result<TcpStream> {
    let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (address, certificate) = (
        server.local_addr()?,
        TestCa::new(dir, "ca")?.issue("node", &["127.0.0.1"])?,
    );
    for node in cluster.iter_mut() {
        node.configure(|config| {
            config.more = format!(
                "\n[[listen.component]]\nip_address = '{}'\nport = {}\n\
                 tls.verify_mode = 'none'\ntls.certfile = {certificate:?}\n\
                 [[component]]\ndomain = '{ROOM_SERVICE}'\npassword = '{SECRET}'\nserver = '{address}'\n{}\n",
                config.spare.ip(),
                config.spare.port(),
                keys.join("\n"),
            );
        })?;
    }
    let accepting = thread::spawn(move || mock_server::accept(&server));
    cluster.start_all()?;
    accepting.join().expect("no thread panics")
}

fn run(load: &Load, joins: u64, topology: &Topology) -> Result<()> {
    // A takeover is about elapsed time, so it may use every CPU.
    if !load.no_pin && !load.takeover {
        pinning::pin(&topology.pids)?;
    }
    let users = Side::users(&topology.senders[0])?;
    let service = Side::service(&topology.receivers[0], joins)?;
    // The standby reads from the start, because it would hang if it left a ping open.
    let standby = topology.receivers.get(1);
    let standby = standby.map(|it| Side::service(it, joins)).transpose()?;
    let resident = usage::memory_kib(&topology.pids[..1])?;
    for first in (0..joins).step_by(JOINS_IN_FLIGHT as usize) {
        let end = joins.min(first + JOINS_IN_FLIGHT);
        let presences = (first..end).map(|it| {
            let (user, room, nick) = occupant(it, joins);
            format!("<presence from='{user}' to='{room}/{nick}' id='{it:x}'>{PRESENCE}<x xmlns='{MUC}'/></presence>")
        });
        users.endpoint.send(presences.collect::<String>().into())?;
        wait_for(&users.received.presences, end, [&users, &service])?;
    }
    let is_recorded = !load.listener_key.iter().any(|it| it == "rejoin = false");
    for node in topology.metrics.iter().filter(|_| is_recorded) {
        eventually("every join to be recorded", TIMEOUT, || {
            let recorded = http::metric(*node, "switchyard_room_joins")?;
            ensure!(recorded == joins, "{recorded} of {joins}");
            Ok(())
        })?;
    }
    if let Some(standby) = standby {
        return take_over(load, topology, joins, [users, service, standby], resident);
    }
    let report = chat(load, joins, topology, [&users, &service])?;
    match load.json {
        true => println!("{}", report.json()),
        false => println!("{}, a gateway with {joins} joins, {report}", topology.name),
    }
    Ok(())
}

/// Sends messages, and checks that each comes back. Both directions count as stanzas.
fn chat(load: &Load, joins: u64, topology: &Topology, sides: [&Side; 2]) -> Result<Report> {
    let (script, [users, service]) = (Script::gateway(joins, false), sides);
    let (start, window, mut sent) = (Instant::now(), load.window(), 0);
    let returned = &users.received.messages;
    let mut send_for = |time: Duration| {
        let end = Instant::now() + time;
        while Instant::now() < end {
            let limit = match load.rate {
                Some(rate) => {
                    let due = Duration::from_secs_f64(2.0 * sent as f64 / rate as f64);
                    thread::sleep(due.saturating_sub(start.elapsed()));
                    1
                }
                None => {
                    wait_for(
                        returned,
                        (sent + window.div_ceil(8)).saturating_sub(window),
                        sides,
                    )?;
                    window - (sent - returned.load(Relaxed))
                }
            };
            let (count, bytes) = script.next(sent, limit);
            sent += count;
            users.endpoint.send(bytes.to_vec())?;
        }
        Sample::take(topology, || {
            returned.load(Relaxed) + service.received.messages.load(Relaxed)
        })
    };
    let before = send_for(WARM_UP)?;
    let calls = SystemCalls::start(load, &topology.pids)?;
    let after = send_for(Duration::from_secs(load.seconds))?;
    wait_for(returned, sent, sides)?;
    let counts = sides.map(|it| it.received.messages.load(Relaxed));
    ensure!(
        counts == [sent; 2],
        "{sent} messages were sent, and {counts:?} arrived"
    );
    let mut report = Report::between(
        &before,
        &after,
        load.rate.map_or(Pacing::Window(window), Pacing::Rate),
    )?;
    report.system_calls_per_second = calls.map(SystemCalls::per_second).transpose()?;
    Ok(report)
}

/// Kills the service, and waits until its standby has accepted every join. `resident` is the memory
/// of the first node without joins.
fn take_over(
    load: &Load,
    topology: &Topology,
    joins: u64,
    [users, service, standby]: [Side; 3],
    resident: u64,
) -> Result<()> {
    let growth = |kib: u64| kib.saturating_sub(resident) / 1024;
    let recorded = growth(usage::memory_kib(&topology.pids[..1])?);
    let charged = http::metric(topology.metrics[0], "switchyard_room_record_bytes")? >> 20;
    let (start, cpu) = (Instant::now(), usage::cpu_time(&topology.pids)?);
    service.endpoint.kill()?;
    wait_for(&users.received.presences, 2 * joins, [&users, &standby])?;
    let (elapsed, cpu) = (start.elapsed(), usage::cpu_time(&topology.pids)? - cpu);
    let replayed = standby.received.presences.load(Relaxed);
    ensure!(replayed == joins, "{replayed} replays for {joins} joins");
    let peaks = topology.pids[..topology.metrics.len()]
        .iter()
        .map(|it| usage::peak_kib(*it));
    let peak = growth(
        peaks
            .collect::<Result<Vec<_>>>()?
            .into_iter()
            .max()
            .unwrap_or(0),
    );
    if load.json {
        let (seconds, cpu) = (elapsed.as_secs_f64(), cpu.as_secs_f64());
        println!(
            "{}",
            json!({ "takeover_seconds": seconds, "takeover_cpu_seconds": cpu })
        );
        return Ok(());
    }
    println!(
        "{}: {joins} joins replayed in {elapsed:.2?}, with {cpu:.2?} of CPU time; {charged} MiB charged, \
         a node grew by {recorded} MiB, and by {peak} MiB in the takeover",
        topology.name
    );
    Ok(())
}

/// Waits until `count` reaches `wanted`, for as long as it grows.
fn wait_for(count: &AtomicU64, wanted: u64, sides: [&Side; 2]) -> Result<()> {
    let (mut last, mut progressed) = (0, Instant::now());
    loop {
        sides.iter().try_for_each(|it| it.endpoint.check())?;
        match count.load(Relaxed) {
            now if now >= wanted => return Ok(()),
            now if now > last => (last, progressed) = (now, Instant::now()),
            _ => ensure!(
                progressed.elapsed() < TIMEOUT,
                "{last} of {wanted} stanzas arrived"
            ),
        }
        thread::sleep(POLL);
    }
}

impl Side {
    /// The users' server, which also returns the uplink's probes.
    fn users(socket: &TcpStream) -> Result<Self> {
        Self::start(socket, |stanza, output| {
            if stanza.name == b"message" && stanza.head.ends_with(b"/") {
                // A session check (contract J6) is empty too, and goes to its user.
                if stanza.attribute("type") != "groupchat" {
                    output.extend_from_slice(stanza.xml);
                }
                return false;
            }
            true
        })
    }

    /// A room service that accepts each join, sends a message for each message, and replies to requests.
    /// It has every room, and refuses self-pings as if it had forgotten the occupants.
    fn service(socket: &TcpStream, joins: u64) -> Result<Self> {
        let (script, mut sent) = (Script::gateway(joins, true), 0);
        Self::start(socket, move |stanza, output| {
            let response = match stanza.name {
                b"message" => {
                    output.extend_from_slice(script.next(sent, 1).1);
                    sent += 1;
                    return true;
                }
                b"presence" => format!(
                    "<presence {}><x xmlns='{MUC}#user'><item affiliation='none' role='participant'/>\
                     <status code='110'/></x></presence>",
                    stanza.reversed()
                ),
                _ if stanza.attribute("to").contains('/') => format!(
                    "<iq type='error' id='{}' {}><error type='cancel'>\
                     <not-acceptable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></iq>",
                    stanza.attribute("id"),
                    stanza.reversed()
                ),
                _ => format!(
                    "<iq type='result' id='{}' {}/>",
                    stanza.attribute("id"),
                    stanza.reversed()
                ),
            };
            output.extend_from_slice(response.as_bytes());
            stanza.name == b"presence"
        })
    }

    /// `react` returns whether the stanza belongs to the workload.
    fn start(
        socket: &TcpStream,
        mut react: impl FnMut(&Incoming<'_>, &mut Vec<u8>) -> bool + Send + 'static,
    ) -> Result<Self> {
        let received = Arc::<Received>::default();
        let (counts, error) = (Arc::clone(&received), Finder::new("error"));
        let endpoint = Endpoint::start(socket, move |stanza, output| {
            let is_removal = stanza.name == b"presence" && !stanza.attribute("type").is_empty();
            if is_removal || error.find(stanza.head).is_some() {
                bail!("unexpected: {}", stanza.xml.escape_ascii());
            }
            let count = match stanza.name {
                b"presence" => &counts.presences,
                _ => &counts.messages,
            };
            count.fetch_add(react(stanza, output).into(), Relaxed);
            Ok(())
        })?;
        Ok(Self { endpoint, received })
    }
}

impl Connector {
    fn start(listen: SocketAddr, node: SocketAddr, dir: &Path) -> Result<Self> {
        fs::write(dir.join("secret"), SECRET)?;
        let (listen, node) = (listen.to_string(), node.to_string());
        let child = Command::new(switchyard()?)
            .args(["connect", "--listen", &listen, "--node", &node])
            .args(["--password-file", "secret", "--ca", "ca.pem"])
            .current_dir(dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self(child))
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
