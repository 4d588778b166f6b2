//! A session with a node that states its limits and signs its pings.

use super::*;
use crate::component::ResumeToken;

const WRITE_TIMEOUT: u64 = 3000;
const TOKEN: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

fn with_limits() -> AcceptedStream {
    AcceptedStream {
        capabilities: NodeCapabilities::read(
            format!("<s resumption='1' max_stanza_size='2000' write_timeout='{WRITE_TIMEOUT}'>")
                .as_bytes(),
        ),
        ..accepted(Some(TOKEN))
    }
}

/// The component has sent `pipelined` after its handshake.
fn connected(pipelined: &str) -> Fixture {
    let now = Instant::now();
    let session = ConnectorSession::new(header(), TIMEOUT, now);
    let mut it = Fixture { session, now };
    it.component_writes(pipelined);
    assert_eq!(it.component_reads(), "");
    it.session.accepted(with_limits(), now);
    assert_eq!(it.component_reads(), "<handshake/>");
    it
}

fn end_element() -> String {
    format!("<end xmlns='{RS}'/>")
}

#[test]
fn contract_s10_a_component_that_ends_its_stream_gets_what_the_node_flushes() {
    let mut it = connected("");
    it.component_writes(&(message(1) + END));
    assert!(it.node_reads().starts_with(&(message(1) + &end_element())));
    it.node_writes(&message(2));
    (0..4).for_each(|_| it.pass(700));
    assert_eq!(it.session.need(), None, "the node waits for the component");
    assert!(!it.node_reads().contains("<a "));
    assert_eq!(it.component_reads(), message(2));
    it.pass(20);
    assert_eq!(it.node_reads(), format!("<a xmlns='{SM}' h='1'/>"));
    it.node_writes(END);
    assert_eq!(it.component_reads(), END);
}

#[test]
fn contract_s10_after_a_half_close_stanzas_count_once_no_reset_has_come() {
    for is_reset in [false, true] {
        let mut it = connected("");
        it.session.component_closed(it.now);
        it.node_writes(&message(1));
        assert_eq!(it.component_reads().trim(), message(1));
        it.pass(50);
        assert_eq!(it.node_reads(), dropped_cause());
        if is_reset {
            it.session.component_gone(it.now);
        }
        it.pass(50);
        it.pass(20);
        let expected = match is_reset {
            true => format!("<a xmlns='{SM}' h='0'/>{END}"),
            false => format!("{}<a xmlns='{SM}' h='1'/>", end_element()),
        };
        assert_eq!(it.node_reads(), expected);
    }
}

#[test]
fn contract_x3_v5_an_unfinished_response_above_the_limit_is_refused_and_replaced() {
    let start = format!(
        "<iq type='result' id='big' from='a.test' to='b.test'><a>{}",
        "x".repeat(2000)
    );
    for is_pipelined in [false, true] {
        let mut it = connected(if is_pipelined { &start } else { "" });
        it.component_writes(if is_pipelined { "" } else { &start });
        let sent = it.node_reads();
        assert!(
            sent.starts_with("<iq from='a.test' to='b.test' id='big' type='error'>"),
            "{sent}"
        );
        assert!(
            sent.contains("condition='policy-violation'>the stanza is longer"),
            "{sent}"
        );
        it.node_writes(END);
        assert!(
            it.component_reads()
                .starts_with("<stream:error><policy-violation ")
        );
    }
}

#[test]
fn contract_x3_a_command_keeps_its_instance_after_an_oversized_stanza() {
    let now = Instant::now();
    let mut session = ConnectorSession::for_command(header(), TIMEOUT, now);
    session.accepted(with_limits(), now);
    session.attach(&header());
    session.component_input(format!("<message>{}", "x".repeat(2000)).as_bytes(), now);
    let closing_bytes = session.take_closing_bytes().unwrap();
    assert!(closing_bytes.starts_with(b"<stream:error><policy-violation "));
    assert!(session.awaits_component());
}

#[test]
fn contract_s11_unread_refusals_are_bounded_and_end_the_instance_at_the_write_timeout() {
    let requests = format!("<r xmlns='{SM}'/>").repeat(100);
    let mut it = connected(&requests);
    while it.session.wants_component_input() {
        it.component_writes(&requests);
        assert!(it.session.for_component().len() < 6 << 20);
    }
    // Any progress restarts the timeout.
    for progress in [true, false] {
        assert!(!it.session.is_closing());
        it.pass(WRITE_TIMEOUT - 1);
        it.node_writes(&format!("<a xmlns='{SM}' h='0'/>"));
        if progress {
            it.session.wrote_to_component(1, it.now);
            it.pass(0);
        }
    }
    assert_eq!(it.node_reads(), "");
    it.pass(1);
    let sent = it.node_reads();
    assert!(
        sent.contains("write_timeout</end>") && sent.ends_with(END),
        "{sent}"
    );
    it.node_writes(END);
    assert!(it.component_reads().contains("write_timeout</text>"));
}

#[test]
fn contract_d1_stanzas_that_bounce_at_a_timeout_are_not_also_delivered() {
    let mut it = connected("");
    it.node_writes(&[1, 2, 3].map(message).concat());
    it.session.wrote_to_component(5, it.now);
    it.node_writes(&stream_error("connection-timeout"));
    let rest = message(1)[5..].to_owned() + &stream_error("connection-timeout");
    assert_eq!(it.component_reads(), rest);
}

#[test]
fn contract_b6_only_a_reply_to_a_real_ping_makes_an_instance_responsive() {
    let real = PingKey::of(&ResumeToken::from_hex(TOKEN).unwrap()).id(1);
    for (id, is_responsive) in [(PingKey::random().id(1), false), (real, true)] {
        let mut it = connected("");
        it.component_writes(&format!("<iq type='result' id='{id}'/>"));
        it.lose_node();
        it.session.accepted(with_limits(), it.now);
        assert_eq!(it.node_reads().contains("<responsive "), is_responsive);
    }
}
