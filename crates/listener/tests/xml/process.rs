//! Reference parsers in child processes: Python's expat, and the JDK's StAX.

use std::io::{self, Read, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::seen::{Seen, add_text};

/// A process that parses documents.
pub(crate) struct ParserProcess {
    process: Child,
    documents: Option<ChildStdin>,
    responses: ChildStdout,
}

/// A parser's result for a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Well-formed, with the content of the root.
    Accepted(Vec<Seen>),
    /// Contains something that XML allows and XMPP forbids, such as a comment.
    Restricted(String),
    /// Not well-formed, or not namespace-well-formed.
    Refused(String),
}

// === impl ParserProcess ===

impl ParserProcess {
    pub(crate) fn expat() -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/xml/expat.py");
        let process = Self::start(Command::new("python3").arg(script));
        process.expect("python3 is needed for its expat: install it")
    }

    /// The JDK's StAX, with the default limits of version 24 and later. `None` without a JDK,
    /// because the compiler is needed too.
    pub(crate) fn jdk() -> Option<Self> {
        Command::new("javac").arg("-version").output().ok()?;
        let mut command = Command::new("java");
        command.args([
            "-Djdk.xml.elementAttributeLimit=200",
            "-Djdk.xml.maxElementDepth=100",
            "-Djdk.xml.maxXMLNameLimit=1000",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/xml/Jdk.java"),
        ]);
        Self::start(&mut command).ok()
    }

    fn start(command: &mut Command) -> io::Result<Self> {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        Ok(Self {
            documents: process.stdin.take(),
            responses: process.stdout.take().unwrap(),
            process,
        })
    }

    pub(crate) fn parse(&mut self, document: &[u8]) -> Verdict {
        let len = u32::try_from(document.len()).unwrap();
        let documents = self.documents.as_mut().unwrap();
        let request = [&len.to_be_bytes(), document].concat();
        documents.write_all(&request).unwrap();
        let mut len = [0; 4];
        self.responses.read_exact(&mut len).unwrap();
        let mut response = vec![0; u32::from_be_bytes(len) as usize];
        self.responses.read_exact(&mut response).unwrap();
        verdict(&String::from_utf8(response).unwrap())
    }

    /// The content of the root of `document`, if the parser accepts it and XMPP allows it.
    pub(crate) fn seen(&mut self, document: &[u8]) -> Option<Vec<Seen>> {
        match self.parse(document) {
            Verdict::Accepted(seen) => Some(seen),
            Verdict::Restricted(_) | Verdict::Refused(_) => None,
        }
    }
}

impl Drop for ParserProcess {
    fn drop(&mut self) {
        // The process exits at the end of its input.
        drop(self.documents.take());
        let _status = self.process.wait();
    }
}

fn verdict(response: &str) -> Verdict {
    let mut records = response.split_terminator('\x1e').map(|record| {
        let fields: Vec<&str> = record.split_terminator('\x1f').collect();
        fields
    });
    let first = records.next().unwrap();
    match first[..] {
        ["ok"] => {}
        ["restricted", what] => return Verdict::Restricted(what.to_owned()),
        ["error", why] => return Verdict::Refused(why.to_owned()),
        _ => panic!("{response}"),
    }
    let mut seen = Vec::new();
    for fields in records {
        let depth = fields[1].parse().unwrap();
        if fields[0] == "text" {
            add_text(&mut seen, depth, fields[2]);
            continue;
        }
        let name = |fields: &[&str]| (fields[0].to_owned(), fields[1].to_owned());
        let attributes = fields[4..].chunks(3);
        let attributes = attributes.map(|fields| (name(fields), fields[2].to_owned()));
        let mut attributes: Vec<_> = attributes.collect();
        attributes.sort();
        seen.push(Seen::Element {
            depth,
            name: name(&fields[2..4]),
            attributes,
        });
    }
    // The root.
    seen.remove(0);
    Verdict::Accepted(seen)
}
