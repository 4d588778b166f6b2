use std::io;

use bytes::Bytes;
use quick_xml::XmlVersion;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::ResolveResult;
use quick_xml::reader::NsReader;
use quick_xml::writer::Writer;

/// What an iq request asks for: its addresses and its payload element.
#[derive(Debug, Default)]
pub(super) struct IqRequest {
    /// Namespace of the payload.
    pub(super) namespace: String,
    /// Local name of the payload.
    pub(super) name: String,
    /// The attribute `node` of the payload, of service discovery.
    pub(super) node: Option<String>,
    /// The asker as written.
    pub(super) from: Option<String>,
    /// The asked as written.
    pub(super) to: Option<String>,
    /// The iq's id.
    pub(super) id: Option<String>,
}

impl IqRequest {
    /// Reads a whole iq stanza that the framer has found well-formed. `None` if it has no payload.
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

/// An iq result on its way to the asker.
#[derive(Debug)]
pub(super) struct IqResult<'a> {
    attributes: Vec<(&'static str, &'a str)>,
}

/// Where payloads are written.
pub(super) type PayloadWriter = Writer<Vec<u8>>;

impl<'a> IqResult<'a> {
    /// The result for `query`, addressed to its asker (RFC 6120 §8.2.3).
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

    /// Writes the stanza with what `payload` writes as its content, of `length` bytes and a few.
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
