//! A `switchyard connect` process, and the network between it and the nodes.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Result;
use socket2::SockRef;
use switchyard_tests::{Cut, PortBlock, SECRET, switchyard};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::people::Listeners;
use super::wire::{HUNG, dial, drop_packets, listen, new_source};

pub(crate) struct Connector {
    pub(crate) address: SocketAddr,
    pub(crate) log: PathBuf,
    /// The state of the network, by node.
    cuts: Vec<watch::Sender<Option<Cut>>>,
    process: Child,
    _ports: PortBlock,
}

impl Connector {
    /// Starts one that prefers node `first`. `more` gives further arguments for its address.
    pub(crate) fn start(
        log: PathBuf,
        listeners: &Listeners,
        first: usize,
        more: impl FnOnce(SocketAddr) -> Vec<OsString>,
    ) -> Result<Self> {
        let secret = log.with_extension("secret");
        fs::write(&secret, SECRET)?;
        let ports = PortBlock::reserve()?;
        let (address, source) = (ports.address(0), new_source());
        let cuts: Vec<_> = listeners.iter().map(|_| watch::Sender::new(None)).collect();
        let mut command = Command::new(switchyard()?);
        command.args(["connect", "--listen", &address.to_string()]);
        command.arg("--password-file").arg(&secret);
        for node in (0..listeners.len()).map(|it| (first + it) % listeners.len()) {
            let listener = listen()?;
            command.args(["--node", &listener.local_addr()?.to_string()]);
            tokio::spawn(accept(
                listener,
                (source, listeners[node]),
                cuts[node].subscribe(),
            ));
        }
        let file = File::create(&log)?;
        command.args(more(address));
        let process = command.stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Self {
            address,
            log,
            cuts,
            process,
            _ports: ports,
        })
    }

    /// Drops all packets between it and this node.
    pub(crate) fn sever(&self, node: usize) {
        self.cuts[node].send_replace(Some(Cut::Silent));
    }

    /// Cuts it off from all nodes.
    pub(crate) fn cut_off(&self, cut: Cut) {
        for node in &self.cuts {
            node.send_replace(Some(cut));
        }
    }

    /// Resets the connections that were cut, and allows new ones.
    pub(crate) fn heal(&self) {
        for node in &self.cuts {
            node.send_replace(None);
        }
    }

    /// The lines of its log about components that a node has disconnected as hung. None of them hangs.
    pub(crate) fn hung_components(&self) -> Vec<String> {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines = log.lines().filter(|it| it.contains(HUNG));
        lines
            .map(|it| format!("healthy, but disconnected as hung: {it}"))
            .collect()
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
    route: (Ipv4Addr, SocketAddr),
    cut: watch::Receiver<Option<Cut>>,
) {
    while let Ok((near, _)) = listener.accept().await {
        tokio::spawn(relay(near, route, cut.clone()));
    }
}

/// Relays one connection. A reset on one side resets the other.
async fn relay(
    mut near: TcpStream,
    (source, target): (Ipv4Addr, SocketAddr),
    mut cut: watch::Receiver<Option<Cut>>,
) -> Result<()> {
    let mut far = dial(source, target).await?;
    near.set_nodelay(true)?;
    let is_silent = tokio::select! {
        biased;
        cut = cut.wait_for(Option::is_some) => *cut? == Some(Cut::Silent),
        copied = copy_bidirectional(&mut near, &mut far) => match copied {
            Ok(_) => return Ok(()),
            Err(_) => false,
        },
    };
    for socket in [&near, &far] {
        SockRef::from(socket).set_linger(Some(Duration::ZERO))?;
    }
    if is_silent {
        [&near, &far].into_iter().try_for_each(drop_packets)?;
        cut.wait_for(Option::is_none).await?;
    }
    Ok(())
}
