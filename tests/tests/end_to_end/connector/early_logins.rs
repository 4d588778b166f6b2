//! Components that start before the server or the nodes (contract S1, U8).

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::client::{HEADER, handshake, reason};
use switchyard_tests::os::{Instant, TcpStream, thread};
use switchyard_tests::{Cluster, Component, Host, HostFailure, SECRET, StreamReader};

use super::fixture::{Connector, add_listener, start};
use crate::simulated::simulated;

const LIMIT: Duration = Duration::from_secs(25);

/// How a library logs in. Each retries a refused connection, and waits for a header for any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Library {
    /// It reconnects a second after a stream error. If `<handshake/>` takes two seconds, it keeps
    /// its socket and never goes online.
    XmppJs,
    /// It has no timer, and exits when it is disconnected.
    Slidge,
}

impl Library {
    /// Returns the stream once the component is online.
    fn log_in(self, address: SocketAddr, domain: &str) -> Result<StreamReader> {
        let began = Instant::now();
        loop {
            ensure!(began.elapsed() < LIMIT, "{self:?} is not online");
            if let Ok(mut socket) = TcpStream::connect(address) {
                let mut stream = StreamReader::new(socket.try_clone()?);
                socket.write_all(format!("{HEADER} version='1.0' to='{domain}'>").as_bytes())?;
                let header = stream.header(LIMIT)?;
                socket.write_all(handshake(header.attribute("id"), SECRET).as_bytes())?;
                let response = stream.element(match self {
                    Self::XmppJs => Duration::from_secs(2),
                    Self::Slidge => LIMIT,
                })?;
                let response = response.with_context(|| format!("{self:?} has timed out"))?;
                if response.name == "handshake" {
                    return Ok(stream);
                }
                ensure!(self == Self::XmppJs, "{self:?}: {}", reason(&response));
            }
            thread::sleep(Duration::from_secs(1));
        }
    }
}

/// Starts the `components`, and runs `come_up` after `delay`. All must be online soon afterwards.
fn start_early(
    components: &[(Library, SocketAddr, &str)],
    delay: Duration,
    come_up: impl FnOnce() -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        let logins: Vec<_> = (components.iter())
            .map(|&(library, address, domain)| scope.spawn(move || library.log_in(address, domain)))
            .collect();
        thread::sleep(delay);
        ensure!(
            !logins.iter().any(|it| it.is_finished()),
            "a login has ended"
        );
        come_up()?;
        let began = Instant::now();
        for login in logins {
            login.join().ok().context("a login has panicked")??;
        }
        ensure!(began.elapsed().as_secs() < 4, "{:?}", began.elapsed());
        Ok(())
    })
}

#[test]
fn contract_u8_components_that_start_before_the_server_go_online() -> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        host.fail(HostFailure::Down);
        let domains = ["a.host.test", "b.host.test", "c.host.test", "d.host.test"];
        let uplinks = domains.map(|it| host.uplink(it) + "required = true\n");
        start(1, &uplinks.concat())?.run(|cluster| {
            let (node, connector) = (cluster[0].config().spare, Connector::to(cluster, &[0])?);
            let components = [
                (Library::XmppJs, node, domains[0]),
                (Library::Slidge, node, domains[1]),
                (Library::XmppJs, connector.address(), domains[2]),
                (Library::Slidge, connector.address(), domains[3]),
            ];
            start_early(&components, Duration::from_secs(8), || {
                host.fail(HostFailure::None);
                Ok(())
            })
        })
    })
}

#[test]
fn contract_s1_components_that_start_before_the_nodes_go_online() -> Result<()> {
    simulated(|| {
        // The first node has no quorum for this long, when it first starts and after a restart.
        for alone_ms in [0, 1500, 2500, 3500, 8000] {
            let mut cluster = Cluster::prepare(3)?;
            add_listener(&mut cluster, "")?;
            let (node, connector) = (cluster[0].config().spare, Connector::to(&cluster, &[0, 1])?);
            let components = [
                (Library::XmppJs, node, "a.test"),
                (Library::XmppJs, connector.address(), "b.test"),
                (Library::Slidge, connector.address(), "c.test"),
            ];
            for _ in 0..2 {
                start_early(&components, Duration::from_secs(3), || {
                    cluster[0].start()?;
                    thread::sleep(Duration::from_millis(alone_ms));
                    cluster.start_all()
                })
                .with_context(|| format!("alone for {alone_ms} ms"))?;
                for domain in ["a.test", "b.test", "c.test"] {
                    cluster[0].wait_until_forgotten(domain, LIMIT)?;
                }
                cluster.iter_mut().for_each(|node| node.kill());
            }
        }
        Ok(())
    })
}

#[test]
fn contract_r6_a_connector_waits_for_a_quorum_unless_its_node_accepts_locally() -> Result<()> {
    simulated(|| {
        for policy in ["refuse", "accept_local"] {
            start(2, &format!("[registry]\non_no_quorum = '{policy}'"))?.run(|cluster| {
                let connector = Connector::to(cluster, &[0])?;
                cluster[1].kill();
                thread::sleep(Duration::from_secs(3));
                if policy == "accept_local" {
                    return Component::connect(connector.address(), "a.test").map(drop);
                }
                let component = (Library::XmppJs, connector.address(), "a.test");
                start_early(&[component], Duration::from_secs(3), || cluster.start_all())
            })?;
        }
        Ok(())
    })
}
