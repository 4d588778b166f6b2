//! Parses an iq request, and writes the envelope of its result.

use std::io;

use bytes::Bytes;
use quick_xml::XmlVersion;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::ResolveResult;
use quick_xml::reader::NsReader;
use quick_xml::writer::Writer;

/// The addresses and payload element of an iq request.
#[derive(Debug, Default)]
pub(super) struct IqRequest {
    /// Namespace of the payload.
    pub(super) namespace: String,
    /// Local name of the payload.
    pub(super) name: String,
    /// The payload's `node` attribute, used by service discovery.
    pub(super) node: Option<String>,
    /// The sender, as written in the stanza.
    pub(super) from: Option<String>,
    /// The recipient, as written in the stanza.
    pub(super) to: Option<String>,
    pub(super) id: Option<String>,
}

impl IqRequest {
    /// Parses a complete iq stanza that the framer has validated. Returns `None` if it has no
    /// payload.
    pub(super) fn parse(stanza: &[u8]) -> Option<Self> {
        let mut reader = NsReader::from_str(std::str::from_utf8(stanza).ok()?);
        let mut query = Self::default();
        let mut inside = false;
        loop {
            match reader.read_resolved_event().ok()? {
                (namespace, Event::Start(start) | Event::Empty(start)) if inside => {
                    query.read_payload(&namespace, &start)?;
                    return Some(query);
                }
                (_, Event::Start(start)) => {
                    query.read_addresses(&start)?;
                    inside = true;
                }
                (_, Event::Text(_)) => {}
                _ => return None,
            }
        }
    }

    fn read_addresses(&mut self, start: &BytesStart<'_>) -> Option<()> {
        self.from = attribute(start, "from")?;
        self.to = attribute(start, "to")?;
        self.id = attribute(start, "id")?;
        Some(())
    }

    fn read_payload(
        &mut self,
        namespace: &ResolveResult<'_>,
        start: &BytesStart<'_>,
    ) -> Option<()> {
        if let ResolveResult::Bound(namespace) = namespace {
            self.namespace = namespace.0.to_owned();
        }
        self.name = start.local_name().as_ref().to_owned();
        self.node = attribute(start, "node")?;
        Some(())
    }
}

/// The unescaped value of an attribute; the outer `None` if it cannot be read.
fn attribute(start: &BytesStart<'_>, name: &str) -> Option<Option<String>> {
    match start.try_get_attribute(name).ok()? {
        Some(found) => Some(Some(
            found
                .normalized_value(XmlVersion::Implicit1_0)
                .ok()?
                .into_owned(),
        )),
        None => Some(None),
    }
}

/// The envelope of an iq result.
#[derive(Debug)]
pub(super) struct IqResult<'a> {
    attributes: Vec<(&'static str, &'a str)>,
}

pub(super) type PayloadWriter = Writer<Vec<u8>>;

impl<'a> IqResult<'a> {
    /// The result for `query`, addressed to its sender (RFC 6120 §8.2.3).
    pub(super) fn to(query: &'a IqRequest) -> Self {
        let addresses = [("from", &query.to), ("to", &query.from), ("id", &query.id)];
        let mut attributes = vec![("type", "result")];
        attributes.extend(
            addresses
                .into_iter()
                .filter_map(|(name, value)| Some((name, value.as_deref()?))),
        );
        Self { attributes }
    }

    /// Serialises the stanza, with the content that `payload` writes. `length` estimates that
    /// content's size, for preallocation.
    pub(super) fn with(
        self,
        length: usize,
        payload: impl FnOnce(&mut PayloadWriter) -> io::Result<()>,
    ) -> io::Result<Bytes> {
        let mut writer = Writer::new(Vec::with_capacity(512 + length));
        writer
            .create_element("iq")
            .with_attributes(self.attributes)
            .write_inner_content(payload)?;
        Ok(writer.into_inner().into())
    }
}
