//! Scenarios with a node. `limits` covers its limits and pings, and `model` combines faults at random.

mod command;
mod limits;
mod model;

use std::time::Duration;

use tokio::time::Instant;

use super::elements::RS;
use super::*;
use crate::xmpp::xml::Limits;

const HEADER: &str = "<stream:stream xmlns='jabber:component:accept' \
    xmlns:stream='http://etherx.jabber.org/streams' xmlns:x='urn:x' to='a.test'>";
const END: &str = "</stream:stream>";
const TIMEOUT: Duration = Duration::from_secs(60);

fn header() -> ComponentHeader {
    ComponentHeader::read(HEADER.as_bytes()).unwrap()
}

fn accepted(token: Option<&str>) -> AcceptedStream {
    let mut framer = Framer::new(Limits::forwarded());
    framer.read_header(HEADER.as_bytes()).unwrap();
    AcceptedStream {
        framer,
        input: Vec::new(),
        token: token.map(str::to_owned),
        capabilities: NodeCapabilities {
            has_resumption: token.is_some(),
            ..NodeCapabilities::default()
        },
    }
}

fn message(id: impl std::fmt::Display) -> String {
    format!("<message from='a.test' to='b.test' id='{id}'/>")
}

fn stream_error(condition: &str) -> String {
    let error = StreamFailure::new(condition, "because").to_xml();
    format!("{}{END}", String::from_utf8_lossy(&error))
}

struct Fixture {
    session: ConnectorSession,
    now: Instant,
}

impl Fixture {
    fn connected(token: Option<&str>) -> Self {
        let now = Instant::now();
        let mut session = ConnectorSession::new(header(), TIMEOUT, now);
        session.accepted(accepted(token), now);
        let mut fixture = Self { session, now };
        assert_eq!(fixture.component_reads(), "<handshake/>");
        fixture
    }

    fn new() -> Self {
        Self::connected(Some("token"))
    }

    fn component_writes(&mut self, xml: &str) {
        self.session.component_input(xml.as_bytes(), self.now);
        self.session.advance(self.now);
    }

    fn node_writes(&mut self, xml: &str) {
        self.session.node_input(xml.as_bytes(), self.now);
        self.session.advance(self.now);
    }

    fn component_reads(&mut self) -> String {
        let bytes = self.session.for_component().to_vec();
        self.session.wrote_to_component(bytes.len(), self.now);
        self.session.advance(self.now);
        String::from_utf8(bytes).unwrap()
    }

    fn node_reads(&mut self) -> String {
        let bytes = self.session.for_node().to_vec();
        self.session.wrote_to_node(bytes.len());
        self.session.advance(self.now);
        String::from_utf8(bytes).unwrap()
    }

    fn pass(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
        self.session.advance(self.now);
    }

    fn lose_node(&mut self) {
        self.session.node_lost("reset".to_owned(), self.now);
        self.session.advance(self.now);
    }

    fn resume(&mut self) {
        assert_eq!(self.session.begin_handshake().as_deref(), Some("token"));
        self.session.accepted(accepted(Some("token")), self.now);
        self.session.advance(self.now);
    }
}

#[test]
fn the_handshake_is_written_alone() {
    let now = Instant::now();
    let mut session = ConnectorSession::new(header(), TIMEOUT, now);
    let input = message(1).into_bytes();
    session.accepted(
        AcceptedStream {
            input,
            ..accepted(None)
        },
        now,
    );
    assert_eq!(session.for_component(), b"<handshake/>");
}

#[test]
fn at_the_timeout_the_buffer_and_the_backlog_bounce() {
    let mut it = Fixture::new();
    it.component_writes(&message("sent"));
    it.lose_node();
    it.component_writes("<iq type='result' id='r' from='a.test' to='b.test'/>");
    it.component_writes("<message type='error' id='e' from='a.test' to='b.test'/>");
    it.component_writes("<message id='prefixed' from='a.test' to='b.test'><x:y/></message>");
    let (chunk, mut count) = (message("bulk").repeat(1000), 2);
    while it.session.wants_component_input() {
        it.component_writes(&chunk);
        count += 1000;
        assert!(count < 100_000, "no backpressure");
    }
    it.pass(59_999);
    assert_eq!(it.component_reads().trim(), "");
    it.pass(1);
    for _ in 0..3 {
        assert!(it.session.wants_component_input());
        it.pass(40);
        it.component_writes(&chunk);
        count += 1000;
    }
    it.pass(50);
    let output = it.component_reads();
    assert_eq!(output.matches("<remote-server-timeout ").count(), count);
    assert!(output.contains("xmlns:x='urn:x'"));
    assert!(output.contains("<remote-connection-failed ") && output.ends_with(END));
}

