//! Notifications for a service manager whose socket is in the abstract namespace.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use switchyard_tests::{Cluster, Connector, Listener, TIMEOUT, switchyard};

/// Binds a socket whose name is as unique as `directory`. Returns it with its `NOTIFY_SOCKET`.
fn bind(directory: &Path) -> Result<(UnixDatagram, String)> {
    let name = directory.display().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok((socket, format!("@{name}")))
}

fn receive(socket: &UnixDatagram, expected: &'static str) -> Result<()> {
    let mut buffer = [0; 1024];
    loop {
        let length = socket.recv(&mut buffer).context(expected)?;
        if &buffer[..length] == expected.as_bytes() {
            return Ok(());
        }
    }
}

#[test]
fn contract_a4_a_node_notifies_an_abstract_socket() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let (socket, name) = bind(cluster.dir())?;
        cluster[0].run_by(vec!["env".into(), format!("NOTIFY_SOCKET={name}")]);
        cluster[0].start()?;
        receive(&socket, "READY=1\n")
    })
}

#[test]
fn a_connector_notifies_an_abstract_socket() -> Result<()> {
    Cluster::start(1)?.run(|cluster| {
        let (socket, name) = bind(cluster.dir())?;
        let mut unit = Command::new(switchyard()?);
        unit.env("NOTIFY_SOCKET", name);
        let _connector = Connector::run(unit, [cluster[0].listener(Listener::Disconnect)], &[])?;
        receive(&socket, "READY=1\n")
    })
}
