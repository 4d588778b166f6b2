//! A resumable client's acknowledgements while the memory budget is full.

use std::sync::Arc;

use switchyard_listener::{BlockReason, Delivery, Origin, OutboxAccount, OutboxShare, Sender};
use tokio::io::AsyncWriteExt;

use super::*;
use crate::client::{message, number};

const BUDGET: usize = 4 << 20;

fn queue(fixture: &Fixture, size: usize) {
    let stanza = message("far.example", "a.example", 7).replace("Hello", &"x".repeat(size));
    let mut delivery = Delivery::reply(stanza.into(), 1);
    let sender = Sender::server(Arc::default(), false);
    delivery.origin = Some(Origin { sender, number: 0 });
    let outbox = fixture.switch.outbox("a.example").unwrap();
    outbox.push_from_peer(delivery).unwrap();
}

/// A listener whose budget is full, and its client, whose window one stanza has filled.
async fn with_full_window() -> (Fixture, Client, OutboxShare) {
    let account = Arc::new(OutboxAccount::new(BUDGET));
    let fixture = Fixture::accounted(&account);
    let mut client = fixture.enable("a.example").await;
    let mut full = OutboxShare::new(account);
    full.set(BUDGET);
    queue(&fixture, 40_000);
    assert_eq!(number(&client.significant().await), 7);
    (fixture, client, full)
}

#[tokio::test]
async fn contract_d4_a_large_stanza_does_not_wait_for_a_loan_that_its_own_connection_holds() {
    let (fixture, mut client, _full) = with_full_window().await;
    queue(&fixture, BUDGET / 6);
    let large = message("a.example", "held.example", 0).replace("Hello", &"x".repeat(100_000));
    client.send(large + &ack(1)).await;
    until("it is routed", || fixture.switch.held.lock().len() == 1).await;
    assert!(fixture.switch.releases.lock().is_empty());
}

#[tokio::test]
async fn contract_d4_bounces_pass_a_window_whose_acknowledgement_waits_behind_their_cause() {
    const COUNT: usize = 1000;
    let (_fixture, client, _full) = with_full_window().await;
    let (mut client, mut writing) = client.split();
    let flood: String = (0..COUNT)
        .map(|n| message("a.example", "nowhere.example", n))
        .collect();
    let sending = async { writing.write_all(flood.as_bytes()).await.unwrap() };
    let receiving = async {
        // Less than all: the window closes again when the reader has caught up.
        for expected in 0..COUNT / 2 {
            assert_eq!(number(&client.significant().await), expected);
        }
    };
    tokio::join!(sending, receiving);
}

#[tokio::test]
async fn contract_d4_an_acknowledgement_behind_a_few_bounces_is_read_without_an_overdraft() {
    const COUNT: usize = 30;
    let (_fixture, mut client, mut full) = with_full_window().await;
    full.set(2 * BUDGET);
    let stanzas: String = (0..COUNT)
        .map(|n| message("a.example", "nowhere.example", n))
        .collect();
    client.send(stanzas + &ack(1)).await;
    assert_eq!(number(&client.significant().await), 0);
}

#[tokio::test]
async fn contract_g3_one_read_of_tiny_stanzas_adds_few_replies_to_a_full_budget() {
    let (fixture, mut client, mut full) = with_full_window().await;
    full.set(2 * BUDGET);
    let outbox = fixture.switch.outbox("a.example").unwrap();
    client.send("<iq/>".repeat(1000)).await;
    let is_blocked = || outbox.meter().block_reason() == Some(BlockReason::Replies);
    until("the client is no longer read", is_blocked).await;
    // The amounts for a stalled sender and receiver in `docs/reference/limits.md`.
    assert!(outbox.queued_bytes() < (10 + 17) * 1024, "{outbox:?}");
}
