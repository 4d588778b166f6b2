//! From the first byte to `<handshake/>`: contract S1 to S8.

use std::sync::atomic::Ordering;
use std::time::Duration;

use switchyard_listener::{ConflictBehaviour, StreamCondition};
use tokio::sync::Semaphore;

use crate::client::{Client, Event, SECRET, handshake, header, message};
use crate::fixture::{Fixture, Setup, bounded, in_both_setups, until};
use crate::switch::Switch;

in_both_setups!(
    contract_s1_s7_a_header_sent_byte_by_byte_gets_a_response,
    contract_s2_every_stream_has_its_own_id,
    contract_s3_s4_errors_before_the_stream_come_with_a_header,
    contract_s5_wrong_handshakes_of_every_length,
    contract_s5_exotic_forms_of_a_valid_handshake,
    contract_s5_s6_stanzas_pipelined_after_the_handshake_are_routed,
    contract_s7_bytes_before_the_handshake_are_bounded,
    contract_s7_not_a_byte_beyond_8_kib_is_taken_for_the_handshake,
    contract_s8_the_new_connection_is_refused,
    contract_s8_r1_whether_a_component_takes_a_served_host_is_the_registrars_decision,
    contract_s8_the_old_connection_is_kicked,
    contract_s5_v1_a_pipelined_enable_is_refused_after_the_handshake,
    contract_s5_pipelined_stanzas_are_routed_although_their_sender_has_left,
);

async fn contract_s1_s7_a_header_sent_byte_by_byte_gets_a_response(setup: Setup) {
    let fixture = setup.start().await;
    let mut client = Client::dial(fixture.address).await;
    for byte in header("Gateway.Example").bytes() {
        client.send([byte]).await;
    }
    let header = client.header().await;
    assert_eq!(
        header.content_namespace.as_deref(),
        Some("jabber:component:accept")
    );
    assert_eq!(header.from.as_deref(), Some("gateway.example"));
    assert_eq!(
        (header.version, header.xml_lang, header.to),
        (None, None, None)
    );
    assert_eq!(header.id.unwrap().len(), 32);
    assert_eq!(client.unread(), b"", "no features");
}

async fn contract_s2_every_stream_has_its_own_id(setup: Setup) {
    let fixture = setup.start().await;
    let mut ids = std::collections::HashSet::new();
    for _ in 0..20 {
        assert!(ids.insert(fixture.open("a.example").await.1));
    }
}

async fn contract_s3_s4_errors_before_the_stream_come_with_a_header(setup: Setup) {
    let fixture = setup.start().await;
    for (input, condition) in [
        (
            &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
            "not-well-formed",
        ),
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "not-well-formed"),
        (b"<stream:stream to='a.example'>", "not-well-formed"),
        (
            b"<?xml version='1.0' encoding='ISO-8859-1'?>",
            "unsupported-encoding",
        ),
        (b"<!DOCTYPE stream>", "restricted-xml"),
        (b"<foo>", "bad-format"),
        (
            b"<stream:stream xmlns='jabber:client' \
              xmlns:stream='http://etherx.jabber.org/streams' to='a.example'>",
            "invalid-namespace",
        ),
    ] {
        let mut client = Client::dial(fixture.address).await;
        client.send(input).await;
        assert!(client.header().await.id.is_some());
        client.end(Some(condition)).await;
    }
    let errors = fixture
        .metrics
        .stream_errors(StreamCondition::NotWellFormed);
    // The connector refuses these itself.
    assert_eq!(errors, if setup == Setup::Plain { 3 } else { 0 });
}

async fn contract_s5_wrong_handshakes_of_every_length(setup: Setup) {
    let fixture = setup.start().await;
    // Send all at once, because each consecutive failure is delayed longer.
    let mut clients = Vec::new();
    for length in 0..=44 {
        let (mut client, _) = fixture.open("a.example").await;
        client
            .send(format!("<handshake>{}</handshake>", "0".repeat(length)))
            .await;
        clients.push(client);
    }
    for mut client in clients {
        client.end(Some("not-authorized")).await;
    }
    let failures = fixture.metrics.auth_failures();
    assert_eq!(failures, if setup == Setup::Plain { 45 } else { 0 });
    for other in [
        "<handshake/>",
        "<foo/>",
        "<message to='b.example' from='a.example'/>",
    ] {
        let (mut client, _) = fixture.open("a.example").await;
        client.send(other).await;
        client.end(Some("not-authorized")).await;
    }
    assert!(fixture.switch.outbox("a.example").is_none());
}

