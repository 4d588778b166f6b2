//! Reads a stream from a blocking socket.

use std::io::{ErrorKind, Read};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::parser::{CHUNK, StreamParser};
use crate::Element;
use crate::os::{Instant, TcpStream};

/// The receiving half of a stream. Parses a socket's input strictly as XMPP's restricted XML, and
/// returns it element by element.
#[derive(Debug)]
pub struct StreamReader {
    socket: TcpStream,
    buffer: Vec<u8>,
    parser: StreamParser,
}

impl StreamReader {
    /// Reads what the server sends over `socket`.
    #[must_use]
    pub fn new(socket: TcpStream) -> Self {
        Self {
            socket,
            buffer: vec![0; CHUNK],
            parser: StreamParser::new(),
        }
    }

    /// The stream's header, without its content.
    ///
    /// # Errors
    ///
    /// When none comes, or not XML.
    pub fn header(&mut self, timeout: Duration) -> Result<Element> {
        let deadline = Instant::now() + timeout;
        while self.parser.header.is_none() {
            ensure!(self.fill(deadline)?, "no stream header within {timeout:?}");
        }
        self.parser.header.clone().context("no stream header")
    }

    /// The next first-level element; `None` if none is complete after `timeout`.
    ///
    /// # Errors
    ///
    /// When the stream has ended, breaks, or is not well-formed.
    pub fn element(&mut self, timeout: Duration) -> Result<Option<Element>> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(element) = self.parser.complete.pop_front() {
                return Ok(Some(element));
            }
            ensure!(!self.parser.ended, "the stream has ended");
            if !self.fill(deadline)? {
                return Ok(None);
            }
        }
    }

    /// Waits for the stream to end as [`Self::end`] does, and returns the elements before that.
    ///
    /// # Errors
    ///
    /// When the stream does not end in time, breaks, or is not well-formed.
    pub fn rest(&mut self, timeout: Duration) -> Result<Vec<Element>> {
        let deadline = Instant::now() + timeout;
        while !self.parser.ended {
            ensure!(
                self.fill(deadline)?,
                "the stream did not end within {timeout:?}"
            );
        }
        let rest = self.parser.complete.drain(..).collect();
        self.end(timeout)?;
        Ok(rest)
    }

    /// Waits for the closing tag and then the end of the connection, with nothing in between.
    ///
    /// # Errors
    ///
    /// When anything else comes first.
    pub fn end(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while !self.parser.ended {
            ensure!(
                self.fill(deadline)?,
                "the stream did not end within {timeout:?}"
            );
        }
        if let Some(element) = self.parser.complete.pop_front() {
            bail!("the stream ended after one more element: {element:?}");
        }
        let mut rest = [0; 64];
        self.socket.set_read_timeout(Some(timeout))?;
        let count = self
            .socket
            .read(&mut rest)
            .context("after the closing tag")?;
        ensure!(count == 0, "{count} bytes behind the closing tag");
        Ok(())
    }

    /// Reads and parses the available input. Returns false if none arrived before `deadline`.
    fn fill(&mut self, deadline: Instant) -> Result<bool> {
        let left = deadline.saturating_duration_since(Instant::now());
        self.socket
            .set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        match self.socket.read(&mut self.buffer) {
            Ok(0) => bail!("the connection ended before the stream did"),
            Ok(count) => self.parser.parse(&self.buffer[..count]).map(|()| true),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Ok(false)
            }
            Err(error) => Err(error).context("the connection broke"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::os::TcpListener;
    use std::io::Write;

    use super::*;

    const HEADER: &str = "<s:stream xmlns:s='urn:s' xmlns='urn:c' id='1'>";

    /// A reader of `bytes`, after which the connection ends.
    fn reading(bytes: &str) -> StreamReader {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        listener
            .accept()
            .unwrap()
            .0
            .write_all(bytes.as_bytes())
            .unwrap();
        StreamReader::new(client)
    }

    fn next_element(reader: &mut StreamReader) -> Result<Option<Element>> {
        reader.element(crate::TIMEOUT)
    }

    #[test]
    fn elements_come_with_their_own_bytes_and_nothing_else() {
        let stanza = "<m a='1&amp;2'><x:y xmlns:x='urn:x'>t<![CDATA[&]]></x:y></m>";
        let mut reader = reading(&format!("{HEADER} {stanza}\n {stanza}<e/></s:stream>"));
        assert_eq!(reader.header(crate::TIMEOUT).unwrap().attribute("id"), "1");
        for _ in 0..2 {
            let element = next_element(&mut reader).unwrap().unwrap();
            assert_eq!(String::from_utf8(element.raw.clone()).unwrap(), stanza);
            assert_eq!(element.attribute("a"), "1&2");
            let child = element.child("y").unwrap();
            assert_eq!(
                (child.namespace.as_str(), child.text.as_str()),
                ("urn:x", "t&")
            );
        }
        assert_eq!(next_element(&mut reader).unwrap().unwrap().name, "e");
        reader.end(crate::TIMEOUT).unwrap();
    }

    #[test]
    fn malformed_or_restricted_xml_is_an_error() {
        for wrong in [
            "<m>",
            "<m></n>",
            "<m><p:x/></m>",
            "text",
            "<m>&#1;</m>",
            "<!-- c -->",
        ] {
            let mut reader = reading(&format!("{HEADER}{wrong}</s:stream>"));
            let outcome = next_element(&mut reader);
            assert!(outcome.is_err(), "{wrong}: {outcome:?}");
        }
    }

    #[test]
    fn end_fails_on_a_missing_closing_tag_or_an_unread_element() {
        for wrong in ["", "<m/></s:stream>"] {
            let mut reader = reading(&format!("{HEADER}{wrong}"));
            assert!(reader.end(crate::TIMEOUT).is_err(), "{wrong}");
        }
        let mut reader = reading(&format!("{HEADER}</s:stream>"));
        reader.end(crate::TIMEOUT).unwrap();
        assert!(next_element(&mut reader).is_err());
    }
}
