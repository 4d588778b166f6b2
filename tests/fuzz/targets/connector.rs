//! Any input on both sides of the connector: what it writes to either is well-formed, it needs memory in proportion to
//! the input, and its session ends once the component and the nodes are gone.
//!
//! The first line is `C` for a command or any other byte, and more attributes for the component's stream header. Each
//! further line is an event: see `Run::event`.

#![no_main]

#[path = "shared/allocation.rs"]
mod allocation;

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use switchyard_listener::fuzzing::ConnectorDriver;
use switchyard_listener::xml::{Framer, Limits, Outcome};

/// `<a/>` has four bytes and its bounce about 300, three times over while their queue grows.
const MULTIPLE: u64 = 320;

fuzz_target!(|input: &str| {
    let input = allocation::expand(input);
    allocation::bounded(input.len(), MULTIPLE, || {
        let mut lines = input.split('\n');
        let Some(mut run) = lines.next().and_then(Run::new) else {
            return;
        };
        for line in lines {
            if !run.connector.is_ended() {
                run.event(line.as_bytes());
            }
        }
        run.finish();
    });
});

fn header(attributes: &str) -> String {
    format!(
        "<stream:stream xmlns='jabber:component:accept' \
         xmlns:stream='http://etherx.jabber.org/streams' to='a.example' {attributes}>"
    )
}

/// One side's view of what the connector writes.
struct Output {
    framer: Framer,
    pending: Vec<u8>,
    has_ended: bool,
}

impl Output {
    fn behind(header: &str) -> Self {
        let mut framer = Framer::new(Limits::forwarded()).lenient();
        framer.read_header(header.as_bytes()).expect("a header");
        Self {
            framer,
            pending: Vec::new(),
            has_ended: false,
        }
    }

    /// True at the end of the stream.
    fn check(&mut self, bytes: &[u8]) -> bool {
        self.pending.extend(bytes);
        while !self.has_ended {
            let progress = self
                .framer
                .read_elements(&self.pending, 64, &mut Vec::new());
            if let Outcome::Error(error) = &progress.outcome {
                panic!("{error}: {}", String::from_utf8_lossy(&self.pending));
            }
            self.pending.drain(..progress.consumed);
            self.has_ended = progress.outcome == Outcome::End;
            if progress.outcome != Outcome::Limit {
                break;
            }
        }
        assert!(
            !self.has_ended || self.pending.is_empty(),
            "bytes after the end"
        );
        self.has_ended
    }
}

struct Run {
    connector: ConnectorDriver,
    /// The header that the connector sends to nodes.
    own_header: String,
    /// `None` for a command, which may read one stream on several connections.
    component: Option<Output>,
    node: Output,
}

impl Run {
    fn new(line: &str) -> Option<Self> {
        let (is_command, attributes) = (line.starts_with('C'), line.get(1..)?);
        let component_header = header(attributes);
        let parsed = Framer::new(Limits::routed()).read_header(component_header.as_bytes());
        parsed.ok()?.filter(|it| !it.is_empty)?;
        let own_header = header(if is_command { "" } else { attributes });
        Some(Self {
            connector: ConnectorDriver::new(component_header.as_bytes(), is_command)?,
            component: (!is_command).then(|| Output::behind(&header(""))),
            node: Output::behind(&own_header),
            own_header,
        })
    }

    fn event(&mut self, line: &[u8]) {
        let Some((event, rest)) = line.split_first() else {
            return;
        };
        match event {
            b'c' => self.connector.component_writes(rest),
            b'n' => self.connector.node_writes(rest),
            b'A' => self.connect("resumption='1'  max_stanza_size='40000' write_timeout='3000'"),
            b'O' => self.connect("resumption='1'"),
            b'P' => self.connect(""),
            b'F' => self.connector.node_fails(),
            b'H' | b'X' => self.connector.component_closes(*event == b'X'),
            b'R' => drop(self.component_reads(if rest.is_empty() {
                16 * 1024
            } else {
                rest.len()
            })),
            b'W' => self
                .connector
                .wait(Duration::from_millis(100) * rest.len() as u32),
            _ => {}
        }
        self.node.check(&self.connector.node_reads());
        assert!(!self.connector.is_overdue());
    }

    fn connect(&mut self, attributes: &str) {
        if self.connector.connect(header(attributes).as_bytes()) {
            self.node = Output::behind(&self.own_header);
        }
    }

    /// `None` if there was nothing to read, or else whether the stream has ended.
    fn component_reads(&mut self, limit: usize) -> Option<bool> {
        let bytes = Some(self.connector.component_reads(limit)).filter(|it| !it.is_empty())?;
        Some(self.component.as_mut().is_none_or(|it| it.check(&bytes)))
    }

    fn finish(mut self) {
        self.connector.component_closes(false);
        self.connector.node_fails();
        for _ in 0..3 {
            self.connector.wait(Duration::from_secs(60));
        }
        assert!(self.connector.is_ended());
        let mut is_complete = self.component.as_mut().is_none_or(|it| it.check(&[]));
        while let Some(has_ended) = self.component_reads(16 * 1024) {
            is_complete = has_ended;
        }
        assert!(is_complete);
    }
}
