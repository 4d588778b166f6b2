//! Any order of events on a server-to-server stream (contract F), in both directions: checks the
//! safety invariants of the state machines.
//!
//! An input is text. Its first byte selects TLS: `0` none, `1` direct TLS, `2` STARTTLS, `3`
//! STARTTLS required. Each further line is an event: its first byte is the kind, the rest is the
//! input. `H` is a stream header, `P` a header from a server whose certificate proves its domain,
//! `E` an element, `A` the start of TLS.

#![no_main]

use std::sync::Arc;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use switchyard_listener::fuzzing::{
    IncomingAction, IncomingNegotiation, OutgoingAction, OutgoingNegotiation, StreamPurpose, Tree,
};
use switchyard_listener::tls::TlsMode;
use switchyard_listener::xml::{Framer, Limits, StreamHeader};
use switchyard_listener::{
    Claim, DialbackSecret, Domain, HostHandshake, ListenerConfig, Proof, Secret, Verdict,
};

#[path = "../../../crates/listener/tests/xml/seen.rs"]
mod seen;
mod shared;

use shared::{fresh_id, tls};

const OWN: &str = "own.example";
const REMOTE: &str = "remote.example";

fuzz_target!(|input: &str| {
    let mode = match input.bytes().next() {
        Some(b'1') => Some(TlsMode::Tls),
        Some(b'2') => Some(TlsMode::StartTls),
        Some(b'3') => Some(TlsMode::StartTlsRequired),
        _ => None,
    };
    let events: Vec<_> = input.split('\n').skip(1).filter_map(Event::read).collect();
    visit(mode, &events);
    let claim = Claim {
        from: domain(REMOTE),
        to: domain(OWN),
        id: "i".to_owned(),
        key: "k".to_owned(),
    };
    for purpose in [
        StreamPurpose::Write(DialbackSecret::new(b"secret")),
        StreamPurpose::Verify(claim),
    ] {
        dial(mode.unwrap_or(TlsMode::StartTls), purpose, &events);
    }
    join(&events);
});

enum Event {
    Header {
        header: StreamHeader,
        is_proven: bool,
    },
    Element(Tree),
    Tls,
}

impl Event {
    fn read(line: &str) -> Option<Self> {
        let (event, rest) = line.split_at_checked(1)?;
        let mut framer = Framer::new(Limits {
            features: true,
            ..Limits::default()
        });
        match event {
            "H" | "P" => {
                let header = framer.read_header(rest.as_bytes()).ok()??;
                let is_proven = event == "P";
                Some(Self::Header { header, is_proven })
            }
            "E" => {
                let header = "<stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' \
                              xmlns:stream='http://etherx.jabber.org/streams'>";
                framer.read_header(header.as_bytes()).ok()??;
                let mut found = Vec::new();
                framer.read_elements(rest.as_bytes(), 1, &mut found);
                let mut alone = bytes::BytesMut::new();
                framer.rewrite(rest.as_bytes(), found.first()?, &mut alone);
                // `Tree` must parse every well-formed element that the framer accepts.
                assert!(
                    seen::by_rxml(&alone).is_none() || Tree::read(&alone).is_some(),
                    "{rest}"
                );
                Tree::read(&alone).map(Self::Element)
            }
            "A" => Some(Self::Tls),
            _ => None,
        }
    }
}

/// An inbound stream. Nothing is accepted before TLS where that is required, and SASL needs a
/// certificate.
fn visit(mode: Option<TlsMode>, events: &[Event]) {
    let mut config = ListenerConfig::new(([127, 0, 0, 1], 0).into(), Secret::new("none"));
    config.tls = mode.map(tls);
    let config = Arc::new(config);
    let mut in_tls = mode == Some(TlsMode::Tls);
    let mut stream = IncomingNegotiation::new(Arc::clone(&config), fresh_id(), in_tls);
    let (mut is_open, mut has_agreed, mut may_prove) = (false, false, false);
    for event in events {
        match event {
            Event::Tls => {
                if has_agreed {
                    // The stream restarts with no state from before TLS.
                    stream = IncomingNegotiation::new(Arc::clone(&config), fresh_id(), true);
                    (in_tls, is_open, has_agreed) = (true, false, false);
                }
            }
            Event::Header { header, is_proven } if !is_open => {
                if stream.handle_header(header).is_err() {
                    return;
                }
                check_stream(&stream.open(header, *is_proven));
                (is_open, may_prove) = (true, *is_proven);
            }
            Event::Header { .. } => {}
            Event::Element(element) if is_open && !has_agreed => {
                let Ok(reaction) = stream.handle_element(element) else {
                    return;
                };
                let must_be_tls = mode == Some(TlsMode::StartTlsRequired) && !in_tls;
                match reaction {
                    IncomingAction::StartTls(said) => {
                        assert!(mode.is_some() && !in_tls);
                        check_element(&said);
                        has_agreed = true;
                    }
                    _ if must_be_tls => panic!("heard before TLS"),
                    IncomingAction::Restart(said, _) => {
                        assert!(in_tls && may_prove);
                        check_element(&said);
                        stream.restart(fresh_id());
                        is_open = false;
                    }
                    IncomingAction::Write(said) | IncomingAction::Count(said) => {
                        if !said.is_empty() {
                            check_element(&said);
                        }
                    }
                    IncomingAction::Authenticate(_)
                    | IncomingAction::Verify(_)
                    | IncomingAction::Acknowledge => {}
                }
            }
            Event::Element(_) => {}
        }
    }
}

