//! Acknowledgements and the window on a resumable stream.

use std::sync::atomic::Ordering;

use switchyard_listener::{Delivery, StanzaCondition};
use tokio::io::AsyncWriteExt;

use super::*;
use crate::client::{message, number};
use crate::receipts::RemoteNode;

/// Queues `count` stanzas of 16 kB that have a sender, so that they are no replies.
fn fill(fixture: &Fixture, to: &str, count: usize) {
    let outbox = fixture.switch.outbox(to).unwrap();
    let sender = switchyard_listener::Sender::server(Default::default(), false);
    for n in 0..count {
        let stanza = message("far.example", to, n).replace("Hello", &"x".repeat(16_000));
        let mut delivery = Delivery::reply(stanza.into(), 1);
        let sender = sender.clone();
        delivery.origin = Some(switchyard_listener::Origin { sender, number: 0 });
        outbox.push_from_peer(delivery).unwrap();
    }
}

/// Reads until two heartbeats have no stanza between them. Returns the number of stanzas, and the
/// last count.
async fn read_until_stalled(client: &mut Client) -> (usize, usize) {
    let (mut stanzas, mut heartbeats) = (0, 0);
    loop {
        let element = client.receive().await;
        match count_of(&element) {
            Some(count) if heartbeats > 0 => return (stanzas, count),
            Some(_) => heartbeats += 1,
            None if element == REQUEST => {}
            None => (stanzas, heartbeats) = (stanzas + 1, 0),
        }
    }
}

#[tokio::test]
async fn stanzas_are_acknowledged_in_order_once_they_have_an_outcome() {
    let fixture = Fixture::start().await;
    let mut client = fixture.enable("a.example").await;
    for n in 0..3 {
        client
            .send(message("a.example", "held.example", n) + REQUEST)
            .await;
    }
    client.send(REQUEST.repeat(1000)).await;
    until("all are held", || fixture.switch.held.lock().len() == 3).await;
    drop(fixture.switch.held.lock().remove(1));
    assert_eq!([client.next_ack().await, client.next_ack().await], [0, 0]);
    drop(fixture.switch.held.lock().remove(0));
    while client.next_ack().await == 0 {}
    assert_eq!(client.next_ack().await, 2);

    fixture.switch.is_isolated.store(true, Ordering::Relaxed);
    assert_eq!(client.significant().await, format!("<isolated {RS}/>"));
}

#[tokio::test]
async fn a_full_window_delays_stanzas_and_bounces_but_no_heartbeats() {
    let fixture = Fixture::start().await;
    let mut client = fixture.enable("a.example").await;
    fill(&fixture, "a.example", 120);
    let (first, _) = read_until_stalled(&mut client).await;
    assert!((60..90).contains(&first), "{first} stanzas of 16 kB");

    for n in 0..2 {
        client
            .send(message("a.example", "held.example", n) + REQUEST)
            .await;
    }
    until("both are held", || fixture.switch.held.lock().len() == 2).await;
    drop(fixture.switch.held.lock().remove(0));
    while client.next_ack().await != 1 {}
    let second = fixture.switch.held.lock().remove(0);
    fixture
        .switch
        .bounce(&second, StanzaCondition::RemoteServerNotFound);
    drop(second);
    assert_eq!(read_until_stalled(&mut client).await, (0, 1));

    client.send(ack(first)).await;
    let mut last = String::new();
    loop {
        let element = client.receive().await;
        match count_of(&element) {
            Some(2) => break,
            None if element != REQUEST => last = element,
            _ => {}
        }
    }
    assert!(last.contains("remote-server-not-found"));
}

#[tokio::test]
async fn contract_d1_only_the_clients_count_confirms_a_receipt() {
    let fixture = Fixture::start().await;
    let mut client = fixture.enable("a.example").await;
    let node = RemoteNode::send(&fixture, "a.example", 5);
    assert_eq!(read_until_stalled(&mut client).await, (5, 0));
    assert_eq!(node.confirmed(), 0);
    for count in [2, 5] {
        client.send(ack(count)).await;
        until("the confirmation", || node.confirmed() == count).await;
    }
}

#[tokio::test]
async fn invalid_protocol_elements_end_the_instance() {
    let fixture = Fixture::start().await;
    let cases = [
        (ack(1), "policy-violation"),
        (ack(u32::MAX as usize), "policy-violation"),
        (format!("<a {SM} h='-1'/>"), "bad-format"),
        (format!("<uncertain {RS}/>"), "bad-format"),
        (format!("<paused {RS}/>"), "unsupported-stanza-type"),
    ];
    for (n, (element, condition)) in cases.into_iter().enumerate() {
        let domain = format!("c{n}.example");
        let mut client = fixture.enable(&domain).await;
        client.send(element).await;
        client.expect_error(condition).await;
        assert_eq!(fixture.released(&domain).await, None);
    }
}

#[tokio::test]
async fn a_client_that_acknowledges_nothing_is_stuck() {
    let fixture = Fixture::configured(|it| it.write_timeout = Duration::from_millis(700)).await;
    let mut sender = fixture.connect("a.example").await;
    let mut client = fixture.enable("b.example").await;
    sender.send(message("a.example", "b.example", 7)).await;
    assert_eq!(number(&client.significant().await), 7);
    let error = client.significant().await;
    assert!(
        error.contains("<connection-timeout ") && error.contains("write_timeout"),
        "{error}"
    );
    let bounce = sender.element().await;
    assert!(number(&bounce) == 7 && bounce.contains("remote-server-timeout"));
    assert_eq!(fixture.released("b.example").await, None);
}

/// The client's acknowledgements wait behind its stanzas, which wait for the window.
#[tokio::test]
async fn a_client_whose_input_is_blocked_by_its_own_window_does_not_deadlock() {
    const COUNT: usize = 200;
    let fixture = Fixture::configured(|it| it.outbox.soft = 64 * 1024).await;
    let (mut client, mut writing) = fixture.enable("a.example").await.split();
    let stanzas: String = (0..COUNT)
        .map(|n| message("a.example", "a.example", n))
        .collect();
    let stanzas = stanzas.replace("Hello", &"x".repeat(16_000));
    let sending = async { writing.write_all(stanzas.as_bytes()).await.unwrap() };
    let receiving = async {
        // Less than all: the window closes again when the reader has caught up.
        for expected in 0..COUNT * 3 / 4 {
            let stanza = client.significant().await;
            assert!(number(&stanza) == expected && !stanza.contains("<error"));
        }
    };
    tokio::join!(sending, receiving);
}

/// The test's runtime has one thread, so blocking it freezes the listener.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn after_a_stall_the_input_of_a_reset_connection_is_discarded() {
    let fixture = Fixture::start().await;
    let mut receiver = fixture.connect("b.example").await;
    let mut moved = fixture.enable("moved.example").await;
    let mut stayed = fixture.enable("stayed.example").await;
    moved.send(message("moved.example", "b.example", 0)).await;
    stayed.send(message("stayed.example", "b.example", 1)).await;
    moved.reset();
    std::thread::sleep(Duration::from_millis(1100));
    assert_eq!(
        fixture.released("moved.example").await,
        Some(Suspension::Broken)
    );
    stayed.send(message("stayed.example", "b.example", 2)).await;
    assert_eq!(number(&receiver.element().await), 1);
    assert_eq!(number(&receiver.element().await), 2);
}
