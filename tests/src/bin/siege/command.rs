//! The command that a connector runs. It passes its stream on to the siege, which plays the component.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use clap::Subcommand;
use rustix::fs::{FlockOperation, flock};
use tokio::io::{AsyncWriteExt, copy};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// How long it takes to exit. Its successor must wait for that.
const SHUTDOWN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum Command {
    /// Tells the siege in one byte whether no other command holds the lock, and then relays.
    #[command(hide = true)]
    Relay {
        lock: PathBuf,
        connector: SocketAddr,
        siege: SocketAddr,
    },
}

impl Command {
    pub(crate) fn run(&self) -> Result<()> {
        let Self::Relay {
            lock,
            connector,
            siege,
        } = self;
        // The kernel releases the lock when the process ends, so the check needs no clock.
        let lock = File::create(lock)?;
        let is_alone = flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok();
        if !is_alone {
            let lock = lock.try_clone()?;
            thread::spawn(move || flock(lock, FlockOperation::LockExclusive));
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let relayed = runtime.block_on(relay(*connector, *siege, is_alone));
        thread::sleep(SHUTDOWN);
        relayed
    }
}

async fn relay(connector: SocketAddr, siege: SocketAddr, is_alone: bool) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (mut from_siege, mut to_siege) = TcpStream::connect(siege).await?.into_split();
    to_siege.write_u8(is_alone.into()).await?;
    let (mut from_connector, mut to_connector) = TcpStream::connect(connector).await?.into_split();
    tokio::select! {
        _ = copy(&mut from_siege, &mut to_connector) => {}
        _ = copy(&mut from_connector, &mut to_siege) => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}