/// An outbound stream. It opens only after our domain is authenticated, and only a dialback result
/// for the right pair of domains counts.
fn dial(mode: TlsMode, purpose: StreamPurpose, events: &[Event]) {
    let is_write = matches!(purpose, StreamPurpose::Write(_));
    let (own, remote) = (domain(OWN), domain(REMOTE));
    let mut stream = OutgoingNegotiation::new(own, remote, purpose, mode, true);
    let mut in_tls = mode == TlsMode::Tls;
    check_stream(&stream.open());
    let (mut is_open, mut awaits_tls, mut has_succeeded) = (false, false, false);
    for event in events {
        let step = match event {
            Event::Tls if awaits_tls => {
                stream.secured();
                check_stream(&stream.open());
                (in_tls, awaits_tls, is_open) = (true, false, false);
                continue;
            }
            Event::Header { header, .. } if !is_open && !awaits_tls => {
                is_open = true;
                stream.header(header)
            }
            Event::Element(element) if is_open && !awaits_tls => {
                has_succeeded |= element.name() == "success";
                let step = stream.handle_element(element);
                if let Ok(
                    OutgoingAction::Open(_, Proof::Dialback)
                    | OutgoingAction::Verdict(Verdict::Valid),
                ) = step
                {
                    assert_eq!(element.attribute("type"), Some("valid"));
                    for (name, expected) in [("from", REMOTE), ("to", OWN)] {
                        let value = element.attribute(name).unwrap_or_default();
                        assert_eq!(Domain::prepare(value), Ok(domain(expected)));
                    }
                }
                step
            }
            _ => continue,
        };
        let Ok(step) = step else {
            return;
        };
        match step {
            OutgoingAction::Wait => {}
            OutgoingAction::Write(said) => {
                assert!(
                    in_tls || mode != TlsMode::StartTlsRequired || said.starts_with(b"<starttls")
                );
                check_element(&said);
            }
            OutgoingAction::StartTls => {
                assert!(!in_tls);
                awaits_tls = true;
            }
            OutgoingAction::Restart => {
                assert!(in_tls && has_succeeded);
                check_stream(&stream.open());
                is_open = false;
            }
            OutgoingAction::Open(_, proof) => {
                assert!(is_write && (in_tls || mode == TlsMode::StartTls));
                assert!(proof == Proof::Dialback || has_succeeded);
                return;
            }
            OutgoingAction::Verdict(_) => {
                assert!(!is_write);
                return;
            }
        }
    }
}

/// An uplink handshake. Only `<handshake/>` completes it.
fn join(events: &[Event]) {
    let joining = HostHandshake {
        domain: OWN.to_owned(),
        secret: Secret::new("secret"),
    };
    check_stream(&joining.open());
    for event in events {
        match event {
            Event::Header { header, .. } => {
                if let Ok(handshake) = joining.header(header) {
                    check_element(&handshake);
                }
            }
            Event::Element(element) => {
                let is_accepted = joining.accepted(element).is_ok();
                assert!(!is_accepted || element.name() == "handshake");
            }
            Event::Tls => {}
        }
    }
}

/// Checks that a stream opening is well-formed once the closing tag is appended.
fn check_stream(said: &Bytes) {
    let text = [&said[..], b"</stream:stream>"].concat();
    assert!(
        seen::by_rxml(&text).is_some(),
        "{}",
        String::from_utf8_lossy(&text)
    );
}

fn check_element(said: &Bytes) {
    const BEFORE: &[u8] = b"<a xmlns:db='jabber:server:dialback'>";
    let text = [BEFORE, &said[..], b"</a>"].concat();
    assert!(
        seen::by_rxml(&text).is_some(),
        "{}",
        String::from_utf8_lossy(&text)
    );
}

fn domain(name: &str) -> Domain {
    Domain::prepare(name).expect("a domain")
}
