//! A `switchyard connect` process, and the network between it and the nodes.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use socket2::SockRef;
use switchyard_tests::{Cut, PortBlock, switchyard};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::people::Listeners;
use super::wire::{HUNG, dial, drop_packets, listen, new_source};

pub(crate) struct Connector {
    pub(crate) address: SocketAddr,
    pub(crate) name: String,
    /// The state of the network, by node.
    cuts: Vec<watch::Sender<Option<Cut>>>,
    pub(crate) process: switchyard_tests::Connector,
}

impl Connector {
    /// Starts one that prefers node `first`. `more` gives further arguments for its address.
    pub(crate) fn start(
        name: String,
        listeners: &Listeners,
        first: usize,
        more: impl FnOnce(SocketAddr) -> Vec<String>,
    ) -> Result<Self> {
        let ports = PortBlock::reserve()?;
        let (address, source) = (ports.address(0), new_source());
        let cuts: Vec<_> = listeners.iter().map(|_| watch::Sender::new(None)).collect();
        let mut relays = Vec::new();
        for node in (0..listeners.len()).map(|it| (first + it) % listeners.len()) {
            let listener = listen()?;
            relays.push(listener.local_addr()?);
            tokio::spawn(accept(
                listener,
                (source, listeners[node]),
                cuts[node].subscribe(),
            ));
        }
        let (command, options) = (Command::new(switchyard()?), more(address));
        let options: Vec<_> = options.iter().map(String::as_str).collect();
        let mut process = switchyard_tests::Connector::spawn(command, ports, relays, &options)?;
        process.hide_log();
        Ok(Self {
            address,
            name,
            cuts,
            process,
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
        let log = self.process.log();
        let lines = log.lines().filter(|it| it.contains(HUNG));
        lines
            .map(|it| format!("healthy, but disconnected as hung: {it}"))
            .collect()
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
