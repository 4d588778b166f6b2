//! A follower that applies an entry before its leader knows that it is committed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use switchyard_registry::{Config, Dialer, PeerAddress, PeerStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::fixture::{Node, Plan, TcpDialer, eventually, start};

/// One direction of the connections that a node has dialled to an address.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Flow {
    RequestsTo(String),
    ResponsesFrom(String),
}

/// Holds back the listed flows.
#[derive(Debug, Default)]
struct Holding(watch::Sender<Vec<Flow>>);

impl Dialer for Holding {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let (dialling, address) = (TcpDialer.dial(peer), peer.address.clone());
        let held = self.0.subscribe();
        Box::pin(async move {
            let (from_peer, to_peer) = split(dialling.await?);
            let (near, far) = duplex(4096);
            let (from_caller, to_caller) = split(far);
            let requests = Flow::RequestsTo(address.clone());
            let requests = forward(from_caller, to_peer, requests, held.clone());
            let responses = forward(from_peer, to_caller, Flow::ResponsesFrom(address), held);
            tokio::spawn(async move {
                tokio::select! {
                    _ = requests => {}
                    _ = responses => {}
                }
            });
            Ok(Box::new(near) as Box<dyn PeerStream>)
        })
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    flow: Flow,
    mut held: watch::Receiver<Vec<Flow>>,
) -> io::Result<()> {
    let mut buffer = [0; 4096];
    while let count @ 1.. = from.read(&mut buffer).await? {
        drop(held.wait_for(|held| !held.contains(&flow)).await);
        to.write_all(&buffer[..count]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_r7_a_read_includes_an_entry_that_only_another_follower_has_applied() {
    let mut plan = Plan::new(3).await;
    // An election would commit the entry too.
    plan.timings.election_min = Duration::from_secs(2);
    plan.timings.election_max = Duration::from_secs(3);
    plan.timings.lease = Duration::from_secs(20);
    let dialers = [(); 3].map(|()| Arc::new(Holding::default()));
    let started = (0..3).map(|index| {
        start(Config {
            dialer: dialers[index].clone(),
            ..plan.config(index)
        })
    });
    let started = join_all(started).await.into_iter();
    let nodes: Vec<Node> = started.map(Result::unwrap).collect();
    let leader = Node::leader_of(&nodes).await;
    let [ahead, behind] = [1, 2].map(|offset| (leader + offset) % 3);
    let address = |index: usize| plan.initial_members[index].address.clone();
    eventually("all acknowledgements", async || {
        let (status, revision) = (
            nodes[leader].registry.status().await,
            nodes[leader].registry.revision(),
        );
        status.nodes.iter().all(|node| node.applied == revision)
    })
    .await;

    let held = &dialers[leader].0;
    held.send_replace(vec![
        Flow::RequestsTo(address(behind)),
        Flow::ResponsesFrom(address(ahead)),
    ]);
    let observe = async {
        let is_applied = async || !nodes[ahead].holders("a.example").is_empty();
        eventually("the entry on one follower", is_applied).await;
        let read = async {
            while nodes[behind].registry.confirm().await.is_err() {}
            nodes[behind].holders("a.example")
        };
        // Long enough for a read that does not wait.
        let release = async {
            sleep(Duration::from_millis(100)).await;
            held.send_replace(Vec::new());
        };
        assert_eq!(tokio::join!(read, release).0, [nodes[leader].id()]);
    };
    tokio::join!(nodes[leader].register("a.example", 1), observe);
    Node::leave_all(nodes).await;
}
