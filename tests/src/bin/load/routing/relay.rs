//! The baseline for fixed pairs: a single-threaded process that finds the ends of stanzas and checks nothing.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::mock_server;
use crate::args::Server;
use crate::pair::Counter;

/// Runs `body` with a relay in a child process.
pub(super) fn with(pairs: usize, body: impl FnOnce(Server) -> Result<()>) -> Result<()> {
    let mut child = Command::new(std::env::current_exe()?)
        .args(["--serve-relay", &pairs.to_string()])
        .stdout(Stdio::piped())
        .spawn()?;
    let output = child.stdout.take();
    let line = output.and_then(|it| BufReader::new(it).lines().next()?.ok());
    let pid = child.id();
    let outcome = line
        .and_then(|line| line.parse().ok())
        .context("the relay did not start")
        .and_then(|address| body(Server { address, pid }));
    child.kill()?;
    child.wait()?;
    outcome
}

/// Prints its address, accepts all senders and then all receivers, and forwards until they disconnect.
pub(crate) fn serve(pairs: usize, runtime: &Runtime) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?);
    let accept = || {
        let socket = mock_server::accept(&listener)?;
        socket.set_nonblocking(true)?;
        Ok(TcpStream::from_std(socket)?)
    };
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for sender in (0..pairs).map(|_| accept()).collect::<Result<Vec<_>>>()? {
            tasks.spawn(forward(sender, accept()?));
        }
        tasks.join_all().await.into_iter().collect()
    })
}

async fn forward(mut sender: TcpStream, mut receiver: TcpStream) -> Result<()> {
    let mut counter = Counter::default();
    while let read @ 1.. = sender.read(&mut counter.buffer[counter.kept..]).await? {
        receiver
            .write_all(&counter.buffer[counter.kept..][..read])
            .await?;
        std::hint::black_box(counter.count(read));
    }
    Ok(())
}
