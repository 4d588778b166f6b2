//! Any order of events on one component's stream (contract S): checks the state machine against a
//! model of the allowed transitions.
//!
//! An input is text. Its first byte selects TLS: `0` none, `1` direct TLS, `2` STARTTLS, `3`
//! STARTTLS required. Each further line is an event: its first byte is the kind, the rest is the
//! input (see `Run::event`). `$RIGHT`, `$UPPER` and `$WRONG` in a line stand for digests.

#![no_main]

use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use sha1::{Digest, Sha1};
use switchyard_listener::fuzzing::{CloseFrame, ComponentStream};
use switchyard_listener::tls::TlsMode;
use switchyard_listener::xml::{Framer, Limits, StreamHeader, XmlError};
use switchyard_listener::{
    Domain, ListenerConfig, RegisterError, Secret, Secrets, StreamCondition,
};

#[path = "../../../crates/listener/tests/xml/seen.rs"]
mod seen;
mod shared;

use seen::Seen;
use shared::{fresh_id, tls};

const SECRET: &str = "tr0ub4dor&3";
const END: &str = "</stream:stream>";

fuzz_target!(|input: &str| {
    let mut lines = input.split('\n');
    let tls = lines.next().and_then(|line| line.bytes().next());
    let mut run = Run::new(match tls {
        Some(b'1') => Some(TlsMode::Tls),
        Some(b'2') => Some(TlsMode::StartTls),
        Some(b'3') => Some(TlsMode::StartTlsRequired),
        _ => None,
    });
    for line in lines {
        run.event(line);
        run.check_written(input);
    }
});

/// The state of the stream according to the contract.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    AwaitHeader,
    AwaitHandshake(Domain),
    AwaitTls,
    Registering,
    Open,
    Closed,
}

struct Run {
    machine: ComponentStream,
    phase: Phase,
    mode: Option<TlsMode>,
    in_tls: bool,
    /// All that has been written since the stream began.
    written: Vec<u8>,
}

impl Run {
    fn new(mode: Option<TlsMode>) -> Self {
        let address = ([127, 0, 0, 1], 0).into();
        let mut config = ListenerConfig::new(address, Secret::new(SECRET));
        config.hosts = ["example.org"]
            .map(|host| Domain::prepare(host).expect("a domain"))
            .into();
        config.tls = mode.map(tls);
        Self {
            machine: ComponentStream::new(Arc::new(config), fresh_id()),
            phase: Phase::AwaitHeader,
            mode,
            in_tls: mode == Some(TlsMode::Tls),
            written: Vec::new(),
        }
    }

    fn event(&mut self, line: &str) {
        let (event, rest) = line.split_at(line.chars().next().map_or(0, char::len_utf8));
        match event {
            "H" => self.header(rest),
            "E" => self.element(&self.with_digests(rest)),
            "R" => self.registered(Ok(())),
            "C" => self.registered(Err(RegisterError::Conflict(rest.to_owned()))),
            "Q" => self.registered(Err(RegisterError::Unavailable(rest.to_owned()))),
            "L" => self.start_tls(rest.as_bytes()),
            "A" => self.restart(),
            "T" => {
                let ending = self.machine.timeout();
                self.ended(ending, None);
            }
            "F" => {
                let ending = self.machine.flooded();
                self.ended(ending, Some(StreamCondition::PolicyViolation));
            }
            "X" => {
                let ending = self.machine.end();
                assert_eq!(ending.error, None);
                self.ended(ending, None);
            }
            _ => {}
        }
    }

    /// `H`: the bytes of a stream header.
    fn header(&mut self, text: &str) {
        let header: StreamHeader = match Framer::new(Limits::default()).read_header(text.as_bytes())
        {
            Ok(Some(header)) => header,
            Ok(None) => return,
            Err(error) => return self.xml_error(&error),
        };
        match self.machine.header(&header) {
            Ok(answer) => {
                assert_eq!(self.phase, Phase::AwaitHeader);
                assert!(!header.is_empty);
                let to = header.to.as_deref().unwrap_or_default();
                let domain = Domain::prepare(to).expect("checked by the machine");
                self.phase = Phase::AwaitHandshake(domain);
                self.written.extend(answer);
            }
            Err(ending) => self.ended(ending, None),
        }
    }

