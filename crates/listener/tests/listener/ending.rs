//! How streams end and stay alive: contract S3, S9 to S12.

use std::time::Duration;

use switchyard_listener::{ConflictBehaviour, ListenerConfig};
use tokio::io::AsyncWriteExt;

use crate::client::{Event, SECRET, handshake, header, message, number};
use crate::fixture::{Fixture, Setup, bounded, in_both_setups, until};

in_both_setups!(
    contract_s9_a_second_header_is_a_policy_violation,
    contract_s10_pending_stanzas_come_before_the_end,
    rfc6120_4_9_a_stream_error_of_the_component_gets_no_error_in_response,
    contract_x4_no_element_of_the_streams_namespace_is_sent_back,
    a_component_that_stops_sending_still_gets_what_is_pending,
    contract_s3_a_stream_error_arrives_despite_further_input,
    contract_s11_an_idle_stream_gets_whitespace_keepalives,
    contract_s10_d1_bounces_precede_the_end_however_the_component_ends,
    contract_d1_a_script_that_never_reads_loses_nothing,
    contract_s11_a_component_that_never_reads_its_errors_is_disconnected,
);

async fn contract_s9_a_second_header_is_a_policy_violation(setup: Setup) {
    let fixture = setup.start().await;
    let mut client = fixture.connect("a.example").await;
    client.send(header("a.example")).await;
    client.end(Some("policy-violation")).await;
    until("the name is free", || {
        fixture.switch.outbox("a.example").is_none()
    })
    .await;
}

async fn contract_s10_pending_stanzas_come_before_the_end(setup: Setup) {
    let fixture = setup.start().await;
    let mut client = fixture.connect("a.example").await;
    let mut text = String::new();
    for number in 0..2000 {
        text += &message("a.example", "a.example", number);
    }
    client.send(text + "</stream:stream>").await;
    for number in 0..2000 {
        assert_eq!(
            client.element().await,
            message("a.example", "a.example", number)
        );
    }
    client.end(None).await;
    // Before the handshake as well.
    let (mut client, _) = fixture.open("b.example").await;
    client.send("</stream:stream>").await;
    client.end(None).await;
}

async fn rfc6120_4_9_a_stream_error_of_the_component_gets_no_error_in_response(setup: Setup) {
    const ERROR: &str = "<stream:error><conflict xmlns='urn:ietf:params:xml:ns:xmpp-streams'/>\
         </stream:error>";
    let fixture = setup.start().await;
    let mut client = fixture.connect("a.example").await;
    let first = message("a.example", "a.example", 1);
    let late = message("a.example", "a.example", 2);
    client.send(format!("{first}{ERROR}{late}")).await;
    assert_eq!(client.element().await, first);
    client.end(None).await;
    assert_eq!(fixture.metrics.stanza_errors(), 0);
    // Before the handshake as well.
    let (mut client, _) = fixture.open("b.example").await;
    client.send(ERROR).await;
    client.end(None).await;
    assert_eq!(fixture.metrics.auth_failures(), 0);
}

async fn contract_x4_no_element_of_the_streams_namespace_is_sent_back(setup: Setup) {
    let fixture = setup.start().await;
    let mut client = fixture.connect("a.example").await;
    let first = message("a.example", "a.example", 1);
    client.send(format!("{first}<stream:features/>")).await;
    assert_eq!(client.element().await, first);
    client.end(Some("bad-format")).await;
}

async fn a_component_that_stops_sending_still_gets_what_is_pending(setup: Setup) {
    let fixture = setup.start().await;
    let mut client = fixture.connect("a.example").await;
    client.send(message("a.example", "a.example", 1)).await;
    client.stop_sending().await;
    assert_eq!(client.element().await, message("a.example", "a.example", 1));
    client.end(None).await;
    until("the name is free", || {
        fixture.switch.outbox("a.example").is_none()
    })
    .await;
}

async fn contract_s3_a_stream_error_arrives_despite_further_input(setup: Setup) {
    let fixture = setup.start().await;
    for _ in 0..20 {
        let mut client = fixture.connect("a.example").await;
        client.send("<!-- -->").await;
        for _ in 0..20 {
            client.send(" ".repeat(10_000)).await;
        }
        assert!(client.element().await.contains("<restricted-xml "));
        // The server has ended the stream but still drains it. A reset would fail these writes.
        for _ in 0..20 {
            client.send(" ".repeat(10_000)).await;
            tokio::task::yield_now().await;
        }
        client.end(None).await;
        drop(client);
        until("the name is free", || {
            fixture.switch.outbox("a.example").is_none()
        })
        .await;
    }
}

async fn contract_s11_an_idle_stream_gets_whitespace_keepalives(setup: Setup) {
    let keepalive = Duration::from_millis(50);
    let fixture = setup
        .configured(|config| config.keepalive = keepalive)
        .await;
    let mut client = fixture.connect("a.example").await;
    client.send(message("a.example", "a.example", 0)).await;
    assert_eq!(client.element().await, message("a.example", "a.example", 0));
    while !client.unread().ends_with(b"   ") {
        assert_ne!(client.read().await, 0);
    }
    // With `ping_timeout`, a ping can follow the message.
    let unread = String::from_utf8_lossy(client.unread()).trim().to_owned();
    let is_ping = setup == Setup::Recommended && unread.contains("urn:xmpp:ping");
    assert!(unread.is_empty() || is_ping, "{unread}");
    // Whitespace from the component is ignored.
    client.send("  \n ").await;
    client.send(message("a.example", "a.example", 1)).await;
    assert_eq!(client.element().await, message("a.example", "a.example", 1));
}

