//! Unauthenticated clients cannot lock others out (contract G4). The test keeps opening idle
//! connections to every port, from the same address as the legitimate clients.

use std::collections::VecDeque;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use switchyard_tests::{Cluster, Node, SHORT_LEASE, TIMEOUT, eventually, http};

/// A node's open-file limit, which it divides among its ports.
const OPEN_FILES: &str = "1024";
/// Idle connections per port: more than the node allows.
const HELD: usize = 800;
/// The time limit for a legitimate client. An idle machine needs at most a second.
const SOON: Duration = Duration::from_secs(3);

/// Holds [`HELD`] connections to a port, and keeps replacing the oldest.
struct IdleClients {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl IdleClients {
    /// Returns once all connections are open. Each sends `words` and nothing more.
    fn open(address: SocketAddr, words: &'static [u8]) -> Result<Self> {
        let connect = move || -> Result<TcpStream> {
            let mut socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
            // The node may have closed it already.
            let _ = socket.write_all(words);
            Ok(socket)
        };
        let mut held: VecDeque<_> = (0..HELD).map(|_| connect()).collect::<Result<_>>()?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                held.pop_front();
                held.extend(connect());
                thread::sleep(Duration::from_millis(5));
            }
        });
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for IdleClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The HTTP/2 preface and empty settings (RFC 9113 §3.4): a connection without a request.
const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn idle_clients(node: &Node) -> Result<Vec<IdleClients>> {
    let config = node.config();
    [
        (config.http, &b"GET /healthz HTTP/1.1\r\n"[..]),
        (config.api, HTTP_2),
        (config.peers, HTTP_2),
        (config.components[0], b"<stream:stream "),
    ]
    .into_iter()
    .map(|(address, words)| IdleClients::open(address, words))
    .collect()
}

/// Runs `request`, which must finish within [`SOON`].
fn soon<T>(who: &str, request: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let outcome = request().with_context(|| who.to_owned())?;
    let taken = start.elapsed();
    println!("{who}: {taken:?}");
    ensure!(taken < SOON, "{who} had to wait for {taken:?}");
    Ok(outcome)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g4_idle_unauthenticated_clients_lock_nobody_out() -> Result<()> {
    let _turn = crate::undisturbed();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?;
    let mut cluster = Cluster::prepare(3)?;
    for node in cluster.iter_mut() {
        node.configure(|config| SHORT_LEASE.clone_into(&mut config.cluster_keys))?;
        let limit = format!("--nofile={OPEN_FILES}:{OPEN_FILES}");
        node.run_by(vec!["prlimit".to_owned(), limit]);
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let leader = cluster.leader()?;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let mut all_idle_clients = Vec::new();
        for other in others {
            all_idle_clients.extend(idle_clients(&cluster[other])?);
        }
        for round in 0..5 {
            for other in others {
                let node = &cluster[other];
                let health = || http::get(node.config().http, "/healthz");
                ensure!(soon("a health check", health)?.0 == 200);
                soon("an operator", || node.query(&["cluster", "status"]))?;
                let domain = format!("c{round}.example");
                soon("a component", || node.connect(&domain))?.close()?;
            }
        }
        // The remaining two must connect to each other to elect a leader.
        cluster[leader].kill();
        let start = Instant::now();
        eventually("another leader", TIMEOUT, || {
            let status = cluster[others[0]].query(&["cluster", "status"])?;
            let found = status["leader"].as_str().context("nobody leads")?;
            ensure!(found != cluster[leader].name(), "the dead one leads");
            Ok(())
        })?;
        let taken = start.elapsed();
        println!("an election: {taken:?}");
        ensure!(taken < 2 * SOON, "an election took {taken:?}");
        soon("a component", || {
            cluster[others[1]].connect("after.example")
        })?
        .close()
    })
}
