//! Enabling and resuming a stream.

use std::sync::atomic::Ordering;

use switchyard_listener::Resumption;
use tokio::sync::Semaphore;

use super::*;
use crate::client::{message, number};
use crate::switch::Switch;

fn resume(token: &str) -> String {
    format!("<resume {SM} previd='{token}' h='0'/>")
}

#[tokio::test]
async fn max_is_positive_for_a_hold_below_a_second() {
    let fixture = Fixture::configured(|it| it.hold = Duration::from_millis(500)).await;
    let mut client = fixture.attempt("a.example", ENABLE, SECRET).await;
    assert_eq!(client.element().await, "<handshake/>");
    assert_eq!(attribute(&client.element().await, "max"), "1");
}

#[tokio::test]
async fn a_token_resumes_and_uncertain_stanzas_bounce() {
    let fixture = Fixture::configured(|it| it.hold = Duration::from_secs(7)).await;
    let mut client = fixture.attempt("a.example", ENABLE, SECRET).await;
    assert_eq!(client.element().await, "<handshake/>");
    let enabled = client.element().await;
    let token = attribute(&enabled, "id");
    assert_eq!(token.len(), 64);
    assert_eq!(
        enabled,
        format!("<enabled {SM} id='{token}' resume='true' max='7'/>")
    );
    client.reset();
    assert_eq!(
        fixture.released("a.example").await,
        Some(Suspension::Broken)
    );

    let mut receiver = fixture.connect("b.example").await;
    let mut client = fixture.attempt("a.example", &resume(token), SECRET).await;
    assert_eq!(client.element().await, "<handshake/>");
    assert_eq!(
        client.element().await,
        format!("<resumed {SM} previd='{token}' h='0'/>")
    );
    let arrivals = fixture.switch.arrivals.lock().clone();
    assert!(arrivals.iter().all(|it| it.source.is_loopback()));
    let requests: Vec<_> = arrivals.into_iter().map(|it| it.resumption).collect();
    assert!(
        matches!(&requests[..], [Some(Resumption::Enable(a)), None, Some(Resumption::Resume(b))] if a == b)
    );

    let stanzas = [
        message("a.example", "b.example", 0),
        message("forged.example", "b.example", 1),
        // The final dot makes the node rewrite it.
        message("a.example", "b.example.", 2),
        message("a.example", "b.example", 3),
    ];
    client
        .send(format!(
            "<uncertain {RS} count='3'/>{}{REQUEST}",
            stanzas.concat()
        ))
        .await;
    assert_eq!(number(&receiver.element().await), 3);
    let conditions = [
        "remote-server-timeout",
        "bad-request",
        "remote-server-timeout",
    ];
    for (expected, condition) in conditions.into_iter().enumerate() {
        let bounce = client.significant().await;
        assert!(
            number(&bounce) == expected && bounce.contains(condition),
            "{bounce}"
        );
    }
    while client.next_ack().await != 4 {}
}

#[tokio::test]
async fn a_stream_stays_plain_if_resumption_is_unavailable() {
    let fixture = Fixture::start().await;
    let acks_only = format!("<enable {SM}/>");
    for (domain, request) in [("a.example", &*acks_only), ("b.example", ENABLE)] {
        let mut client = fixture.attempt(domain, request, SECRET).await;
        assert_eq!(client.element().await, "<handshake/>");
        assert_eq!(client.element().await, format!("<failed {SM}/>"));
        client.send(message(domain, domain, 5)).await;
        assert_eq!(number(&client.element().await), 5);
        client.reset();
        assert_eq!(fixture.released(domain).await, None);
        fixture.switch.resumes.store(false, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn a_bad_start_is_refused_before_the_registrar_sees_it() {
    let fixture = Fixture::start().await;
    for (request, secret, condition) in [
        (resume("abc"), SECRET, "conflict"),
        (format!("<resume {SM}/>"), SECRET, "conflict"),
        (resume(&"0".repeat(64)), "wrong", "not-authorized"),
        (ENABLE.repeat(2), SECRET, "not-authorized"),
    ] {
        let mut client = fixture.attempt("a.example", &request, secret).await;
        client.end(Some(condition)).await;
    }
    let (mut unannounced, id) = fixture.open("a.example").await;
    unannounced
        .send(format!("{ENABLE}{}", handshake(&id, SECRET)))
        .await;
    unannounced.end(Some("not-authorized")).await;
    assert!(fixture.switch.arrivals.lock().is_empty());
}

#[tokio::test]
async fn an_abandoned_resumption_keeps_the_instance() {
    let mut switch = Switch::new();
    switch.registrations = Semaphore::new(0);
    let fixture = Fixture::with(|_| {}, switch).await;
    for (domain, request, expected) in [
        (
            "a.example",
            &*resume(&"0".repeat(64)),
            Some(Suspension::Moved),
        ),
        ("b.example", ENABLE, None),
    ] {
        let client = fixture.attempt(domain, request, SECRET).await;
        until("the registration", || {
            fixture.switch.outbox(domain).is_some()
        })
        .await;
        client.reset();
        assert_eq!(fixture.released(domain).await, expected);
    }
}
