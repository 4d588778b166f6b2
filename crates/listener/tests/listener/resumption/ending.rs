//! How a resumable stream ends or moves.

use std::sync::Arc;

use switchyard_listener::{CloseReason, Secret, Secrets};

use super::*;
use crate::client::{Event, message, number};

#[tokio::test]
async fn the_cause_of_the_end_decides_whether_the_instance_is_kept() {
    use Suspension::{Broken, Moved, Reset};

    for (cause, error, plain, resumable) in [
        ("close", None, None, None),
        ("eof", None, None, Some(Broken)),
        ("fault", Some("restricted-xml"), None, None),
        ("kick", Some("conflict"), None, None),
        ("disconnect", Some("policy-violation"), None, None),
        ("reset", Some("reset"), Some(Reset), Some(Reset)),
        ("s2s", Some("reset"), Some(Reset), Some(Reset)),
        ("revoke", Some("reset"), None, None),
        ("revoke and stop", Some("reset"), None, None),
        ("stop", Some("system-shutdown"), Some(Moved), Some(Moved)),
    ] {
        for (is_resumable, expected) in [(false, plain), (true, resumable)] {
            let fixture = Fixture::start().await;
            let mut client = match is_resumable {
                true => fixture.enable("a.example").await,
                false => fixture.connect("a.example").await,
            };
            let outbox = fixture.switch.outbox("a.example").unwrap();
            match cause {
                "close" => client.send("</stream:stream>").await,
                "eof" => client.stop_sending().await,
                "fault" => client.send("<!-- -->").await,
                "kick" => drop(outbox.close(CloseReason::Replaced)),
                "disconnect" => drop(outbox.close(CloseReason::Disconnected)),
                "reset" => outbox.reset("Reconnect"),
                "s2s" => fixture.reload(|it| it.s2s = !it.s2s),
                "stop" => {}
                _ => fixture.reload(|it| {
                    it.secrets = Secrets::from(Secret::new("new"));
                    it.disconnect_revoked = true;
                }),
            }
            if cause.ends_with("stop") {
                fixture.shutdown.cancel();
            }
            if cause == "stop" && is_resumable {
                assert_eq!(client.significant().await, format!("<move {RS}/>"));
                client.send(format!("<paused {RS}/>")).await;
            }
            if let Some(error) = error {
                client.expect_error(error).await;
                assert_eq!(fixture.switch.releases.lock().len(), 1, "{cause}");
            }
            assert_eq!(fixture.released("a.example").await, expected, "{cause}");
        }
    }
}

#[tokio::test]
async fn contract_d1_exactly_the_unacknowledged_stanzas_bounce() {
    for is_replaced in [false, true] {
        let fixture = Fixture::start().await;
        let mut sender = fixture.connect("a.example").await;
        let mut client = fixture.enable("b.example").await;
        let stanzas: String = (0..5)
            .map(|n| message("a.example", "b.example", n))
            .collect();
        sender.send(stanzas).await;
        while number(&client.significant().await) < 4 {}
        client
            .send(ack(2) + &message("b.example", "a.example", 99))
            .await;
        assert_eq!(number(&sender.element().await), 99);
        if is_replaced {
            fixture
                .switch
                .outbox("b.example")
                .unwrap()
                .close(CloseReason::Replaced);
            fixture.released("b.example").await;
            client.send(message("b.example", "a.example", 100)).await;
        } else {
            client.stop_sending().await;
        }
        for expected in 2..5 {
            let bounce = sender.element().await;
            assert!(
                number(&bounce) == expected && bounce.contains("<error"),
                "{bounce}"
            );
        }
    }
}

#[tokio::test]
async fn a_move_loses_and_bounces_nothing() {
    let fixture = Fixture::start().await;
    let other = fixture.beside(|_| {});
    let mut peer = other.connect("b.example").await;
    let mut client = fixture.enable("a.example").await;
    client
        .send(message("a.example", "held.example", 0) + REQUEST)
        .await;
    let handle = fixture.handle.clone();
    tokio::spawn(async move { handle.remove().await });
    assert_eq!(client.significant().await, format!("<move {RS}/>"));

    // Both directions still work, and the client has not acknowledged when it pauses.
    peer.send(message("b.example", "a.example", 10)).await;
    assert_eq!(number(&client.significant().await), 10);
    let last = [
        ("b.example", 1),
        ("held.example", 2),
        ("nowhere.example", 3),
    ];
    let last = last.map(|(to, n)| message("a.example", to, n));
    client
        .send(format!("{}{REQUEST}<paused {RS}/>", last.concat()))
        .await;
    assert_eq!(number(&peer.element().await), 1);
    let mut rest = Vec::new();
    while rest
        .last()
        .is_none_or(|it: &String| !it.starts_with("<stream:error>"))
    {
        match client.receive().await {
            element if element == REQUEST && !rest.is_empty() => client.send(ack(2)).await,
            element if element == REQUEST || element == ack(0) => {}
            element => rest.push(element),
        }
    }
    assert!(rest[0].contains("remote-server-not-found"), "{rest:?}");
    let unsent = [0, 2]
        .map(|n| message("a.example", "held.example", n))
        .concat();
    assert_eq!(
        rest[1..5].concat(),
        format!("<unsent {RS} count='2'/>{unsent}{}", ack(4))
    );
    assert!(rest[5].contains("system-shutdown"), "{rest:?}");
    client.end(None).await;
    assert_eq!(fixture.released("a.example").await, Some(Suspension::Moved));

    drop(client);
    let switch = Arc::clone(&fixture.switch);
    fixture.serving.await.unwrap();
    peer.send(message("b.example", "b.example", 11)).await;
    assert_eq!(number(&peer.element().await), 11, "nothing bounced");
    assert_eq!(
        switch.unbounced.load(std::sync::atomic::Ordering::Relaxed),
        0
    );
}

#[tokio::test]
async fn a_client_that_does_not_pause_gets_no_final_acknowledgement() {
    let fixture = Fixture::start().await;
    let mut client = fixture.enable("a.example").await;
    client
        .send(message("a.example", "held.example", 0) + REQUEST)
        .await;
    fixture.shutdown.cancel();
    assert_eq!(client.significant().await, format!("<move {RS}/>"));
    let error = loop {
        let element = client.receive().await;
        if element != ack(0) {
            break element;
        }
    };
    assert!(error.contains("system-shutdown"), "{error}");
    assert_eq!(fixture.released("a.example").await, Some(Suspension::Moved));
}

#[tokio::test]
async fn contract_s10_after_end_the_role_passes_on_and_the_queue_is_flushed() {
    let fixture = Fixture::start().await;
    for (end, error) in [
        (format!("<end {RS}/>"), None),
        (
            format!("<end {RS} condition='bad-format'>why</end>"),
            Some("bad-format"),
        ),
    ] {
        let own = format!("c{}.example", end.len());
        let mut client = fixture.enable(&own).await;
        let [before, after] = [1, 2].map(|it| message(&own, &own, it));
        client.send(format!("{before}{end}{after}")).await;
        assert_eq!(fixture.released(&own).await, None);
        assert_eq!(client.significant().await, before);
        client.send(ack(1)).await;
        if let Some(condition) = error {
            client.expect_error(condition).await;
            continue;
        }
        while let Event::Element(element) = client.next().await {
            assert!(
                element == REQUEST || count_of(&element).is_some(),
                "{element}"
            );
        }
    }
    assert_eq!(fixture.metrics.undelivered(), 0);
}