#[tokio::test]
async fn contract_s12_a_shutdown_flushes_and_sends_system_shutdown() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect("a.example").await;
    let mut waiting = fixture.open("b.example").await.0;
    client.send(message("a.example", "a.example", 1)).await;
    let outbox = fixture.switch.outbox("a.example").unwrap();
    until("the stanza is written", || {
        outbox.meter().stanzas_out() == 1
    })
    .await;
    fixture.shutdown.cancel();
    assert_eq!(client.element().await, message("a.example", "a.example", 1));
    client.end(Some("system-shutdown")).await;
    waiting.end(Some("system-shutdown")).await;
    drop((client, waiting));
    bounded("the listener ends", fixture.serving).await.unwrap();
    assert!(fixture.switch.outbox("a.example").is_none());
    assert!(
        tokio::net::TcpStream::connect(fixture.address)
            .await
            .is_err()
    );
    assert_eq!(fixture.metrics.connections(), 0);
}

#[tokio::test]
async fn contract_d1_late_input_of_a_replaced_component_is_routed() {
    let kick = |config: &mut ListenerConfig| config.conflict = ConflictBehaviour::KickOld;
    let fixture = Fixture::configured(kick).await;
    let mut reader = fixture.connect("b.example").await;
    let mut old = fixture.connect("a.example").await;
    let _present = fixture.connect("a.example").await;
    old.end(Some("conflict")).await;
    // More than one batch.
    let late: Vec<String> = (0..600)
        .map(|number| message("a.example", "b.example", number))
        .collect();
    old.send(&late.concat()).await;
    for expected in late {
        assert_eq!(reader.element().await, expected);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow-tests"]
async fn contract_s12_a_stalled_component_cannot_block_the_shutdown() {
    let quick = |config: &mut ListenerConfig| config.flush_timeout = Duration::from_millis(100);
    let fixture = Fixture::configured(quick).await;
    let mut stalled = fixture.connect("deaf.example").await;
    let mut sender = fixture.connect("a.example").await;
    let sent = fixture.congest(&mut sender, "deaf.example").await;
    fixture.shutdown.cancel();
    // The sender gets bounces for the stanzas that the stalled component did not take.
    let mut outcomes = vec![0; sent];
    loop {
        let element = sender.element().await;
        if element.contains("<system-shutdown ") {
            break;
        }
        outcomes[number(&element)] += 1;
    }
    bounded("the listener ends", fixture.serving).await.unwrap();
    assert!(outcomes.contains(&1));
    // The listener resets a connection with unacknowledged stanzas.
    while let Ok(1..) = stalled.try_read().await {}
    while let Event::Element(element) = stalled.next().await {
        outcomes[number(&element)] += 1;
    }
    assert!(outcomes.iter().all(|outcomes| *outcomes == 1));
}

#[tokio::test]
async fn contract_s6_a_slow_registration_is_ended_by_a_shutdown() {
    let mut switch = crate::switch::Switch::new();
    switch.registrations = tokio::sync::Semaphore::new(0);
    let fixture = Fixture::with(|_| {}, switch).await;
    let (mut client, id) = fixture.open("a.example").await;
    client.send(handshake(&id, SECRET)).await;
    client.send(message("a.example", "a.example", 1)).await;
    fixture.shutdown.cancel();
    client.end(Some("system-shutdown")).await;
    until("the connection is gone", || {
        fixture.metrics.connections() == 0
    })
    .await;
    assert!(fixture.switch.outbox("a.example").is_none());
}

async fn contract_s10_d1_bounces_precede_the_end_however_the_component_ends(setup: Setup) {
    let fixture = setup.start().await;
    for (number, (last, condition)) in [
        ("</stream:stream>", None),
        ("", None),
        ("<a></b>", Some("not-well-formed")),
    ]
    .into_iter()
    .cycle()
    .take(12)
    .enumerate()
    {
        let own = format!("c{number}.example");
        let mut client = fixture.connect(&own).await;
        let stanzas = message(&own, "nowhere.example", 1) + &message(&own, &own, 2);
        client.send(stanzas + last).await;
        client.stop_sending().await;
        assert!(client.element().await.contains("<remote-server-not-found "));
        assert_eq!(client.element().await, message(&own, &own, 2));
        client.end(condition).await;
    }
}

/// The client's socket has Nagle's algorithm on, like a script's.
async fn contract_d1_a_script_that_never_reads_loses_nothing(setup: Setup) {
    let fixture = setup.start().await;
    let mut receiver = fixture.connect("b.example").await;
    for round in 0..20 {
        let own = format!("c{round}.example");
        let mut script = fixture.connect(&own).await;
        tokio::time::sleep(Duration::from_millis(round)).await;
        assert_eq!(
            script.unread(),
            b"",
            "a script would leave this in its socket"
        );
        // More than the kernel acknowledges at once.
        for number in 0..50 {
            script.send(message(&own, "b.example", number)).await;
        }
        script.close();
        for number in 0..50 {
            assert_eq!(receiver.element().await, message(&own, "b.example", number));
        }
    }
}

async fn contract_s11_a_component_that_never_reads_its_errors_is_disconnected(setup: Setup) {
    let fixture = setup
        .configured(|it| it.write_timeout = Duration::from_millis(500))
        .await;
    let (_client, mut writing) = fixture.connect("a.example").await.split();
    let requests = "<r xmlns='urn:xmpp:sm:3'/>".repeat(1000);
    let flood = async { while writing.write_all(requests.as_bytes()).await.is_ok() {} };
    let freed = until("the name is free", || {
        fixture.switch.outbox("a.example").is_none()
    });
    tokio::select! {
        () = freed => {}
        () = flood => assert!(fixture.switch.outbox("a.example").is_none()),
    }
}
