//! A node stops while it has a server's inbound stream, and the server moves to another (contract F3).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::Instant;
use switchyard_tests::{Cluster, RemoteBehaviour, RemoteServer, RemoteStream};

use super::fixture::{OWN, PLAIN, start_nodes};

const INTERVAL: Duration = Duration::from_millis(100);

fn open(server: &RemoteServer, cluster: &Cluster, node: usize) -> Result<RemoteStream> {
    let mut stream = server.connect(cluster[node].config().spare, OWN)?;
    stream.prove()?;
    Ok(stream)
}

fn send(stream: &mut RemoteStream, number: usize) -> Result<()> {
    stream.send(&format!(
        "<message from='a@friend.test' to='u@{OWN}'><body>{number}</body></message>"
    ))
}

fn start(server: &RemoteServer, hold: u32) -> Result<Cluster> {
    let mut cluster = start_nodes(3, &[server], PLAIN)?;
    for node in &mut cluster[..] {
        node.reload(|text| text.replace("hold = 2000", &format!("hold = {hold}")))?;
        node.wait_for_log("Configuration reloaded")?;
    }
    Ok(cluster)
}

#[test]
fn contract_f3_the_next_stream_does_not_overtake_stanzas_on_a_stopping_node() -> Result<()> {
    simulate!();
    const MESSAGES: usize = 60;
    for returns_at in [10, 25, 45] {
        let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
        start(&friend, 5000)?.run(|cluster| {
            cluster[0].connect(OWN)?.close()?;
            let (mut stream, mut own) = (open(&friend, cluster, 0)?, None);
            for number in 0..MESSAGES {
                if number == 3 {
                    cluster[0].signal(Signal::TERM)?;
                } else if number == returns_at {
                    own = Some(cluster[2].connect(OWN)?);
                }
                send(&mut stream, number)?;
                if stream.receive_within(INTERVAL)?.is_some() {
                    // The component's next node has the shortest way to it.
                    stream = open(&friend, cluster, 2)?;
                }
            }
            let mut own = own.context("the component is away")?;
            for number in 0..MESSAGES {
                own.receive_message(&number.to_string())?;
            }
            ensure!(cluster[0].wait_exit()?.success());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_f3_a_component_that_stays_away_keeps_the_stream_for_a_limited_time() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    start(&friend, 30000)?.run(|cluster| {
        let own = cluster[0].connect(OWN)?;
        let (mut idle, mut busy) = (open(&friend, cluster, 0)?, open(&friend, cluster, 0)?);
        own.close()?;
        send(&mut busy, 0)?;
        let signalled = Instant::now();
        cluster[0].signal(Signal::TERM)?;
        idle.receive_stream_error("system-shutdown")?;
        ensure!(signalled.elapsed() < Duration::from_secs(2));
        while busy.receive_within(INTERVAL)?.is_none() {
            send(&mut busy, 0)?;
            ensure!(signalled.elapsed() < Duration::from_secs(8));
        }
        ensure!(signalled.elapsed() >= Duration::from_secs(6));
        ensure!(cluster[0].wait_exit()?.success());
        Ok(())
    })
}