    /// `E`: the bytes of a first-level element.
    fn element(&mut self, text: &str) {
        let (bytes, mut found) = (text.as_bytes(), Vec::new());
        Framer::for_stanzas(Limits::default()).read_elements(bytes, 1, &mut found);
        let Some(element) = found.first() else {
            return;
        };
        let bytes = element.span.of(bytes);
        let is_awaited = matches!(self.phase, Phase::AwaitHandshake(_));
        if self.machine.wants_tls(bytes) {
            assert!(is_awaited && self.is_tls_on_offer());
            return;
        }
        let must_be_tls = self.mode == Some(TlsMode::StartTlsRequired) && !self.in_tls;
        // If rxml rejects the element, its text is unknown and either outcome is allowed.
        let proves = seen::by_rxml(bytes).is_none_or(|parts| match parts.as_slice() {
            [Seen::Text { text, .. }] => text.trim_ascii() == self.digest(SECRET),
            _ => false,
        });
        let secrets = Secrets::from(Secret::new(SECRET));
        match self.machine.handshake(bytes, &secrets) {
            Ok(proven) => {
                assert!(is_awaited && proves && !must_be_tls, "{text}");
                assert_eq!(Phase::AwaitHandshake(proven.component.domain), self.phase);
                self.phase = Phase::Registering;
            }
            Err(ending) => {
                let plain = format!("<handshake>{}</handshake>", self.digest(SECRET));
                assert!(!is_awaited || must_be_tls || text != plain);
                self.ended(ending, None);
            }
        }
    }

    /// `R`, `C`, `Q`: the result of the registration.
    fn registered(&mut self, outcome: Result<(), RegisterError>) {
        let is_success = outcome.is_ok();
        match self.machine.registered(outcome) {
            Ok(answer) => {
                assert!(is_success && self.phase == Phase::Registering);
                assert_eq!(answer, b"<handshake/>");
                self.written.extend(answer);
                self.phase = Phase::Open;
            }
            Err(ending) => {
                assert!(!is_success || self.phase != Phase::Registering);
                self.ended(ending, None);
            }
        }
    }

    /// `L`: the component requests STARTTLS, with the rest of the line pipelined after the request.
    fn start_tls(&mut self, ahead: &[u8]) {
        let may = matches!(self.phase, Phase::AwaitHandshake(_)) && self.is_tls_on_offer();
        match self.machine.start_tls(ahead) {
            Ok(answer) => {
                assert!(may && ahead.iter().all(u8::is_ascii_whitespace));
                self.written.extend(answer);
                self.phase = Phase::AwaitTls;
            }
            Err(ending) => self.ended(ending, None),
        }
    }

    /// `A`: TLS starts, if it was negotiated.
    fn restart(&mut self) {
        if self.phase == Phase::AwaitTls {
            self.machine.restart(fresh_id());
            self.phase = Phase::AwaitHeader;
            self.in_tls = true;
            self.written.clear();
        }
    }

    fn xml_error(&mut self, error: &XmlError) {
        let ending = self.machine.xml_error(error);
        self.ended(ending, Some(error.kind.condition()));
    }

    /// The machine has ended the stream, with `expected` if that is known.
    fn ended(&mut self, ending: CloseFrame, expected: Option<StreamCondition>) {
        // Nothing may be written after the end of a stream or during a TLS handshake.
        if matches!(self.phase, Phase::Closed | Phase::AwaitTls) {
            assert_eq!(ending.error, None);
            assert!(ending.bytes.is_empty());
        } else if let Some(condition) = ending.error.map(|error| error.condition) {
            assert!(expected.is_none_or(|expected| expected == condition));
            let text = String::from_utf8_lossy(&ending.bytes);
            assert!(text.contains(&format!("<stream:error><{condition} xmlns=")));
            assert!(text.ends_with("</stream:error></stream:stream>"));
        } else {
            assert_eq!(expected, None);
            assert!(ending.bytes.is_empty() || ending.bytes.ends_with(END.as_bytes()));
        }
        // A state machine is not used again after its connection fails in the TLS handshake.
        if self.phase != Phase::AwaitTls {
            self.phase = Phase::Closed;
        }
        self.written.extend(ending.bytes);
    }

    /// Checks that the output so far is a well-formed stream and does not contain the secret.
    fn check_written(&self, input: &str) {
        let mut text = String::from_utf8(self.written.clone()).expect("UTF-8");
        assert!(input.contains(SECRET) || !text.contains(SECRET));
        if text.is_empty() {
            return;
        }
        assert!(
            text.starts_with("<?xml version='1.0'?><stream:stream "),
            "{text}"
        );
        assert_eq!(text.matches("<stream:stream ").count(), 1, "{text}");
        if !text.ends_with(END) {
            text.push_str(END);
        }
        assert!(seen::by_rxml(text.as_bytes()).is_some(), "{text}");
    }

    fn is_tls_on_offer(&self) -> bool {
        self.mode.is_some() && !self.in_tls
    }

    fn with_digests(&self, text: &str) -> String {
        text.replace("$RIGHT", &self.digest(SECRET))
            .replace("$UPPER", &self.digest(SECRET).to_ascii_uppercase())
            .replace("$WRONG", &self.digest("wrong"))
    }

    /// The digest of the stream's id and `secret` (XEP-0114 §3).
    fn digest(&self, secret: &str) -> String {
        let written = String::from_utf8_lossy(&self.written);
        let id = written
            .split(" id='")
            .nth(1)
            .and_then(|id| id.split('\'').next());
        hex::encode(Sha1::digest(format!("{}{secret}", id.unwrap_or_default())))
    }
}
