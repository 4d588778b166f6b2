//! Finds iqs and their ids without parsing whole stanzas, because every delivery pays for it.

use std::hash::Hasher;
use std::sync::LazyLock;

use fnv::FnvHasher;
use memchr::{memchr, memmem};
use switchyard_listener::xml::unescape_attribute;

/// A hash of an id as written. It is the same for every spelling, because the other side may escape the id differently.
pub(super) fn digest(id: &[u8]) -> u64 {
    let mut hasher = FnvHasher::default();
    for byte in unescape_attribute(id).bytes() {
        hasher.write_u8(if byte.is_ascii_whitespace() {
            b' '
        } else {
            byte
        });
    }
    hasher.finish()
}

static IQ: LazyLock<memmem::Finder<'static>> = LazyLock::new(|| memmem::Finder::new(b"<iq"));

/// False if the well-formed `stanzas` contain no `<iq>` other than responses.
pub(super) fn may_have_request(stanzas: &[u8]) -> bool {
    IQ.find_iter(stanzas)
        .any(|at| response_id(&stanzas[at + 3..]).is_none())
}

/// The id of each `<iq>` result or error in the well-formed `stanzas`, as written. Nested ones count too.
pub(super) fn response_ids(stanzas: &[u8]) -> impl Iterator<Item = &[u8]> {
    IQ.find_iter(stanzas)
        .filter_map(|at| response_id(&stanzas[at + 3..]))
}

/// `rest` follows the name in a start tag.
fn response_id(mut rest: &[u8]) -> Option<&[u8]> {
    let (mut id, mut is_response) = (None, false);
    while rest.first()?.is_ascii_whitespace() && !(is_response && id.is_some()) {
        rest = rest.trim_ascii_start();
        if matches!(rest.first()?, b'/' | b'>') {
            break;
        }
        let (name, value) = rest.split_at(memchr(b'=', rest)?);
        let (quote, value) = value[1..].trim_ascii_start().split_first()?;
        let (value, after) = value.split_at(memchr(*quote, value)?);
        match name.trim_ascii_end() {
            b"id" => id = Some(value),
            b"type" => is_response = matches!(value, b"result" | b"error"),
            _ => {}
        }
        rest = &after[1..];
    }
    id.filter(|_| is_response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_responses_have_their_ids_found() {
        let xml = "<iq id='get' type='get'/><iq to=\"a' id='no\" type = \"error\"\n id = 'a>b'/><iqx id='x' type='result'/>\
                   <message id='m' type='error'/><iq type='result' ><a id='child'/></iq><iq type='result' id='last'/>";
        let ids: Vec<_> = response_ids(xml.as_bytes()).collect();
        assert_eq!(ids, [&b"a>b"[..], b"last"]);
    }
}
