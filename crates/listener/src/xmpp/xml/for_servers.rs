//! Adapts stanzas from the component namespace to an s2s stream.

use bytes::{BufMut, Bytes, BytesMut};
use memchr::memmem;

use super::namespaces::COMPONENT_ACCEPT;
use super::tag::StartTag;
use super::text::unescape_attribute;
use super::{Framer, Limits};

/// The content namespace of a stream between servers.
const SERVER: &[u8] = b"jabber:server";

/// Rewrites `stanzas` for an s2s stream. Returns `None` if they need no change.
///
/// An unprefixed stanza inherits the content namespace of the stream that it is written on. A
/// prefixed one names its namespace, which must become `jabber:server`.
#[must_use]
pub fn for_servers(stanzas: &Bytes) -> Option<Bytes> {
    memmem::find(stanzas, COMPONENT_ACCEPT.as_bytes())?;
    let mut found = Vec::new();
    Framer::for_stanzas(Limits::forwarded()).read_elements(stanzas, usize::MAX, &mut found);
    let (mut out, mut written) = (BytesMut::new(), 0);
    for stanza in found {
        let mut attributes = Vec::new();
        let start = stanza.start_tag.start as usize;
        let tag = StartTag::read(stanzas, start, &mut attributes, u32::MAX, &mut None).ok()?;
        let Some(prefix) = tag.name.prefix() else {
            continue;
        };
        let prefix = prefix.of(stanzas);
        let mut attributes = attributes.iter();
        let declaration = attributes.find(|it| it.declared_prefix(stanzas) == Some(prefix));
        let Some(namespace) = declaration.map(|declaration| declaration.value) else {
            continue;
        };
        if unescape_attribute(namespace.of(stanzas)) == COMPONENT_ACCEPT {
            out.put_slice(stanzas.get(written..namespace.start as usize)?);
            out.put_slice(SERVER);
            written = namespace.end as usize;
        }
    }
    if written == 0 {
        return None;
    }
    out.put_slice(stanzas.get(written..)?);
    Some(out.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_x5_a_prefix_for_the_content_namespace_is_bound_to_that_of_servers() {
        let accept = COMPONENT_ACCEPT;
        let said = format!("<message to='a'><body>use {accept}</body></message>");
        assert_eq!(for_servers(&Bytes::from(said.clone())), None);
        let prefixed = format!("<c:iq id='1' xmlns:c=\"{accept}\"><c:x/></c:iq>");
        let stanzas = Bytes::from([&*said, &*prefixed, &*said].concat());
        let expected = [
            &*said,
            "<c:iq id='1' xmlns:c=\"jabber:server\"><c:x/></c:iq>",
            &*said,
        ];
        assert_eq!(for_servers(&stanzas), Some(expected.concat().into()));
    }
}
