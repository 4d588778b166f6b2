//! Two nodes over loopback sockets.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{OutboxAccount, OutboxShare, Progress};
use switchyard_registry::{Incarnation, NodeId};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::fixture::{
    Node, STANZA, batch, batch_of, destination, local_incarnation, send, until_open,
};
use super::proxy::Proxy;
use crate::peer::config::endpoint;
use crate::peer::hello::WindowPosition;
use crate::peer::proto::link_client::LinkClient;
use crate::peer::proto::link_request::Frame;
use crate::peer::proto::{Hello, LinkRequest};
use crate::peer::sending::LinkState;
use crate::peer::{
    DeliveryOutcome, PeerLink, PeersConfig, ReturnReason, SendError, WindowLimits, hello,
};

/// Two nodes, and a link from the first to the second.
async fn pair() -> (Node, Node, Arc<PeerLink>) {
    let one = Node::start(1, |_| {}).await;
    let two = Node::start(2, |_| {}).await;
    let link = one.join(two.id, 20, two.address);
    (one, two, link)
}

/// Deterministic pseudo-random numbers between `low` and `high`.
fn numbers(low: u64, high: u64) -> impl FnMut() -> u64 {
    let mut state = 42_u64;
    move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        low + (state >> 33) % (high - low)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_d2_all_arrive_once_in_order_although_connections_break() {
    const COUNT: u64 = 10_000;
    let one = Node::start(1, |config| {
        // Otherwise a frame might not fit between two cuts.
        config.frame_bytes = 4096;
        config.window.bytes = 64 * 1024;
    })
    .await;
    let two = Node::start(2, |_| {}).await;
    let mut budgets = numbers(1_000, 120_000);
    let proxy = Proxy::start(two.address, move || Some(budgets())).await;
    let link = one.join(two.id, 20, proxy.address);

    let mut sizes = numbers(9, 600);
    for n in 1..=COUNT {
        let to = destination((n % 5) as u8);
        send(&link, batch(to, n, sizes() as usize)).await;
    }

    let seen = two.wait(|seen| seen.delivered.len() as u64 >= COUNT).await;
    assert_eq!(seen.delivered, (1..=COUNT).collect::<Vec<_>>());
    assert!(proxy.cuts() >= 20, "only {} cuts", proxy.cuts());
    until_held(&link, 0).await;
    one.peers
        .shutdown(Instant::now() + Duration::from_secs(30))
        .await;
    let seen = one.wait(|_| true).await;
    assert_eq!(seen.returned, [], "none came back as well");
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d3_unsent_batches_return_when_the_peer_is_unreachable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    drop(listener);
    let one = Node::start(1, |config| {
        config.timings.grace = Duration::from_millis(100)
    })
    .await;
    let link = one.join(NodeId(2), 20, address);

    send(&link, batch(destination(0), 1, 100)).await;
    let seen = one.wait(|seen| !seen.returned.is_empty()).await;
    assert_eq!(seen.returned, [(1, ReturnReason::Unreachable)]);
    let refused = link.try_send(batch(destination(0), 2, 100));
    assert!(
        matches!(refused, Err(SendError::Unreachable(_))),
        "{refused:?}"
    );
    // Waiting for room on an unreachable link completes at once.
    link.wait_for_room(&destination(0)).await;

    let listener = TcpListener::bind(address)
        .await
        .expect("the port is still free");
    let two = Node::start_on(2, listener, |_| {});
    until_open(&link, true).await;
    send(&link, batch(destination(0), 3, 100)).await;
    let seen = two.wait(|seen| !seen.delivered.is_empty()).await;
    assert_eq!(seen.delivered, [3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_sent_batches_are_kept_until_the_peer_is_declared_dead() {
    let one = Node::start(1, |config| {
        config.timings.grace = Duration::from_millis(50);
        config.window.bytes = 100;
    })
    .await;
    let two = Node::start(2, |_| {}).await;
    let proxy = Proxy::start(two.address, || None).await;
    let link = one.join(two.id, 20, proxy.address);
    until_open(&link, true).await;

    // A batch sent into a partition may have arrived, so it must not be returned.
    proxy.hold(true);
    send(&link, batch(destination(0), 1, 100)).await;
    until_taken(&link).await;
    let full = link.try_send(batch(destination(0), 2, 100));
    assert!(matches!(full, Err(SendError::Full(_))), "{full:?}");
    let room = Arc::clone(&link);
    let waiting = tokio::spawn(async move { room.wait_for_room(&destination(0)).await });
    // A new incarnation of this node drops the connection, and the partition prevents a new one.
    one.peers.set_incarnation(Some(local_incarnation(11)));
    timeout(Duration::from_secs(20), waiting)
        .await
        .expect("nobody waits for longer than the grace period")
        .expect("it does not panic");
    let refused = link.try_send(batch(destination(0), 2, 100));
    assert!(
        matches!(refused, Err(SendError::Unreachable(_))),
        "{refused:?}"
    );
    assert_eq!(link.status().batches, 1);

    one.peers.node_gone(two.id, Incarnation(20));
    let seen = one.wait(|_| true).await;
    assert_eq!(seen.returned, [(1, ReturnReason::PeerGone)]);
    assert!(one.peers.link(two.id, Incarnation(20)).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_a_new_incarnation_in_the_same_process_is_reachable_at_once() {
    let one = Node::start(1, |config| {
        // The test times out if this delay applies.
        config.timings.refused = Duration::from_secs(600);
    })
    .await;
    let two = Node::start(2, |_| {}).await;
    let old = one.join(two.id, 20, two.address);
    for n in 1..=100 {
        send(&old, batch(destination(0), n, 100)).await;
    }
    two.wait(|seen| seen.delivered.len() == 100).await;
    one.peers.node_gone(two.id, Incarnation(20));

    two.ledger.set_alive(Some(Incarnation(21)));
    two.peers.set_incarnation(Some(local_incarnation(21)));
    let new = one.join(two.id, 21, two.address);
    for n in 101..=200 {
        send(&new, batch(destination(0), n, 100)).await;
    }
    let seen = two.wait(|seen| seen.delivered.len() >= 200).await;
    assert_eq!(seen.delivered, (1..=200).collect::<Vec<_>>());
    let opened = one.peers.counters().opened.get();
    assert_eq!(opened, 2, "the new link needs one stream only");
}

/// Waits until the transport has taken every batch from the link.
async fn until_taken(link: &PeerLink) {
    let taken = async {
        while link.has_unsent() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), taken)
        .await
        .expect("it is taken");
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_a_peer_whose_lease_expired_can_continue_in_the_same_incarnation() {
    let (one, two, link) = pair().await;
    send(&link, batch(destination(0), 1, 100)).await;
    two.wait(|seen| seen.delivered == [1]).await;
    // Without a quorum the peer is not declared dead.
    two.peers.set_incarnation(None);
    until_open(&link, false).await;
    two.peers.set_incarnation(Some(local_incarnation(20)));
    until_open(&link, true).await;
    send(&link, batch(destination(0), 2, 100)).await;
    two.wait(|seen| seen.delivered == [1, 2]).await;
    let seen = one.wait(|_| true).await;
    assert_eq!(seen.returned, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_a_node_declared_dead_still_receives_acknowledgements() {
    let (one, two, link) = pair().await;
    until_open(&link, true).await;
    one.peers.set_incarnation(None);
    send(&link, batch(destination(0), 1, 100)).await;
    two.wait(|seen| seen.delivered == [1]).await;
    until_held(&link, 0).await;
    one.peers.node_gone(two.id, Incarnation(20));
    let seen = one.wait(|_| true).await;
    assert_eq!(seen.returned, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d2_batches_for_a_peer_without_a_lease_are_resent_in_order() {
    let (one, two, link) = pair().await;
    two.ledger.set_alive(None);
    for n in 1..=50 {
        send(&link, batch(destination(0), n, 100)).await;
    }
    let refused = async {
        while one.peers.counters().opened.get() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), refused)
        .await
        .expect("the peer ends the stream");
    two.ledger.set_alive(Some(Incarnation(20)));
    for n in 51..=100 {
        send(&link, batch(destination(0), n, 100)).await;
    }
    let seen = two.wait(|seen| seen.delivered.len() >= 100).await;
    assert_eq!(seen.delivered, (1..=100).collect::<Vec<_>>());
    let seen = one.wait(|_| true).await;
    assert_eq!(seen.returned, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_r5_a_new_incarnation_of_the_peer_ends_the_link_to_the_old_one() {
    let (one, two, link) = pair().await;
    send(&link, batch(destination(0), 1, 100)).await;
    two.wait(|seen| seen.delivered == [1]).await;
    until_open(&link, true).await;

    // The peer learns of its new incarnation first.
    two.ledger.set_alive(Some(Incarnation(21)));
    two.peers.set_incarnation(Some(local_incarnation(21)));
    until_open(&link, false).await;
    let refused = async {
        while link.try_send(batch(destination(0), 2, 100)).is_ok() {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(20), refused)
        .await
        .expect("the link ends");
    let seen = one.wait(|_| true).await;
    assert!(
        seen.returned.iter().all(|(id, _)| *id == 2),
        "{:?}",
        seen.returned
    );

    // Then the registry announces it.
    let new = one.join(two.id, 21, two.address);
    assert!(one.peers.link(two.id, Incarnation(20)).is_none());
    send(&new, batch(destination(0), 3, 100)).await;
    two.wait(|seen| seen.delivered == [1, 3]).await;
    one.peers.node_gone(two.id, Incarnation(20));
    assert!(
        one.peers.link(two.id, Incarnation(21)).is_some(),
        "a late end of the old one"
    );

    // Batches queued for an incarnation that has ended are returned.
    let nowhere = ([127, 0, 0, 1], 1).into();
    let waiting = one.join(NodeId(3), 30, nowhere);
    send(&waiting, batch(destination(0), 4, 100)).await;
    one.join(NodeId(3), 31, nowhere);
    let seen = one.wait(|_| true).await;
    let last = seen.returned.last();
    assert_eq!(last, Some(&(4, ReturnReason::Unreachable)));
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_rejected_batches_are_returned() {
    let (one, two, link) = pair().await;
    two.ledger
        .set_outcome(destination(1), DeliveryOutcome::NotHere);
    two.ledger
        .set_outcome(destination(2), DeliveryOutcome::Denied);
    two.ledger
        .set_outcome(destination(3), DeliveryOutcome::Overloaded);
    for n in 0..=4 {
        send(&link, batch(destination(n), n.into(), 100)).await;
    }
    let seen = one.wait(|seen| seen.returned.len() == 3).await;
    let expected = [
        (1, ReturnReason::NotHere),
        (2, ReturnReason::Denied),
        (3, ReturnReason::Overloaded),
    ];
    assert_eq!(seen.returned, expected);
    let seen = two.wait(|seen| seen.delivered.len() == 2).await;
    assert_eq!(seen.delivered, [0, 4]);
    let (sent, received) = (&one.peers.counters().sent, &two.peers.counters().received);
    assert_eq!((sent.stanzas.get(), sent.bytes.get()), (5, 500));
    assert_eq!((received.stanzas.get(), received.bytes.get()), (5, 500));
    for (_, reason) in expected {
        assert_eq!(one.peers.counters().returned[reason as usize].get(), 1);
    }
}

/// Waits until the peer has taken everything, and `link` holds exactly `batches` unwritten ones.
async fn until_held(link: &PeerLink, batches: usize) {
    let holding = async {
        while link.status().batches > 0 || link.status().held_batches != batches {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let held = timeout(Duration::from_secs(20), holding).await;
    assert!(held.is_ok(), "{:?} instead of {batches}", link.status());
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_the_sender_bounces_unwritten_batches_when_the_peer_dies() {
    let (one, two, link) = pair().await;
    two.ledger.stop_writing();
    for n in 1..=4 {
        send(&link, batch_of(destination(0), n, 100, 3)).await;
    }
    until_held(&link, 4).await;
    assert_eq!(link.status().held_bytes, 400);
    let mut receipts = two.ledger.take_unwritten().into_iter();
    let mut next = || receipts.next().expect("four have arrived");
    next().written();
    let progress = Progress {
        stanzas: 2,
        bytes: 2 * STANZA,
    };
    next().partly_written(progress);
    assert!(next().lost(), "the sender bounces it");
    let seen = one.wait(|seen| seen.returned.len() == 2).await;
    // Dropping the second receipt reports the rest of its batch as lost.
    assert_eq!(
        seen.returned,
        [(2, ReturnReason::Lost), (3, ReturnReason::Lost)]
    );
    assert_eq!(seen.returned_stanzas, 1 + 3);
    until_held(&link, 1).await;

    // The peer's lease expires, then it is declared dead.
    let last = next();
    let sink = Arc::clone(last.sink().expect("it is unused"));
    assert!(sink.may_write());
    two.ledger.set_alive(None);
    one.peers.node_gone(two.id, Incarnation(20));
    let seen = one.wait(|seen| seen.returned.len() == 3).await;
    assert_eq!(seen.returned.last(), Some(&(4, ReturnReason::PeerGone)));
    assert!(!sink.may_write(), "it has bounced");
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d4_a_component_that_does_not_read_blocks_no_others() {
    let one = Node::start(1, |config| config.window.bytes = 10_000).await;
    let two = Node::start(2, |_| {}).await;
    let link = one.join(two.id, 20, two.address);
    two.ledger.stop_writing();
    for n in 1..=1000 {
        send(&link, batch(destination(0), n, 100)).await;
    }
    until_held(&link, 1000).await;
    drop(two.ledger.take_unwritten());
    let seen = one.wait(|seen| seen.returned.len() == 1000).await;
    assert!(seen.returned.iter().map(|r| r.0).eq(1..=1000));
    until_held(&link, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_the_receiver_bounces_lost_batches_when_the_sender_is_gone() {
    let (one, two, link) = pair().await;
    two.ledger.stop_writing();
    for n in 1..=2 {
        send(&link, batch(destination(0), n, 100)).await;
    }
    until_held(&link, 2).await;
    let mut receipts = two.ledger.take_unwritten().into_iter();
    one.peers.shutdown(Instant::now()).await;
    let seen = one.wait(|_| true).await;
    assert_eq!(seen.returned, [], "the peer has them");
    two.peers.node_gone(one.id, Incarnation(10));
    let first = receipts.next().expect("both have arrived");
    assert!(first.sink().is_some_and(|sink| sink.may_write()));
    assert!(!first.lost(), "the receiver bounces it");
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_a_receiver_takes_over_from_a_sender_that_stops_without_news_from_the_registry()
{
    let (one, two, link) = pair().await;
    let back = two.join(one.id, 10, one.address);
    until_open(&back, true).await;
    two.ledger.stop_writing();
    send(&link, batch(destination(0), 1, 100)).await;
    until_held(&link, 1).await;
    let receipt = two.ledger.take_unwritten().pop().expect("it has arrived");
    one.peers.shutdown(Instant::now()).await;
    until_open(&back, false).await;
    two.ledger.set_alive(None);
    assert!(!receipt.lost(), "the receiver bounces it");
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d1_a_receiver_without_a_lease_keeps_only_the_batches_of_a_sender_that_ended_first()
 {
    for has_sender_ended_first in [true, false] {
        let (one, two, link) = pair().await;
        two.ledger.stop_writing();
        send(&link, batch(destination(0), 1, 100)).await;
        until_held(&link, 1).await;
        let receipt = two.ledger.take_unwritten().pop().expect("it has arrived");
        one.peers.shutdown(Instant::now()).await;
        two.ledger
            .set_alive(has_sender_ended_first.then_some(Incarnation(20)));
        two.peers.node_gone(one.id, Incarnation(10));
        two.ledger.set_alive(None);
        let may_write = receipt.sink().is_some_and(|sink| sink.may_write());
        assert_eq!(may_write, has_sender_ended_first);
        assert_eq!(receipt.lost(), !has_sender_ended_first);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_d4_a_congested_destination_blocks_no_others() {
    let (_one, two, link) = pair().await;
    two.ledger
        .set_outcome(destination(0), DeliveryOutcome::Congested);
    let mut sent = 0;
    let refused = async {
        while link.try_send(batch(destination(0), sent, 100)).is_ok() {
            sent += 1;
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(20), refused)
        .await
        .expect("the peer asks to hold back");

    for n in 0..1000 {
        send(&link, batch(destination(1), 1_000_000 + n, 100)).await;
    }
    two.wait(|seen| seen.delivered.last() == Some(&1_000_999))
        .await;
    assert!(matches!(
        link.try_send(batch(destination(0), sent, 100)),
        Err(SendError::Full(_))
    ));

    let (room, to) = (Arc::clone(&link), destination(0));
    let waiting = tokio::spawn(async move { room.wait_for_room(&to).await });
    two.ledger
        .set_outcome(destination(0), DeliveryOutcome::Accepted);
    timeout(Duration::from_secs(20), waiting)
        .await
        .expect("the peer says when there is room")
        .expect("it does not panic");
    send(&link, batch(destination(0), sent, 100)).await;
    two.wait(|seen| seen.delivered.last() == Some(&sent)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stanza_larger_than_a_window_goes_alone() {
    let (_one, two, link) = pair().await;
    send(&link, batch(destination(0), 1, 20 * 1024 * 1024)).await;
    send(&link, batch(destination(0), 2, 10)).await;
    two.wait(|seen| seen.delivered == [1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn contract_s12_shutdown_flushes_links_and_returns_the_rest() {
    let (one, two, link) = pair().await;
    for n in 1..=500 {
        send(&link, batch(destination(0), n, 1000)).await;
    }
    one.peers
        .shutdown(Instant::now() + Duration::from_secs(20))
        .await;
    let seen = two.wait(|_| true).await;
    assert_eq!(seen.delivered, (1..=500).collect::<Vec<_>>());
    let refused = link.try_send(batch(destination(0), 501, 10));
    assert!(matches!(refused, Err(SendError::Unreachable(_))));

    let three = Node::start(3, |_| {}).await;
    let nowhere = three.join(NodeId(4), 40, ([127, 0, 0, 1], 1).into());
    send(&nowhere, batch(destination(0), 1, 10)).await;
    three.peers.shutdown(Instant::now()).await;
    let seen = three.wait(|_| true).await;
    assert_eq!(seen.returned, [(1, ReturnReason::Unreachable)]);
}

type Change = fn(&mut Hello);

/// The status code with which node 2, in incarnation 20, responds to a hello.
async fn hello_status(two: &Node, change: impl FnOnce(&mut Hello)) -> Code {
    let config = PeersConfig::new("c".to_owned(), NodeId(1), "node1".to_owned());
    let position = WindowPosition {
        session: 1,
        rejects_seen: 0,
        sent_through: 0,
    };
    let mut hello = hello::build(
        &config,
        &local_incarnation(10),
        7,
        5,
        position,
        (two.id, Incarnation(20)),
    );
    change(&mut hello);
    let endpoint = endpoint(&two.address.to_string()).expect("an address");
    let mut client = LinkClient::new(endpoint.connect().await.expect("it listens"));
    let request = LinkRequest {
        frame: Some(Frame::Hello(hello)),
    };
    match client.open(tokio_stream::once(request)).await {
        Ok(_) => Code::Ok,
        Err(status) => status.code(),
    }
}

#[tokio::test]
async fn unacceptable_hellos_are_refused_with_the_documented_codes() {
    let two = Node::start(2, |_| {}).await;
    let cases: [(Code, Change); 9] = [
        (Code::Ok, |_| {}),
        (Code::Unimplemented, |h| {
            (h.version, h.oldest_version) = (9, 8)
        }),
        (Code::PermissionDenied, |h| h.cluster = "other".to_owned()),
        (Code::PermissionDenied, |h| {
            h.cluster_id = "other".to_owned()
        }),
        (Code::NotFound, |h| h.receiver_id = 3),
        (Code::FailedPrecondition, |h| h.receiver_incarnation = 19),
        (Code::Unavailable, |h| h.receiver_incarnation = 21),
        (Code::InvalidArgument, |h| h.sender = None),
        (Code::Aborted, |h| {
            h.sender.as_mut().expect("a sender").attempt = 4;
        }),
    ];
    for (expected, change) in cases {
        assert_eq!(hello_status(&two, change).await, expected);
    }
    // A later version that still supports this one is accepted.
    let later = |h: &mut Hello| {
        h.version = 2;
        h.sender.as_mut().expect("a sender").attempt = 6;
    };
    assert_eq!(hello_status(&two, later).await, Code::Ok);
}

#[test]
fn contract_d4_a_sender_that_is_short_of_memory_asks_for_acknowledgements_at_once() {
    let account = Arc::new(OutboxAccount::default());
    let mut others = OutboxShare::new(Arc::clone(&account));
    let mut state = LinkState::new(WindowLimits::default(), Instant::now(), Duration::ZERO);
    state.window.charge_to(account);
    for (held, ack_now) in [(0, false), (OutboxAccount::DEFAULT_BYTES, true)] {
        others.set(held);
        assert!(state.window.push(batch(destination(0), 1, 20)).is_ok());
        assert_eq!(state.window.take_frame(1024).unwrap().ack_now, ack_now);
    }
}

#[tokio::test]
async fn a_link_that_is_down_reconnects_when_the_peer_opens_its_own() {
    let one = Node::start(1, |config| {
        let timings = &mut config.timings;
        timings.backoff_min = Duration::from_secs(3600);
        timings.backoff_max = timings.backoff_min;
        timings.grace = Duration::from_millis(1);
    })
    .await;
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let link = one.join(NodeId(2), 20, socket.local_addr().unwrap());
    drop(socket.accept().await);
    while !link.is_down() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let two = Node::start_on(2, socket, |_| {});
    two.join(one.id, 10, one.address);
    until_open(&link, true).await;
}