#[test]
fn a_component_that_dies_during_a_resumption_still_ends_its_instance() {
    let mut it = Fixture::new();
    it.lose_node();
    it.component_writes(&(message(1) + "<message><bo"));
    it.session.component_gone(it.now);
    it.session.component_closed(it.now);
    it.resume();
    let output = it.node_reads();
    assert!(output.starts_with(&message(1)) && output.ends_with(END));
    assert!(!output.contains("<bo"), "{output}");
    it.node_writes(END);
    assert!(it.session.is_ended());
    assert_eq!(it.session.undelivered(), 0);
}

#[test]
fn stanzas_for_a_dead_component_are_not_acknowledged() {
    let mut it = Fixture::new();
    it.node_writes(&message(1));
    it.component_reads();
    it.node_writes(&message(2));
    it.session.component_closed(it.now);
    it.component_reads();
    it.session.component_gone(it.now);
    it.node_writes(&message(3));
    let expected = format!("{}<a xmlns='{SM}' h='1'/>{END}", dropped_cause());
    assert_eq!(it.node_reads(), expected);
}

fn dropped_cause() -> String {
    let cause = crate::connector::failure::COMPONENT_DROPPED;
    format!("<cause xmlns='{RS}'>{cause}</cause>")
}

#[test]
fn only_a_temporary_error_or_a_fence_leads_to_a_resumption() {
    for (condition, was_attempted, resumes) in [
        ("system-shutdown", false, true),
        ("conflict", true, true),
        ("conflict", false, false),
        ("reset", true, false),
        ("policy-violation", true, false),
    ] {
        let mut it = Fixture::new();
        it.component_writes(&message(1));
        if was_attempted {
            it.session.begin_handshake();
        }
        it.node_writes(&stream_error(condition));
        assert_eq!(it.session.need().is_some(), resumes, "{condition}");
        let expected = (!resumes).then(|| stream_error(condition));
        assert_eq!(it.component_reads(), expected.unwrap_or_default());
    }
}

#[test]
fn a_failed_resumption_that_commits_late_does_not_end_the_session() {
    let mut it = Fixture::new();
    it.lose_node();
    it.session.begin_handshake();
    it.resume();
    it.node_writes(&stream_error("conflict"));
    assert_eq!(it.session.need(), Some(DialReason::Disconnected));
    it.resume();
    it.node_writes(&stream_error("conflict"));
    assert!(it.session.is_ended());
}

#[test]
fn a_stopping_connector_waits_for_bounces_and_bounces_later_input() {
    let mut it = Fixture::new();
    it.component_writes(&message(1));
    it.session.stop(it.now);
    it.component_writes(&message(2));
    assert!(it.component_reads().contains("id='2' type='error'"));
    let output = it.node_reads();
    assert!(
        output.contains("<end ") && !output.contains(END),
        "{output}"
    );
    it.node_writes(&format!("<a xmlns='{SM}' h='1'/>"));
    it.node_writes(END);
    assert!(it.component_reads().contains("<system-shutdown "));
}

#[test]
fn a_plain_stream_has_no_protocol_elements_and_ends_with_its_node() {
    let mut it = Fixture::connected(None);
    it.component_writes(&message(1));
    it.node_writes(&message(2));
    assert_eq!(it.component_reads(), message(2));
    (0..10).for_each(|_| it.pass(1000));
    assert_eq!((it.node_reads(), it.session.need()), (message(1), None));
    it.node_writes(&stream_error("system-shutdown"));
    assert_eq!(it.component_reads(), stream_error("system-shutdown"));
}

#[test]
fn time_that_the_connector_did_not_see_is_not_silence() {
    let mut it = Fixture::new();
    it.pass(20_000);
    assert_eq!(it.session.need(), None);
    it.pass(600);
    assert_eq!(it.session.need(), Some(DialReason::Silent));
    it.node_writes(&format!("<a xmlns='{SM}' h='0'/><isolated xmlns='{RS}'/>"));
    assert_eq!(it.session.need(), None);
    it.pass(500);
    it.node_writes(&format!("<isolated xmlns='{RS}'/>"));
    assert_eq!(it.session.need(), Some(DialReason::Isolated));
    it.pass(1200);
    assert_eq!(it.session.need(), None);
}