async fn contract_s5_exotic_forms_of_a_valid_handshake(setup: Setup) {
    let fixture = setup.start().await;
    type Form = fn(&str) -> String;
    let forms: [Form; 4] = [
        |digest| format!("<handshake xmlns='jabber:component:accept'>\n{digest}\t</handshake>"),
        |digest| format!("<handshake><![CDATA[{digest}]]></handshake>"),
        |digest| {
            format!(
                "  \n<handshake >&#x{:x};{}</handshake>",
                digest.as_bytes()[0],
                &digest[1..]
            )
        },
        |digest| format!("<c:handshake xmlns:c='jabber:component:accept'>{digest}</c:handshake>"),
    ];
    for (index, form) in forms.iter().enumerate() {
        let (mut client, id) = fixture.open(&format!("c{index}.example")).await;
        let plain = handshake(&id, SECRET);
        let digest = plain
            .trim_start_matches("<handshake>")
            .trim_end_matches("</handshake>");
        client.send(form(digest)).await;
        assert_eq!(client.element().await, "<handshake/>", "{}", form(digest));
    }
}

async fn contract_s5_s6_stanzas_pipelined_after_the_handshake_are_routed(setup: Setup) {
    let mut switch = Switch::new();
    switch.registrations = Semaphore::new(0);
    let fixture = setup.with(|_| {}, switch).await;
    let (mut client, id) = fixture.open("a.example").await;
    let mut text = handshake(&id, SECRET);
    for number in 0..500 {
        text += &message("a.example", "a.example", number);
    }
    client.send(text).await;
    fixture.switch.registrations.add_permits(1);
    assert_eq!(client.element().await, "<handshake/>");
    for number in 0..500 {
        assert_eq!(
            client.element().await,
            message("a.example", "a.example", number)
        );
    }
}

