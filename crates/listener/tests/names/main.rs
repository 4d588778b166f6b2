//! An accepted address means the same to programs that follow RFC 3920 (contract X4, G2;
//! `docs/reference/limits.md`). The references are the library of slixmpp and tokio-xmpp, and
//! Python's Unicode 3.2 tables.

#![allow(clippy::disallowed_methods, reason = "these tests are not simulated")]
#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

use std::io::{BufWriter, Read, Write};
use std::iter;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread::{self, JoinHandle};

use jid::{DomainPart, NodePart, ResourcePart};
use proptest::prelude::*;
use switchyard_listener::Domain;
use switchyard_listener::jid::strict::{prepared_local, prepared_resource};

/// A part of an address.
#[derive(Debug, Clone, Copy)]
enum Part {
    Local,
    Domain,
    Resource,
}

const PARTS: [Part; 3] = [Part::Local, Part::Domain, Part::Resource];

// === impl Part ===

impl Part {
    /// Prepares `text` as this part. `None` if it is refused.
    fn prepare(self, text: &str) -> Option<String> {
        match self {
            Self::Local => prepared_local(text).ok().map(Into::into),
            Self::Domain => Domain::prepare(text).ok().map(|domain| domain.to_string()),
            Self::Resource => prepared_resource(text).ok().map(Into::into),
        }
    }

    /// `text` as the crate `jid` reads it.
    fn read(self, text: &str) -> Result<String, jid::Error> {
        match self {
            Self::Local => NodePart::new(text).map(|local| local.to_string()),
            Self::Domain => DomainPart::new(text).map(|domain| domain.to_string()),
            Self::Resource => ResourcePart::new(text).map(|resource| resource.to_string()),
        }
    }

    /// Prepares `text`, and asserts that the crate `jid` reads the same.
    fn prepare_and_compare(self, text: &str) -> Option<String> {
        let prepared = self.prepare(text)?;
        let read = self.read(text);
        let read = read.unwrap_or_else(|error| panic!("{self:?} {text:?}: {error}"));
        // That crate keeps ideographic dots, and does not apply Punycode.
        let is_same = match self {
            Self::Domain => read.replace('。', ".") == prepared || prepared.contains("xn--"),
            Self::Local | Self::Resource => read == prepared,
        };
        assert!(is_same, "{self:?} {text:?}: {read:?} and {prepared:?}");
        Some(prepared)
    }
}

/// A process that compares its own preparation with ours.
struct Python {
    process: Child,
    input: BufWriter<ChildStdin>,
    differences: JoinHandle<String>,
}

impl Python {
    fn start() -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/names/older_readers.py");
        let process = Command::new("python3")
            .arg(script)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut process = process.expect("python3 is needed for its tables: install it");
        let mut output = process.stdout.take().unwrap();
        Self {
            input: BufWriter::new(process.stdin.take().unwrap()),
            differences: thread::spawn(move || {
                let mut text = String::new();
                output.read_to_string(&mut text).unwrap();
                text
            }),
            process,
        }
    }

    fn compare(&mut self, part: Part, written: &str, prepared: &str) {
        let part = format!("{part:?}").to_lowercase();
        writeln!(self.input, "{part}\t{written}\t{prepared}").unwrap();
    }

    fn differences(mut self) -> String {
        drop(self.input);
        let differences = self.differences.join().unwrap();
        assert!(self.process.wait().unwrap().success());
        differences
    }
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g2_all_of_unicode_is_read_alike_or_refused() {
    // Balances the two threads: most assigned characters have low code points.
    const MIDDLE: char = '\u{8000}';
    let accepted = thread::scope(|scope| {
        let before = scope.spawn(|| all_are_read_alike('\0'..MIDDLE));
        let behind = all_are_read_alike(MIDDLE..=char::MAX);
        let before = before.join().unwrap();
        iter::zip(before, behind).map(|(a, b)| a + b).min()
    });
    // Unicode 3.2 has some 50 000 characters up to U+FFFF.
    assert!(accepted > Some(40_000), "{accepted:?}");
}

/// How many of these characters are accepted in each part.
fn all_are_read_alike(characters: impl Iterator<Item = char>) -> [usize; PARTS.len()] {
    let mut python = Python::start();
    let mut accepted = [0; PARTS.len()];
    for c in characters {
        // Right-to-left letters may not be mixed with others, so each is also tried alone.
        let texts = [format!("a{c}b"), c.to_string()];
        for part in PARTS {
            for text in &texts {
                if let Some(prepared) = part.prepare_and_compare(text) {
                    accepted[part as usize] += 1;
                    python.compare(part, text, &prepared);
                    break;
                }
            }
        }
    }
    assert_eq!(python.differences(), "");
    accepted
}

/// Characters that are mapped, dropped, reordered, forbidden or new, and those that they combine
/// with.
const TEXT: &str = "[a1İßςΣάΰµ①ﬁ™ａ.。\u{AD}\u{300}\u{315}\u{323}\u{345}\u{34F}\u{5D0}\u{5B0}\u{661}\u{9BC}\u{9BE}\
    \u{9C7}\u{B3E}\u{B47}\u{1100}\u{1161}\u{11A7}\u{11A8}\u{AC00}\u{1806}\u{180B}\u{1E9E}\u{1FB3}\u{200B}\u{200C}\u{200D}\
    \u{3099}\u{FDFA}\u{FE0F}\u{1F600}\u{2F868}-]{1,5}";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]
    #[test]
    fn contract_g2_texts_are_read_alike_or_refused(text in TEXT) {
        for part in PARTS {
            part.prepare_and_compare(&text);
        }
    }
}
