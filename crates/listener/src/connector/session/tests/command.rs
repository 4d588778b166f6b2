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

fn run(at: u64) -> String {
    format!("<run xmlns='{RS}' at='{at}' lease='10000'/>")
}

fn lease_until(end: Instant) -> Option<CommandLease> {
    Some(CommandLease::Until(end))
}

#[test]
fn contract_c7_a_permit_that_waited_during_a_suspend_counts_from_when_it_was_sent() {
    let (mut it, millis) = (registered(), Duration::from_millis);
    it.node_writes(&run(0));
    it.session.suspended(millis(30_000));
    assert_eq!(it.session.lease(), lease_until(it.now - millis(20_000)));
    it.node_writes(" ");
    assert_eq!(it.session.lease(), lease_until(it.now - millis(20_000)));
    it.node_writes(&run(1000));
    assert_eq!(it.session.lease(), lease_until(it.now - millis(18_999)));
    it.node_writes(&run(30_000));
    assert_eq!(it.session.lease(), lease_until(it.now + millis(10_000)));
    assert_eq!(it.session.need(), None);
}

#[test]
fn contract_c7_a_first_permit_that_may_have_waited_needs_a_new_connection() {
    const LONG: Duration = Duration::from_secs(30);
    let interruptions: [fn(&mut Fixture); 3] = [
        |it| it.session.suspended(LONG),
        // A frozen process.
        |it| it.now += LONG,
        |it| {
            it.lose_node();
            it.session.begin_handshake();
            it.session.suspended(LONG);
            it.session.accepted(accepted(Some("token")), it.now);
        },
    ];
    for interrupt in interruptions {
        let mut it = registered();
        interrupt(&mut it);
        it.node_writes(&[run(500), run(1000)].concat());
        assert_eq!(it.session.lease(), None);
        assert_eq!(it.session.need(), Some(DialReason::Silent));
        it.resume();
        it.node_writes(&run(0));
        let end = it.now + Duration::from_secs(10);
        assert_eq!(it.session.lease(), lease_until(end));
        assert_eq!(it.session.need(), None);
    }
}

#[test]
fn a_suspend_does_not_affect_a_permit_without_a_lease() {
    let mut it = registered();
    it.node_writes(&format!("<run xmlns='{RS}'/>"));
    it.session.suspended(Duration::from_secs(30));
    assert_eq!(it.session.lease(), Some(CommandLease::Unlimited));
    assert_eq!(it.session.need(), None);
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

#[test]
fn contract_c7_a_node_that_has_just_thawed_does_not_cut_the_running_lease_short() {
    for (granted, kept) in [(10_000, 7000), (25_000, 10_000), (4000, 2300)] {
        let mut it = registered();
        it.node_writes(&format!("<run xmlns='{RS}' at='0' lease='{granted}'/>"));
        it.now += Duration::from_secs(3);
        it.lose_node();
        it.resume();
        it.node_writes(&format!("<run xmlns='{RS}' at='0' lease='2300'/>"));
        let end = it.now + Duration::from_millis(kept);
        assert_eq!(it.session.lease(), lease_until(end));
    }
}

#[test]
fn contract_d1_a_waiting_stanza_that_its_node_has_bounced_does_not_bounce_again() {
    let mut it = registered();
    for (id, flag) in [("first", ""), ("second", " bounced='true'"), ("third", "")] {
        it.node_writes(&format!("{}<a xmlns='{SM}' h='0'{flag}/>", message(id)));
        it.lose_node();
        it.resume();
    }
    it.session.finish(it.now);
    it.pass(0);
    let sent = it.node_reads();
    let bounced = ["first", "second", "third"].map(|id| sent.contains(id));
    assert_eq!(bounced, [true, false, true], "{sent}");
}
