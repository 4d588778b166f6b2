//! The `switchyard connect` processes, and the network between them and the nodes.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Result;
use socket2::SockRef;
use switchyard_tests::{PortBlock, SECRET, switchyard};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::people::Listeners;
use super::policy::Policy;
use super::wire::{dial, drop_packets, new_source};

/// One connector for each policy. Each prefers another node.
pub(crate) struct Connectors {
    pub(crate) all: Vec<Connector>,
    /// The node that exchanges no packets with the connectors.
    severed: watch::Sender<Option<usize>>,
}

pub(crate) struct Connector {
    pub(crate) address: SocketAddr,
    pub(crate) log: PathBuf,
    process: Child,
    _ports: PortBlock,
}

impl Connectors {
    pub(crate) fn start(
        dir: &Path,
        shared: &[(Policy, Listeners)],
        runtime: &Runtime,
    ) -> Result<Self> {
        let severed = watch::Sender::new(None);
        let secret = dir.join("components.secret");
        fs::write(&secret, SECRET)?;
        let mut all = Vec::new();
        for (number, (policy, listeners)) in shared.iter().enumerate() {
            let ports = PortBlock::reserve()?;
            let address = ports.address(0);
            let log = dir.join(format!("connector{number}-{}.log", policy.name()));
            let source = new_source();
            let mut command = Command::new(switchyard()?);
            command.args(["connect", "--listen", &address.to_string()]);
            command.arg("--password-file").arg(&secret);
            for node in (0..listeners.len()).map(|it| (number + it) % listeners.len()) {
                let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
                command.args(["--node", &listener.local_addr()?.to_string()]);
                runtime.spawn(accept(
                    listener,
                    node,
                    (source, listeners[node]),
                    severed.subscribe(),
                ));
            }
            let file = File::create(&log)?;
            let process = command.stdout(file.try_clone()?).stderr(file).spawn()?;
            all.push(Connector {
                address,
                log,
                process,
                _ports: ports,
            });
        }
        Ok(Self { all, severed })
    }

    /// Drops all packets between the connectors and this node. `None` resets those connections and allows new ones.
    pub(crate) fn sever(&self, node: Option<usize>) {
        self.severed.send_replace(node);
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn accept(
    listener: TcpListener,
    node: usize,
    route: (Ipv4Addr, SocketAddr),
    severed: watch::Receiver<Option<usize>>,
) {
    while let Ok((near, _)) = listener.accept().await {
        tokio::spawn(relay(near, node, route, severed.clone()));
    }
}

/// Relays one connection. A reset on one side resets the other.
async fn relay(
    mut near: TcpStream,
    node: usize,
    route: (Ipv4Addr, SocketAddr),
    mut severed: watch::Receiver<Option<usize>>,
) -> Result<()> {
    let mut far = dial(route.0, route.1).await?;
    near.set_nodelay(true)?;
    let copied = tokio::select! {
        biased;
        _ = severed.wait_for(|it| *it == Some(node)) => None,
        copied = copy_bidirectional(&mut near, &mut far) => Some(copied),
    };
    match copied {
        Some(Ok(_)) => {}
        Some(Err(_)) => {
            for socket in [&near, &far] {
                SockRef::from(socket).set_linger(Some(Duration::ZERO))?;
            }
        }
        None => {
            [&near, &far].into_iter().try_for_each(drop_packets)?;
            severed.wait_for(|it| *it != Some(node)).await?;
        }
    }
    Ok(())
}