#[tokio::test]
async fn contract_s7_dribbling_does_not_extend_the_negotiation() {
    let timeout = Duration::from_millis(300);
    let fixture = Fixture::configured(|config| config.state_timeout = timeout).await;
    for prefix in ["", "<stream:stream", &header("a.example")] {
        let mut client = Client::dial(fixture.address).await;
        client.send(prefix).await;
        let refused = || {
            fixture
                .metrics
                .stream_errors(StreamCondition::ConnectionTimeout)
        };
        let before = refused();
        // Whitespace must not extend the timeout.
        bounded("the listener gives up", async {
            while refused() == before {
                client.send(" ").await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        client.header().await;
        client.end(Some("connection-timeout")).await;
    }
}

async fn contract_s7_bytes_before_the_handshake_are_bounded(setup: Setup) {
    let fixture = setup.start().await;
    let long = "x".repeat(9000);
    for flood in [
        format!("<stream:stream a='{long}"),
        " ".repeat(9000),
        format!("{}<handshake>{long}", header("a.example")),
        format!("{}<handshake>{long}{long}</handshake>", header("a.example")),
    ] {
        let mut client = Client::dial(fixture.address).await;
        client.send(flood).await;
        client.header().await;
        client.end(Some("policy-violation")).await;
    }
}

async fn contract_s7_not_a_byte_beyond_8_kib_is_taken_for_the_handshake(setup: Setup) {
    let fixture = setup.start().await;
    let negotiation = async |bytes: usize| {
        let (mut client, id) = fixture.open("a.example").await;
        let handshake = handshake(&id, SECRET);
        let padding = bytes - header("a.example").len() - handshake.len();
        client.send(" ".repeat(padding) + &handshake).await;
        client
    };
    let mut refused = negotiation(8 * 1024 + 1).await;
    refused.end(Some("policy-violation")).await;
    let mut accepted = negotiation(8 * 1024).await;
    assert_eq!(accepted.element().await, "<handshake/>");
}

async fn contract_s8_the_new_connection_is_refused(setup: Setup) {
    let fixture = setup.start().await;
    let mut first = fixture.connect("a.example").await;
    let (mut second, id) = fixture.open("A.example").await;
    second.send(handshake(&id, SECRET)).await;
    second.end(Some("conflict")).await;
    first.send(message("a.example", "a.example", 1)).await;
    assert_eq!(first.element().await, message("a.example", "a.example", 1));
}

async fn contract_s8_r1_whether_a_component_takes_a_served_host_is_the_registrars_decision(
    setup: Setup,
) {
    let fixture = setup.start().await;
    let _first = fixture.connect("example.ORG").await;
    assert!(fixture.switch.outbox("example.org").is_some());
    let (mut second, id) = fixture.open("example.org").await;
    second.send(handshake(&id, SECRET)).await;
    second.end(Some("conflict")).await;
}

async fn contract_s8_the_old_connection_is_kicked(setup: Setup) {
    let kick = |config: &mut switchyard_listener::ListenerConfig| {
        config.conflict = ConflictBehaviour::KickOld;
    };
    let fixture = setup.configured(kick).await;
    let mut old = fixture.connect("a.example").await;
    // A wrong secret does not replace the old connection.
    let (mut wrong, _) = fixture.open("a.example").await;
    wrong.send("<handshake>0</handshake>").await;
    wrong.end(Some("not-authorized")).await;
    old.send(message("a.example", "a.example", 1)).await;
    assert_eq!(old.element().await, message("a.example", "a.example", 1));

    let mut new = fixture.connect("a.example").await;
    let error = old.element().await;
    assert!(error.contains("<conflict ") && error.contains(">Replaced by new connection<"));
    assert_eq!(old.next().await, Event::End);
    // Contract R5: the old connection's late unregistration does not affect the new one.
    drop(old);
    until("the old connection is gone", || {
        fixture.metrics.connections() == 1
    })
    .await;
    new.send(message("a.example", "a.example", 2)).await;
    assert_eq!(new.element().await, message("a.example", "a.example", 2));
}

#[tokio::test]
async fn contract_r5_a_component_that_leaves_during_registration_is_unregistered() {
    let mut switch = Switch::new();
    switch.registrations = Semaphore::new(0);
    let fixture = Fixture::with(|_| {}, switch).await;
    let (mut client, id) = fixture.open("a.example").await;
    client.send(handshake(&id, SECRET)).await;
    drop(client);
    until("the connection is gone", || {
        fixture.metrics.accepted() == 1 && fixture.metrics.connections() == 0
    })
    .await;
    fixture.switch.registrations.add_permits(1);
    fixture.connect("a.example").await;
    assert_eq!(fixture.switch.unbounced.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn contract_d1_stanzas_queued_for_a_refused_registration_bounce() {
    let mut switch = Switch::new();
    switch.registrations = Semaphore::new(1);
    let fixture = Fixture::with(|_| {}, switch).await;
    let mut sender = fixture.connect("a.example").await;
    let (mut refused, id) = fixture.open("b.example").await;
    refused.send(handshake(&id, SECRET)).await;
    until("the name is held", || {
        fixture.switch.outbox("b.example").is_some()
    })
    .await;
    // The second shows that the first has been routed.
    sender.send(message("a.example", "b.example", 1)).await;
    sender.send(message("a.example", "a.example", 2)).await;
    assert_eq!(sender.element().await, message("a.example", "a.example", 2));
    fixture.switch.registrations.close();
    refused.end(Some("resource-constraint")).await;
    let bounce = sender.element().await;
    assert!(bounce.contains("type='error'"), "{bounce}");
    assert_eq!(fixture.metrics.undelivered(), 1);
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let fixture = Fixture::start().await;
    let secret = switchyard_listener::Secret::new(SECRET);
    let config = switchyard_listener::ListenerConfig::new(fixture.address, secret);
    let error = switchyard_listener::Listener::bind(config).unwrap_err();
    let expected = format!("cannot listen on {} (listen.component)", fixture.address);
    assert_eq!(error.to_string(), expected);
    // The cause is not repeated in the message, so an error chain prints it once.
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.starts_with("Address already in use"), "{cause}");
}

async fn contract_s5_v1_a_pipelined_enable_is_refused_after_the_handshake(setup: Setup) {
    let fixture = setup.start().await;
    let (mut client, id) = fixture.open("a.example").await;
    let enable = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>";
    client.send(handshake(&id, SECRET) + enable).await;
    assert_eq!(client.element().await, "<handshake/>");
    let refusal = client.element().await;
    assert!(
        refusal.starts_with("<enable ") && refusal.contains("<bad-request "),
        "{refusal}"
    );
    assert!(
        refusal.contains(">only message, presence and iq are stanzas<"),
        "{refusal}"
    );
}

async fn contract_s5_pipelined_stanzas_are_routed_although_their_sender_has_left(setup: Setup) {
    let mut switch = Switch::new();
    switch.registrations = Semaphore::new(1);
    let fixture = setup.with(|_| {}, switch).await;
    let mut receiver = fixture.connect("b.example").await;
    let (mut script, id) = fixture.open("a.example").await;
    let stanza = message("a.example", "b.example", 1);
    script.send(handshake(&id, SECRET) + &stanza).await;
    script.close();
    until("the name is held", || {
        fixture.switch.outbox("a.example").is_some()
    })
    .await;
    // The listener sees the end of the input before the registration.
    tokio::time::sleep(Duration::from_millis(50)).await;
    fixture.switch.registrations.add_permits(1);
    assert_eq!(receiver.element().await, stanza);
}
