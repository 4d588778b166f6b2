//! Registries in one process, over real loopback sockets and real files.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use switchyard_registry::{
    Claim, Config, DEFAULT_VOTERS, Dialer, DomainKey, Incarnation, InitialMember, JoinError, Name,
    NewRegistration, NodeId, OnNoQuorum, PeerAddress, PeerStream, RegistrationId, Registry,
    Timings,
};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::service::{Routes, RoutesBuilder};
use tonic::transport::Server;

/// Timeout for every wait in a test.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for closing connections.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The names, addresses and data directories of a planned cluster.
pub(crate) struct Plan {
    pub(crate) initial_members: Vec<InitialMember>,
    pub(crate) timings: Timings,
    dir: TempDir,
}

/// A running node.
pub(crate) struct Node {
    pub(crate) registry: Registry,
    pub(crate) incarnation: Incarnation,
    server: PeerServer,
}

/// A node's peer port.
pub(crate) struct PeerServer {
    task: JoinHandle<()>,
    stop: CancellationToken,
}

impl Plan {
    /// Plans the initial members `n1`, `n2`, … on free ports.
    pub(crate) async fn new(count: usize) -> Self {
        let mut initial_members = Vec::new();
        for number in 1..=count {
            initial_members.push(InitialMember {
                name: format!("n{number}"),
                address: free_address().await.to_string(),
            });
        }
        Self {
            initial_members,
            timings: Timings {
                lease: Duration::from_millis(4000),
                heartbeat: Duration::from_millis(100),
                election_min: Duration::from_millis(400),
                election_max: Duration::from_millis(800),
                ..Timings::default()
            },
            dir: tempfile::tempdir().unwrap(),
        }
    }

    pub(crate) fn config(&self, index: usize) -> Config {
        Config {
            cluster: "test".to_owned(),
            node: self.initial_members[index].name.clone(),
            advertise: self.initial_members[index].address.clone(),
            hosts: [DomainKey::prepared("example")].into(),
            secret: Default::default(),
            members: self.initial_members.clone(),
            seeds: None,
            voters: DEFAULT_VOTERS,
            data_dir: self.data_dir(index),
            timings: self.timings,
            dialer: Arc::new(TcpDialer),
            on_no_quorum: OnNoQuorum::Refuse,
        }
    }

    pub(crate) fn data_dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(&self.initial_members[index].name)
    }

    pub(crate) async fn start(&self, index: usize) -> Node {
        start(self.config(index)).await.unwrap()
    }

    pub(crate) async fn start_all(&self) -> Vec<Node> {
        let all = (0..self.initial_members.len()).map(|index| self.start(index));
        futures::future::join_all(all).await
    }
}

pub(crate) async fn start(config: Config) -> Result<Node, JoinError> {
    let address = config.advertise.clone();
    start_at(&address, config).await
}

/// Starts a node that listens on `address` instead of its advertised one.
pub(crate) async fn start_at(address: &str, config: Config) -> Result<Node, JoinError> {
    start_prepared(address, config, |_| {}).await
}

/// Calls `prepare` before the node serves its peers.
pub(crate) async fn start_prepared(
    address: &str,
    config: Config,
    prepare: impl FnOnce(&Registry),
) -> Result<Node, JoinError> {
    let address: SocketAddr = address.parse().unwrap();
    let (registry, services) = Registry::open(config).await.unwrap();
    prepare(&registry);
    let mut routes = RoutesBuilder::default();
    services.add_to(&mut routes);
    let server = serve(address, routes.routes()).await;
    let joined = timeout(TIMEOUT, registry.join())
        .await
        .expect("join in time");
    match joined {
        Ok(incarnation) => Ok(Node {
            registry,
            incarnation,
            server,
        }),
        Err(error) => {
            registry.shutdown().await;
            server.stop().await;
            Err(error)
        }
    }
}

pub(crate) async fn serve(address: SocketAddr, routes: Routes) -> PeerServer {
    let listener = TcpListener::bind(address).await.unwrap();
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let server = Server::builder().tcp_nodelay(true).add_routes(routes);
    let task = tokio::spawn(async move {
        let incoming = TcpListenerStream::new(listener);
        server
            .serve_with_incoming_shutdown(incoming, stopped)
            .await
            .unwrap();
    });
    PeerServer { task, stop }
}

