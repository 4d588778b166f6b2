//! A connection that reacts to each stanza it reads, cheaply enough to saturate a server.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use memchr::{memchr, memmem};

/// One thread reads and another writes, so that a full socket never stops the reading.
pub(super) struct Endpoint {
    socket: TcpStream,
    output: Sender<Vec<u8>>,
    failure: Arc<OnceLock<anyhow::Error>>,
}

/// A stanza of the workload, or a ping or probe. None contains an element of its own name.
pub(super) struct Incoming<'a> {
    pub(super) name: &'a [u8],
    /// The start tag, without `>`.
    pub(super) head: &'a [u8],
    pub(super) xml: &'a [u8],
}

impl Endpoint {
    /// `react` gets each stanza, and may append a response.
    pub(super) fn start(
        socket: &TcpStream,
        react: impl FnMut(&Incoming<'_>, &mut Vec<u8>) -> Result<()> + Send + 'static,
    ) -> Result<Self> {
        socket.set_read_timeout(None)?;
        let (output, queue) = channel::<Vec<u8>>();
        let mut writing = socket.try_clone()?;
        thread::spawn(move || queue.iter().try_for_each(|it| writing.write_all(&it)));
        let (reading, responses) = (socket.try_clone()?, output.clone());
        let failure = Arc::new(OnceLock::new());
        let outcome = Arc::clone(&failure);
        thread::spawn(move || read(reading, &responses, react).map_err(|it| outcome.set(it)));
        Ok(Self {
            socket: socket.try_clone()?,
            output,
            failure,
        })
    }

    pub(super) fn send(&self, xml: Vec<u8>) -> Result<()> {
        self.output.send(xml).context("cannot send")
    }

    /// Fails if the connection has ended, or a stanza was unexpected.
    pub(super) fn check(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |it| bail!("{it:#}"))
    }

    /// Ends the connection as a crash does.
    pub(super) fn kill(self) -> Result<()> {
        Ok(self.socket.shutdown(Shutdown::Both)?)
    }
}

impl<'a> Incoming<'a> {
    /// The complete stanza at the start of `input`.
    fn at(input: &'a [u8]) -> Option<Self> {
        let head = &input[..memchr(b'>', input)?];
        let name = head.get(1..)?.split(|it| *it == b' ').next()?;
        let mut end = head.len() + 1;
        let mut is_complete = head.ends_with(b"/");
        while !is_complete {
            let tag = &input[end..=end + memchr(b'>', &input[end..])?];
            end += tag.len();
            let before_name = tag[..tag.len() - 1].strip_suffix(name);
            is_complete = before_name.is_some_and(|it| it.ends_with(b"</"));
        }
        let xml = &input[..end];
        Some(Self { name, head, xml })
    }

    /// The value of an attribute as written, or an empty string.
    pub(super) fn attribute(&self, name: &str) -> &'a str {
        let value = || {
            let start = memmem::find(self.head, format!(" {name}=").as_bytes())? + name.len() + 2;
            let (quote, rest) = self.head[start..].split_first()?;
            str::from_utf8(&rest[..memchr(*quote, rest)?]).ok()
        };
        value().unwrap_or_default()
    }

    /// Its `from` and `to` attributes, swapped.
    pub(super) fn reversed(&self) -> String {
        let [to, from] = ["from", "to"].map(|it| self.attribute(it));
        format!("from='{from}' to='{to}'")
    }
}

fn read(
    mut socket: TcpStream,
    responses: &Sender<Vec<u8>>,
    mut react: impl FnMut(&Incoming<'_>, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    let (mut buffer, mut filled) = (vec![0; 256 << 10], 0);
    loop {
        let read = socket.read(&mut buffer[filled..])?;
        ensure!(read > 0, "the server closed a connection");
        filled += read;
        let (mut rest, mut output) = (buffer[..filled].trim_ascii_start(), Vec::new());
        while let Some(stanza) = Incoming::at(rest) {
            react(&stanza, &mut output)?;
            rest = rest[stanza.xml.len()..].trim_ascii_start();
        }
        let unfinished = filled - rest.len()..filled;
        filled = unfinished.len();
        buffer.copy_within(unfinished, 0);
        if !output.is_empty() {
            responses.send(output)?;
        }
    }
}
