//! A session whose component is a supervised command.

use super::*;

fn registered() -> Fixture {
    let now = Instant::now();
    let mut session = ConnectorSession::for_command(header(), TIMEOUT, now);
    session.accepted(accepted(Some("token")), now);
    Fixture { session, now }
}

#[test]
fn a_delayed_permit_does_not_extend_the_lease() {
    let mut it = registered();
    let start = it.now;
    it.node_writes(&format!("<run xmlns='{RS}' at='7' lease='10000'/>"));
    it.pass(9000);
    it.node_writes(&format!("<run xmlns='{RS}' at='1007' lease='10000'/>"));
    let end = start + Duration::from_millis(11_001);
    assert_eq!(it.session.lease(), Some(CommandLease::Until(end)));
}

#[test]
fn a_new_connection_starts_at_a_whole_stanza() {
    let mut it = registered();
    it.node_writes(&[message(1), message(2)].concat());
    assert_eq!(it.component_reads(), "");
    it.session.attach(&header());
    assert_eq!(it.component_reads(), "<handshake/>");
    it.session.wrote_to_component(5, it.now);
    it.session.component_closed(it.now);
    assert!(it.session.take_closing_bytes().is_some());
    it.session.attach(&header());
    assert_eq!(it.component_reads(), "<handshake/>");
    assert_eq!(it.component_reads(), message(2));
}

#[test]
fn waiting_stanzas_are_acknowledged_and_bounce_if_the_command_never_connects() {
    let mut it = registered();
    it.node_writes(&message("waits"));
    it.pass(100);
    assert!(it.node_reads().contains("h='1'"));
    it.session.finish(it.now);
    it.pass(0);
    let sent = it.node_reads();
    assert!(
        sent.contains("waits") && sent.contains("remote-server-timeout"),
        "{sent}"
    );
}
