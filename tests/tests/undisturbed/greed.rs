//! Expensive requests of a component or an API client slow down only that client (contract G3). Run
//! with `--nocapture` for the measurements.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use switchyard_registry::registry_api::WatchRequest;
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_tests::{Cluster, Component, Node, SERVED_HOST, TIMEOUT, eventually};
use tonic::Code;
use tonic::transport::Channel;

use super::usage::{metric, resident, stanzas_read};

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g3_listing_thousands_of_components_slows_only_the_requester() -> Result<()> {
    let _turn = crate::undisturbed();
    const COMPONENTS: usize = 2000;
    const ASKERS: usize = 4;
    Cluster::start(1)?.run(|cluster| {
        let node = &cluster[0];
        let _components = connect_many(node, "listed", COMPONENTS)?;
        let mut a = node.connect("a.example")?;
        let mut b = node.connect("b.example")?;
        let before = median_of_pings(&mut a, &mut b)?;
        let askers = connect_many(node, "asker", ASKERS)?;
        let (stop, read) = (AtomicBool::new(false), AtomicUsize::new(0));
        let during = thread::scope(|scope| {
            for (number, asker) in askers.into_iter().enumerate() {
                let (stop, read) = (&stop, &read);
                scope.spawn(move || list_repeatedly(number, asker, stop, read));
            }
            let during = eventually("lists", TIMEOUT, || {
                ensure!(read.load(Ordering::Relaxed) > COMPONENTS * 20);
                Ok(())
            })
            .and_then(|()| median_of_pings(&mut a, &mut b));
            stop.store(true, Ordering::Relaxed);
            during
        })?;
        println!("a stanza there and back: {before:?}, while {ASKERS} list: {during:?}");
        ensure!(during < before * 10 + Duration::from_millis(20));
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g3_replies_that_nobody_reads_are_bounded_in_all() -> Result<()> {
    let _turn = crate::undisturbed();
    const SENDERS: usize = 150;
    Cluster::start(1)?.run(|cluster| {
        let node = &cluster[0];
        let before = resident(node)?;
        let senders = connect_many(node, "deaf", SENDERS)?;
        // Without an address, each bounces at once, with ten times its size.
        const STANZA: &str = "<message/>";
        let stanzas = STANZA.repeat(10_000);
        let mut sent = vec![0; SENDERS];
        until_settled(node, || {
            senders
                .iter()
                .zip(&mut sent)
                .try_for_each(|(sender, sent)| {
                    // A partial write may have split a stanza.
                    if *sent < 200_000 {
                        *sent += send_what_fits(sender, &stanzas[*sent % STANZA.len()..])?;
                    }
                    Ok(())
                })
        })?;
        let held = (resident(node)? - before) / 1024;
        println!("{SENDERS} that read no replies: {held} MiB");
        ensure!(held < 450, "{held} MiB");
        // Components that read are unaffected.
        let mut a = node.connect("a.example")?;
        let mut b = node.connect("b.example")?;
        median_of_pings(&mut a, &mut b)?;
        drop(senders);
        // The node first handles the three million stanzas, at whatever speed the machine has.
        let mut handled = 0;
        while eventually("the memory to be free again", TIMEOUT, || {
            if metric(node, "switchyard_outbox_bytes")? == 0 {
                return Ok(false);
            }
            let before = std::mem::replace(&mut handled, stanzas_read(node)?);
            ensure!(handled > before, "the node handles no more input");
            Ok(true)
        })? {
            thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g3_unread_watches_are_bounded_and_a_dashboard_is_served_beside_them() -> Result<()> {
    let _turn = crate::undisturbed();
    const COMPONENTS: usize = 2000;
    const CONNECTIONS: usize = 20;
    const WATCHES: u32 = 190;
    const DASHBOARD: usize = 30;
    Cluster::start(1)?.run(|cluster| {
        let node = &cluster[0];
        let _components = connect_many(node, "listed", COMPONENTS)?;
        let before = resident(node)?;
        let greedy: Vec<TcpStream> = (0..CONNECTIONS)
            .map(|_| watch_without_reading(node.config().api, WATCHES))
            .collect::<Result<_>>()?;
        until_settled(node, || Ok(()))?;
        let held = (resident(node)? - before) / 1024;
        println!("{CONNECTIONS} times {WATCHES} unread watches: {held} MiB");
        ensure!(held < 120, "{held} MiB");
        let runtime = tokio::runtime::Runtime::new()?;
        runtime.block_on(dashboard(node.config().api, DASHBOARD, COMPONENTS))?;
        drop(greedy);
        Ok(())
    })
}

/// Connects `count` components, named `name` plus a number.
fn connect_many(node: &Node, name: &str, count: usize) -> Result<Vec<TcpStream>> {
    const THREADS: usize = 16;
    let connect = |thread: usize| {
        let numbers = (thread..count).step_by(THREADS);
        let connected = numbers.map(|number| {
            let component = node.connect(&format!("{name}{number}.example"))?;
            Ok((number, component.into_socket().into_std()))
        });
        connected.collect::<Result<Vec<_>>>()
    };
    let mut all = Vec::with_capacity(count);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| scope.spawn(move || connect(thread)))
            .collect();
        for thread in threads {
            all.extend(thread.join().expect("no thread panics")?);
        }
        anyhow::Ok(())
    })?;
    all.sort_by_key(|(number, _)| *number);
    Ok(all.into_iter().map(|(_, socket)| socket).collect())
}

/// The median round-trip time between two components, over at most ten seconds.
fn median_of_pings(a: &mut Component, b: &mut Component) -> Result<Duration> {
    const ROUNDS: usize = 101;
    const ENOUGH: Duration = Duration::from_secs(10);
    let began = Instant::now();
    let mut took = Vec::with_capacity(ROUNDS);
    for round in 0..ROUNDS {
        let body = round.to_string();
        let sent = Instant::now();
        a.send_message(b.domain(), &body)?;
        b.receive_message(&body)?;
        b.send_message(a.domain(), &body)?;
        a.receive_message(&body)?;
        took.push(sent.elapsed());
        if began.elapsed() > ENOUGH {
            break;
        }
    }
    took.sort_unstable();
    Ok(took[took.len() / 2])
}

/// Sends pipelined disco#items requests until `stop` is set.
fn list_repeatedly(
    number: usize,
    mut socket: TcpStream,
    stop: &AtomicBool,
    read: &AtomicUsize,
) -> Result<()> {
    let request = format!(
        "<iq type='get' id='i' from='asker{number}.example' to='{SERVED_HOST}'>\
         <query xmlns='http://jabber.org/protocol/disco#items'/></iq>"
    );
    socket.write_all(request.repeat(20).as_bytes())?;
    let mut buffer = vec![0; 256 * 1024];
    while !stop.load(Ordering::Relaxed) {
        let length = socket.read(&mut buffer)?;
        read.fetch_add(length, Ordering::Relaxed);
        // Count responses by their end tag. One that is split across reads is missed.
        let responses = buffer[..length].windows(5).filter(|at| at == b"</iq>");
        socket.write_all(request.repeat(responses.count()).as_bytes())?;
    }
    Ok(())
}

/// Repeats `step` until the node's memory has been stable for two seconds.
fn until_settled(node: &Node, mut step: impl FnMut() -> Result<()>) -> Result<()> {
    const INTERVAL: Duration = Duration::from_millis(100);
    const QUIET: usize = 20;
    let (mut last, mut quiet) = (0, 0);
    while quiet < QUIET {
        step()?;
        thread::sleep(INTERVAL);
        let now = resident(node)?;
        quiet += 1;
        if now.abs_diff(last) > 1024 {
            (last, quiet) = (now, 0);
        }
    }
    Ok(())
}

/// Writes as much of `text` as fits without blocking.
fn send_what_fits(mut socket: &TcpStream, text: &str) -> Result<usize> {
    socket.set_nonblocking(true)?;
    match socket.write(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        written => Ok(written?),
    }
}

/// Opens watches on one connection with maximal flow-control windows, and never reads.
fn watch_without_reading(api: SocketAddr, watches: u32) -> Result<TcpStream> {
    const MAX_WINDOW: u32 = 0x7fff_ffff;
    const DEFAULT_WINDOW: u32 = 65_535;
    let (data, headers, settings, window_update) = (0, 1, 4, 8);
    let (end_stream, end_headers) = (1, 4);
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let initial_window = [&[0, 4][..], &MAX_WINDOW.to_be_bytes()].concat();
    frame(&mut bytes, settings, 0, 0, &initial_window);
    let more = (MAX_WINDOW - DEFAULT_WINDOW).to_be_bytes();
    frame(&mut bytes, window_update, 0, 0, &more);
    // RFC 7541: two indexed fields, then literals that are not indexed, by the index of their name.
    let mut fields = vec![0x83, 0x86];
    for (name, value) in [
        (&[4][..], "/switchyard.registry.v1.Registry/Watch"),
        (&[1], "localhost"),
        (&[15, 16], "application/grpc"),
        (&[0, 2, b't', b'e'], "trailers"),
    ] {
        fields.extend_from_slice(name);
        fields.push(u8::try_from(value.len())?);
        fields.extend_from_slice(value.as_bytes());
    }
    for watch in 0..watches {
        let stream = 2 * watch + 1;
        frame(&mut bytes, headers, end_headers, stream, &fields);
        // An empty message: from revision 0.
        frame(&mut bytes, data, end_stream, stream, &[0; 5]);
    }
    let mut socket = TcpStream::connect(api)?;
    socket.write_all(&bytes)?;
    Ok(socket)
}

/// Appends an HTTP/2 frame (RFC 9113 §4.1).
fn frame(bytes: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("a short payload");
    bytes.extend_from_slice(&length.to_be_bytes()[1..]);
    bytes.extend_from_slice(&[kind, flags]);
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
}

/// Opens watches on one connection and reads each snapshot. Then opens more until it gets a
/// descriptive refusal.
async fn dashboard(api: SocketAddr, watches: usize, components: usize) -> Result<()> {
    let channel = Channel::from_shared(format!("http://{api}"))?
        .connect()
        .await?;
    let mut client = RegistryClient::new(channel);
    let mut open = Vec::new();
    for _ in 0..watches {
        let request = WatchRequest::default();
        let mut watch = client.watch(request).await?.into_inner();
        let mut seen = 0;
        loop {
            let message = tokio::time::timeout(TIMEOUT, watch.message()).await??;
            let message = message.context("the watch has ended")?;
            seen += message.changes.len();
            if message.snapshot_end {
                break;
            }
        }
        ensure!(seen == components, "{seen} components");
        open.push(watch);
    }
    loop {
        let request = WatchRequest::default();
        match client.watch(request).await {
            Ok(watch) => open.push(watch.into_inner()),
            Err(status) => {
                ensure!(status.code() == Code::ResourceExhausted, "{status}");
                ensure!(status.message().contains("in progress"), "{status}");
                return Ok(());
            }
        }
    }
}