impl PeerServer {
    /// Stops listening and closes the connections, with a timeout. A request that is cancelled
    /// while connecting leaves an unused connection open, for which the server would wait
    /// indefinitely.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        if let Ok(ended) = timeout(CLOSE_TIMEOUT, self.task).await {
            ended.unwrap();
        }
    }
}

impl Node {
    /// Stops without notifying the cluster, as if the process had been killed.
    pub(crate) async fn kill(self) {
        self.registry.shutdown().await;
        self.server.stop().await;
    }

    pub(crate) async fn leave(self) {
        self.registry.leave().await;
        self.server.stop().await;
    }

    pub(crate) async fn register(&self, domain: &str, connection: u64) {
        let new = registration(domain, connection);
        self.registry.register(new).await.unwrap();
    }

    pub(crate) fn holders(&self, domain: &str) -> Vec<NodeId> {
        let routes = self.registry.routes().lookup(domain);
        let routes = routes.unwrap_or_default();
        routes.iter().map(|route| route.node).collect()
    }

    pub(crate) fn id(&self) -> NodeId {
        self.registry.node_id()
    }

    pub(crate) async fn leave_all(nodes: Vec<Self>) {
        for node in nodes {
            node.leave().await;
        }
    }

    /// The index of the leader in `nodes`.
    pub(crate) async fn leader_of(nodes: &[Self]) -> usize {
        for _ in 0..1000 {
            for (index, node) in nodes.iter().enumerate() {
                let status = node.registry.status().await;
                if status.leader == status.answered_by {
                    return index;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        panic!("nobody leads");
    }
}

/// A free address. Each is handed out once, and is below the ephemeral port range, so a restarting
/// node finds its port free.
async fn free_address() -> SocketAddr {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 10_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes start at different ports.
    let start = std::process::id().wrapping_mul(97);
    loop {
        let port = start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        let address = SocketAddr::from(([127, 0, 0, 1], (FIRST + port) as u16));
        if TcpListener::bind(address).await.is_ok() {
            return address;
        }
    }
}

/// Starts a node that is expected to fail, and returns the reason.
pub(crate) async fn failure(config: Config) -> String {
    let address: SocketAddr = config.advertise.parse().unwrap();
    let (registry, services) = Registry::open(config).await.unwrap();
    let mut routes = RoutesBuilder::default();
    services.add_to(&mut routes);
    let server = serve(address, routes.routes()).await;
    let joining = tokio::spawn({
        let registry = registry.clone();
        async move { registry.join().await }
    });
    let reason = timeout(TIMEOUT, registry.failed()).await;
    joining.abort();
    registry.shutdown().await;
    server.stop().await;
    reason.expect("an end in time")
}

/// Starts two initial members, and returns the error with which the first rejects the second.
pub(crate) async fn refused(first: Config, second: Config) -> String {
    let (second_registry, services) = Registry::open(second.clone()).await.unwrap();
    let mut routes = RoutesBuilder::default();
    services.add_to(&mut routes);
    let server = serve(second.advertise.parse().unwrap(), routes.routes()).await;
    let error = start(first).await.err().unwrap();
    second_registry.shutdown().await;
    server.stop().await;
    error.to_string()
}

pub(crate) fn registration(domain: &str, connection: u64) -> NewRegistration {
    NewRegistration {
        name: Name::of_domain(DomainKey::prepared(domain)),
        id: RegistrationId(connection),
        hidden: false,
        internal: false,
        hold_ms: 0,
        claim: Claim::Shared,
    }
}

/// Waits until `condition` holds.
pub(crate) async fn eventually<F: Future<Output = bool>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, wait)
        .await
        .unwrap_or_else(|_| panic!("never happened: {what}"));
}

/// Plain TCP.
#[derive(Debug)]
pub(crate) struct TcpDialer;

impl Dialer for TcpDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let connecting = TcpStream::connect(peer.address.clone());
        Box::pin(async {
            let stream = connecting.await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}