#[test]
fn contract_b6_a_new_node_gets_time_to_renew_its_lease_and_to_judge_a_ping() {
    let mut it = Fixture::new();
    let needs = [0, 500, 500, 500, 500].map(|millis| {
        it.pass(millis);
        it.node_writes(&format!("<isolated xmlns='{RS}'/>"));
        it.session.need()
    });
    assert_eq!(needs, [None, None, None, None, Some(DialReason::Isolated)]);
}

#[test]
fn a_large_stanza_reaches_the_node_before_its_end_and_in_one_piece() {
    let mut it = Fixture::new();
    let (mut written, mut read) = ("<message><body>".to_owned(), String::new());
    it.component_writes(&written);
    for _ in 0..40 {
        assert!(it.session.wants_component_input());
        let text = "x".repeat(64 * 1024);
        it.component_writes(&text);
        written += &text;
        read += &it.node_reads();
    }
    it.node_writes(&format!("<move xmlns='{RS}'/>"));
    assert!(read == written, "{} of {}", read.len(), written.len());
    it.component_writes(&format!("</body></message>{}", message(1)));
    let rest = format!("</body></message><paused xmlns='{RS}'/><r xmlns='{SM}'/>");
    assert_eq!(it.node_reads(), rest);
}

#[test]
fn a_component_cannot_send_protocol_elements() {
    let mut it = Fixture::new();
    it.component_writes(&format!("<a xmlns='{SM}' h='7'/><paused xmlns='{RS}'/>"));
    assert_eq!(it.node_reads(), "");
    assert_eq!(it.component_reads().matches("<bad-request ").count(), 2);
}

#[test]
fn malformed_input_ends_the_instance_after_the_earlier_stanzas() {
    let mut it = Fixture::new();
    it.component_writes(&(message(1) + "<a></b>"));
    it.node_writes(&format!("<a xmlns='{SM}' h='1'/>"));
    let output = it.node_reads();
    assert!(
        output.starts_with(&message(1)) && output.contains("condition='not-well-formed'"),
        "{output}"
    );
    it.node_writes(END);
    assert!(it.component_reads().contains("<not-well-formed "));
}

#[test]
fn contract_s11_an_idle_component_gets_keepalives_only_after_a_stanza() {
    let mut it = Fixture::new();
    it.pass(30_000);
    it.node_writes(" ");
    assert_eq!(it.component_reads(), "");
    it.node_writes(&message(1));
    assert_eq!(it.component_reads(), message(1));
    it.pass(30_000);
    assert_eq!(it.component_reads(), " ");
}

#[test]
fn repeated_grants_and_initial_presence_are_withheld_but_acknowledged() {
    let grant = |id: u8, access: &str| {
        format!(
            "<message from='host' to='a.test' id='{id}'><privilege xmlns='urn:xmpp:privilege:2'>\
             <perm access='{access}' type='both'/></privilege></message>"
        )
    };
    let presence = |rest: &str| format!("<presence from='u@host/r' to='a.test'{rest}");
    let online = presence("><show>away</show></presence>");
    let stored = presence("><show>away</show><delay xmlns='urn:xmpp:delay'/></presence>");
    let query = "<iq type='get' id='q' from='host' to='a.test'><query \
        xmlns='http://jabber.org/protocol/disco#info' node='urn:xmpp:delegation:2::a'/></iq>";
    let steps = [
        (0, grant(1, "roster"), true),
        (0, online.clone(), true),
        (0, online.clone(), true),
        (0, query.to_owned(), true),
        (0, grant(2, "roster"), false),
        (0, stored, false),
        (0, query.to_owned(), true),
        (0, presence(" type='unavailable'/>"), true),
        (0, online, true),
        (0, presence("/>"), true),
        (10_000, presence("/>"), true),
        (0, grant(3, "message"), true),
        (0, grant(4, "roster"), true),
    ];
    let mut it = Fixture::new();
    for (wait, stanza, passes) in &steps {
        it.pass(*wait);
        it.node_writes(stanza);
        assert_eq!(it.component_reads() == *stanza, *passes, "{stanza}");
    }
    it.pass(20);
    assert!(it.node_reads().ends_with(&format!("h='{}'/>", steps.len())));
    it.lose_node();
    it.resume();
    it.node_writes(&presence("/>"));
    assert_eq!(it.component_reads(), "");
}
