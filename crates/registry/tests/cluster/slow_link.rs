//! Catch-up over a link that cannot carry one entry within a heartbeat.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use switchyard_registry::{Config, Dialer, PeerAddress, PeerStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
use tokio::time::sleep;

use crate::fixture::TcpDialer;
use crate::fixture::{Node, Plan, start};

/// Writes to the node at this address with about 50 kB/s.
#[derive(Debug)]
struct SlowTowards(String);

impl Dialer for SlowTowards {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let dialling = TcpDialer.dial(peer);
        if peer.address != self.0 {
            return dialling;
        }
        Box::pin(async move {
            let (mut from_peer, mut to_peer) = split(dialling.await?);
            let (near, far) = duplex(4096);
            let (mut from_caller, mut to_caller) = split(far);
            let forward = async move {
                let mut buffer = [0; 1000];
                while let count @ 1.. = from_caller.read(&mut buffer).await? {
                    sleep(Duration::from_micros(20 * count as u64)).await;
                    to_peer.write_all(&buffer[..count]).await?;
                }
                io::Result::Ok(())
            };
            tokio::spawn(async move {
                tokio::select! {
                    _ = forward => {}
                    _ = copy(&mut from_peer, &mut to_caller) => {}
                }
            });
            Ok(Box::new(near) as Box<dyn PeerStream>)
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/slow-tests"]
async fn contract_r8_a_node_catches_up_over_a_slow_link() {
    let plan = Plan::new(3).await;
    let dialer = Arc::new(SlowTowards(plan.initial_members[2].address.clone()));
    let started = (0..3).map(|index| {
        start(Config {
            dialer: dialer.clone(),
            ..plan.config(index)
        })
    });
    let mut nodes: Vec<Node> = join_all(started)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    let slow = nodes.remove(2);
    slow.registry.transfer_leadership().await;
    slow.leave().await;

    let domains: Vec<_> = (0..1000)
        .map(|number| format!("{number:060}.{number:060}.example"))
        .collect();
    join_all(
        domains
            .iter()
            .zip(1..)
            .map(|(domain, id)| nodes[0].register(domain, id)),
    )
    .await;
    nodes.push(plan.start(2).await);
    assert!(
        domains
            .iter()
            .all(|domain| nodes[2].holders(domain) == [nodes[0].id()])
    );
    Node::leave_all(nodes).await;
}
