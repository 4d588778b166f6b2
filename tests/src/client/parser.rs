//! Parses a stream strictly as XMPP's restricted XML. No I/O.

use std::collections::VecDeque;
use std::mem;
use std::str::FromStr;

use anyhow::{Context, Error, Result, ensure};
use rxml::error::EndOrError;
use rxml::parser::{Options, WithOptions};
use rxml::{Event, Parse, Parser};

use super::{Element, HEADER};

/// The size of a read.
pub(super) const CHUNK: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct StreamParser {
    parser: Parser,
    /// Input that has not been returned yet.
    bytes: Vec<u8>,
    /// How many of `bytes` the parser has reported as events.
    parsed: usize,
    /// How many of `bytes` belong to elements that are complete.
    consumed: usize,
    pub(super) header: Option<Element>,
    /// The unfinished first-level element and those inside it.
    open: Vec<Element>,
    pub(super) complete: VecDeque<Element>,
    pub(super) ended: bool,
}

impl StreamParser {
    pub(super) fn new() -> Self {
        let parser = Parser::with_options(Options {
            max_token_length: CHUNK,
            ..Options::default()
        });
        Self {
            parser,
            bytes: Vec::new(),
            parsed: 0,
            consumed: 0,
            header: None,
            open: Vec::new(),
            complete: VecDeque::new(),
            ended: false,
        }
    }

    pub(super) fn parse(&mut self, mut fresh: &[u8]) -> Result<()> {
        let mut bytes = mem::take(&mut self.bytes);
        bytes.extend_from_slice(fresh);
        let outcome = loop {
            match self.parser.parse(&mut fresh, false) {
                Ok(Some(event)) => self.take_event(event, &bytes)?,
                Ok(None) | Err(EndOrError::NeedMoreData) => break Ok(()),
                Err(EndOrError::Error(error)) => break Err(error),
            }
        };
        outcome.with_context(|| {
            format!(
                "malformed XML from the server: {}",
                String::from_utf8_lossy(&bytes[self.consumed..])
            )
        })?;
        self.bytes = bytes;
        self.bytes.drain(..self.consumed);
        self.parsed -= self.consumed;
        self.consumed = 0;
        Ok(())
    }

    fn take_event(&mut self, event: Event, bytes: &[u8]) -> Result<()> {
        self.parsed += event.metrics().len();
        match event {
            Event::XmlDeclaration(..) => {}
            Event::StartElement(_, (namespace, name), attributes) => {
                let mut element = Element {
                    namespace: namespace.to_string(),
                    name: name.to_string(),
                    ..Element::default()
                };
                for ((namespace, name), value) in attributes.iter() {
                    let key = if namespace.is_none() {
                        name.to_string()
                    } else {
                        format!("{{{namespace}}}{name}")
                    };
                    element.attributes.insert(key, value.clone());
                }
                if self.header.is_none() {
                    element.raw = self.hand_out(bytes);
                    self.header = Some(element);
                } else {
                    self.open.push(element);
                }
            }
            Event::Text(_, text) => match self.open.last_mut() {
                Some(element) => element.text.push_str(&text),
                None => {
                    ensure!(text.trim().is_empty(), "text between stanzas: {text:?}");
                    self.hand_out(bytes);
                }
            },
            Event::EndElement(_) => match self.open.pop() {
                None => self.ended = true,
                Some(element) => self.close(element, bytes),
            },
        }
        Ok(())
    }

    fn close(&mut self, mut element: Element, bytes: &[u8]) {
        if let Some(parent) = self.open.last_mut() {
            parent.children.push(element);
        } else {
            element.raw = self.hand_out(bytes);
            self.complete.push_back(element);
        }
    }

    fn hand_out(&mut self, bytes: &[u8]) -> Vec<u8> {
        let raw = bytes[self.consumed..self.parsed].to_vec();
        self.consumed = self.parsed;
        raw
    }
}

impl FromStr for Element {
    type Err = Error;

    fn from_str(stanza: &str) -> Result<Self> {
        let mut parser = StreamParser::new();
        parser.parse(format!("{HEADER}>{stanza}").as_bytes())?;
        parser.complete.pop_front().context("no complete element")
    }
}
