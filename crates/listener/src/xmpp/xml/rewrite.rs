//! Rewrites a stanza's start tag so that it is valid on any stream (contract X5).

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};
use memchr::{memchr, memmem};

use super::namespaces::{COMPONENT_ACCEPT, is_content};
use super::scope::{HeaderScope, Prefix, Rewrite};
use super::stanza::{Span, Stanza};
use super::tag::{Attribute, StartTag};
use super::text::unescape_attribute;

/// A range of the original start tag and its replacement.
struct Edit<'a> {
    at: Span,
    with: Cow<'a, [u8]>,
}

/// Appends the rewritten stanza to `out`, and returns its spans there.
pub(super) fn rewrite(
    scope: &HeaderScope,
    buffer: &[u8],
    stanza: &Stanza,
    out: &mut BytesMut,
) -> Stanza {
    let mut attributes = Vec::new();
    let start = stanza.start_tag.start as usize;
    let Ok(tag) = StartTag::read(buffer, start, &mut attributes, u32::MAX, &mut None) else {
        // The stanza does not belong to this buffer, so there is nothing to edit.
        return append(buffer, stanza, &[], out);
    };
    let edits = edits(scope, buffer, stanza, &tag, &attributes);
    append(buffer, stanza, &edits, out)
}

/// Returns the namespace declarations on a stanza's start tag, each with its leading white space,
/// except a default declaration of a content namespace. The flag is true if the stanza declares no
/// other default namespace.
pub(crate) fn declarations(buffer: &[u8], stanza: &Stanza) -> (Vec<Span>, bool) {
    let tag = stanza.start_tag.of(buffer);
    let mut attributes = Vec::new();
    if memmem::find(tag, b"xmlns").is_none() {
        return (Vec::new(), true);
    }
    let start = stanza.start_tag.start as usize;
    let _unread = StartTag::read(buffer, start, &mut attributes, u32::MAX, &mut None);
    let mut inherits = true;
    attributes.retain(|attribute| {
        let is_default = attribute.name.prefix().is_none();
        let namespace = || unescape_attribute(attribute.value.of(buffer));
        if !attribute.is_declaration(buffer) || is_default && is_content(&namespace()) {
            return false;
        }
        inherits &= !is_default;
        true
    });
    let spans = attributes.iter().map(|attribute| attribute.whole(buffer));
    (spans.collect(), inherits)
}

/// The edits to the start tag, in order of position.
fn edits<'a>(
    scope: &HeaderScope,
    buffer: &[u8],
    stanza: &Stanza,
    tag: &StartTag,
    attributes: &[Attribute],
) -> Vec<Edit<'a>> {
    let after_name = Span {
        start: tag.name.span.end,
        end: tag.name.span.end,
    };
    let mut edits = vec![Edit {
        at: after_name,
        with: Cow::Owned(insertion(scope, buffer, stanza, tag, attributes)),
    }];
    let root_prefix = tag.name.prefix().map(|prefix| prefix.of(buffer));
    for attribute in attributes {
        if [stanza.from, stanza.to].contains(&Some(attribute.value)) {
            edits.extend(without_final_dot(buffer, attribute.value));
        }
        if !attribute.is_declaration(buffer) {
            continue;
        }
        let namespace = unescape_attribute(attribute.value.of(buffer));
        let prefix = attribute
            .name
            .prefix()
            .map(|_| attribute.name.local().of(buffer));
        if !is_content(&namespace) {
            continue;
        }
        if prefix.is_none() {
            edits.push(Edit {
                at: attribute.whole(buffer),
                with: Cow::Borrowed(b""),
            });
        } else if prefix == root_prefix {
            edits.push(Edit {
                at: attribute.value,
                with: Cow::Borrowed(COMPONENT_ACCEPT.as_bytes()),
            });
        }
    }
    edits
}

/// The position of the trailing dot of the domain in the raw `address`. The dot has no meaning and
/// is not forwarded (RFC 7622 §3.2).
pub(crate) fn final_dot(address: &[u8]) -> Option<usize> {
    let end = memchr(b'/', address).unwrap_or(address.len());
    let last = end.checked_sub(1)?;
    (address.get(last) == Some(&b'.')).then_some(last)
}

/// The edit that removes the trailing dot.
fn without_final_dot(buffer: &[u8], address: Span) -> Option<Edit<'static>> {
    let dot = address.start + final_dot(address.of(buffer))? as u32;
    let at = Span {
        start: dot,
        end: dot + 1,
    };
    Some(Edit {
        at,
        with: Cow::Borrowed(b""),
    })
}

/// The attributes that the start tag inherits from the stream header: prefixes and the language.
fn insertion(
    scope: &HeaderScope,
    buffer: &[u8],
    stanza: &Stanza,
    tag: &StartTag,
    attributes: &[Attribute],
) -> Vec<u8> {
    let mut text = BytesMut::new();
    let root_prefix = tag.name.prefix().map(|prefix| prefix.of(buffer));
    for prefix in scope.used(stanza.rewrite) {
        if declares(buffer, attributes, prefix) {
            continue;
        }
        if root_prefix == Some(&*prefix.name) && is_content(&prefix.namespace) {
            text.put_slice(b" xmlns:");
            text.put_slice(&prefix.name);
            text.put_slice(b"='");
            text.put_slice(COMPONENT_ACCEPT.as_bytes());
            text.put_u8(b'\'');
        } else {
            text.put_slice(&prefix.declaration);
        }
    }
    if let (true, Some(language)) = (stanza.rewrite.has(Rewrite::LANGUAGE), &scope.language) {
        text.put_slice(language);
    }
    text.into()
}

fn declares(buffer: &[u8], attributes: &[Attribute], prefix: &Prefix) -> bool {
    attributes
        .iter()
        .filter(|attribute| attribute.is_declaration(buffer))
        .any(|attribute| {
            attribute.name.prefix().is_some() && attribute.name.local().of(buffer) == &*prefix.name
        })
}

fn append(buffer: &[u8], stanza: &Stanza, edits: &[Edit<'_>], out: &mut BytesMut) -> Stanza {
    let base = out.len();
    let mut from = stanza.span.start;
    for edit in edits {
        out.put_slice(
            Span {
                start: from,
                end: edit.at.start,
            }
            .of(buffer),
        );
        out.put_slice(&edit.with);
        from = edit.at.end;
    }
    out.put_slice(
        Span {
            start: from,
            end: stanza.span.end,
        }
        .of(buffer),
    );
    let relocate = |position: u32| relocate(position, stanza.span.start, edits, base);
    let moved = |span: Span| Span {
        start: relocate(span.start),
        end: relocate(span.end),
    };
    // Text inserted after the name is not part of the name.
    let name_start = relocate(stanza.name.start);
    Stanza {
        kind: stanza.kind,
        span: Span {
            start: base as u32,
            end: out.len() as u32,
        },
        name: Span {
            start: name_start,
            end: name_start + (stanza.name.end - stanza.name.start),
        },
        start_tag: moved(stanza.start_tag),
        from: stanza.from.map(moved),
        to: stanza.to.map(moved),
        kind_attribute: stanza.kind_attribute.map(moved),
        id: stanza.id.map(moved),
        rewrite: Rewrite::NONE,
        hazard: None,
    }
}

/// The new position of the byte at `position`, which must lie outside all edits.
fn relocate(position: u32, start: u32, edits: &[Edit<'_>], base: usize) -> u32 {
    let before = edits.iter().take_while(|edit| edit.at.end <= position);
    let (added, cut) = before.fold((0, 0), |(added, cut), edit| {
        (added + edit.with.len(), cut + (edit.at.end - edit.at.start))
    });
    // Add before subtracting, to avoid underflow when the byte moves backwards.
    (base + added) as u32 + (position - start) - cut
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{Framer, Limits};

    /// Frames `stanza` on a stream whose header has these attributes.
    fn framed(header: &str, stanza: &str) -> (Framer, Stanza) {
        let header = format!(
            "<s:stream xmlns='jabber:component:accept' \
             xmlns:s='http://etherx.jabber.org/streams' {header}>"
        );
        let (mut framer, mut found) = (Framer::new(Limits::default()), Vec::new());
        assert!(matches!(framer.read_header(header.as_bytes()), Ok(Some(_))));
        framer.read_elements(stanza.as_bytes(), 1, &mut found);
        (framer, found[0])
    }

    /// The same stanza as it is forwarded.
    fn forwarded(header: &str, stanza: &str) -> String {
        let (framer, found) = framed(header, stanza);
        let mut out = BytesMut::from("before");
        let rewritten = framer.rewrite(stanza.as_bytes(), &found, &mut out);
        assert_eq!(found.rewrite.is_needed(), &out[6..] != stanza.as_bytes());
        assert!(!framer.needs_rewrite(&rewritten));
        String::from_utf8(rewritten.span.of(&out).to_vec()).unwrap()
    }

    #[test]
    fn contract_x5_self_contained_stanzas_are_forwarded_byte_for_byte() {
        for stanza in [
            "<iq\n to = 'b' ><q xmlns='jabber:client'/></iq >",
            "<message xmlns:p='u'><p:x/></message>",
            "<message><x xmlns:h='v'><h:y/></x></message>",
            "<c:message xmlns:c='jabber:component:accept'/>",
        ] {
            assert_eq!(forwarded("xmlns:h='u' to='a'", stanza), stanza);
        }
    }

    #[test]
    fn contract_x5_prefixes_of_the_header_are_declared_where_used() {
        for (stanza, expected) in [
            ("<iq><h:x/></iq>", "<iq xmlns:h=\"u&#43;\"><h:x/></iq>"),
            (
                "<iq h:a='' id='1'/>",
                "<iq xmlns:h=\"u&#43;\" h:a='' id='1'/>",
            ),
            (
                "<iq><h:x/><i:x h:b=''/></iq>",
                "<iq xmlns:h=\"u&#43;\" xmlns:i='v'><h:x/><i:x h:b=''/></iq>",
            ),
            (
                "<iq><x xmlns:h='v'/><h:x/></iq>",
                "<iq xmlns:h=\"u&#43;\"><x xmlns:h='v'/><h:x/></iq>",
            ),
            (
                "<iq><s:x/></iq>",
                "<iq xmlns:s='http://etherx.jabber.org/streams'><s:x/></iq>",
            ),
        ] {
            assert_eq!(
                forwarded("xmlns:h = \"u&#43;\" xmlns:i='v'", stanza),
                expected
            );
        }
    }

    #[test]
    fn contract_x5_prefixes_beyond_the_bits_are_declared_too() {
        let header: String = (0..60).map(|i| format!(" xmlns:h{i}='u{i}'")).collect();
        // The header's own prefix comes first.
        let beside = 39 - Rewrite::PREFIXES;
        let stanza = format!("<iq xmlns:h{beside}='own'><h39:x/></iq>");
        let forwarded = forwarded(&header, &stanza);
        let own = format!("<iq xmlns:h39='u39' xmlns:h{beside}='own'><h39:x/></iq>");
        assert_eq!(forwarded, own);
    }

    #[test]
    fn contract_g3_excessive_growth_is_detected_before_rewriting() {
        let long = "x".repeat(60);
        let header = format!("xmlns:h='{long}' xmlns:i='{long}' xml:lang='en'");
        // Each declaration has 71 bytes, the language 14.
        for (stanza, is_hazardous) in [
            (format!("<iq><h:x/>{}</iq>", ".".repeat(27)), true),
            (format!("<iq><h:x/>{}</iq>", ".".repeat(28)), false),
            (format!("<iq><h:x/><i:x/>{}</iq>", ".".repeat(56)), true),
            (format!("<iq><h:x/><i:x/>{}</iq>", ".".repeat(57)), false),
        ] {
            let (framer, found) = framed(&header, &stanza);
            assert_eq!(found.is_hazardous(), is_hazardous, "{stanza}");
            assert_eq!(framer.needs_rewrite(&found), !is_hazardous);
            let mut out = BytesMut::new();
            let rewritten = framer.rewrite(stanza.as_bytes(), &found, &mut out);
            assert_eq!(rewritten.span.len() > 3 * stanza.len(), is_hazardous);
        }
    }

    #[test]
    fn contract_x5_content_namespaces_are_normalised_away() {
        for (stanza, expected) in [
            ("<iq xmlns='jabber:client'/>", "<iq/>"),
            (
                "<iq a=''\n xmlns=\"jabber:server\" id='1'/>",
                "<iq a='' id='1'/>",
            ),
            (
                "<iq xmlns='jabber:component:accept'><x/></iq>",
                "<iq><x/></iq>",
            ),
            (
                "<c:iq xmlns:c='jabber:client' xmlns='urn:d'><c:x/></c:iq>",
                "<c:iq xmlns:c='jabber:component:accept' xmlns='urn:d'><c:x/></c:iq>",
            ),
            (
                "<iq xmlns='jabber:client' xmlns:c='jabber:client'><c:x/></iq>",
                "<iq xmlns:c='jabber:client'><c:x/></iq>",
            ),
            (
                "<d:iq><x/></d:iq>",
                "<d:iq xmlns:d='jabber:component:accept'><x/></d:iq>",
            ),
            ("<iq><d:x/></iq>", "<iq xmlns:d='jabber:server'><d:x/></iq>"),
        ] {
            assert_eq!(forwarded("xmlns:d='jabber:server'", stanza), expected);
        }
    }

    #[test]
    fn contract_x4_no_domain_in_an_address_ends_in_a_dot() {
        let (framer, found) = framed(
            "",
            "<iq to='B.example.' xmlns='jabber:client' from='u@a.b./r.'/>",
        );
        let stanza = b"<iq to='B.example.' xmlns='jabber:client' from='u@a.b./r.'/>";
        let mut out = BytesMut::from("before");
        let rewritten = framer.rewrite(stanza, &found, &mut out);
        let text = |span: Span| str::from_utf8(span.of(&out)).unwrap().to_owned();
        assert_eq!(text(rewritten.span), "<iq to='B.example' from='u@a.b/r.'/>");
        assert_eq!(rewritten.to.map(text).as_deref(), Some("B.example"));
        assert_eq!(rewritten.from.map(text).as_deref(), Some("u@a.b/r."));
    }

    /// Prefixes share the bits that record which of them a stanza uses.
    #[test]
    fn contract_x4_a_hazardous_header_prefix_is_detected_through_a_shared_bit() {
        for late in ["\u{10000}".to_owned(), "x".repeat(1001)] {
            let prefixes: String = (1..Rewrite::PREFIXES)
                .map(|i| format!(" xmlns:h{i}='u'"))
                .collect();
            // The header's own prefix comes first.
            let header = format!("{prefixes} xmlns:{late}='u' xmlns:last='u'");
            let (framer, found) = framed(&header, "<iq><s:x/></iq>");
            assert!(found.is_hazardous() && !framer.needs_rewrite(&found));
            let (_, found) = framed(&header, "<iq><h1:x/></iq>");
            assert!(!found.is_hazardous());
        }
    }

    #[test]
    fn contract_x5_the_language_of_the_stream_is_stamped() {
        for (stanza, expected) in [
            ("<iq id='1'/>", "<iq xml:lang='pt-BR' id='1'/>"),
            ("<iq xml:lang='en'/>", "<iq xml:lang='en'/>"),
            (
                "<iq><x xml:lang='en'/></iq>",
                "<iq xml:lang='pt-BR'><x xml:lang='en'/></iq>",
            ),
        ] {
            assert_eq!(forwarded("xml:lang='p&#116;-BR'", stanza), expected);
        }
    }

    #[test]
    fn contract_g3_an_invalid_language_is_not_stamped() {
        let long = ["abcdefgh"; 4].join("-");
        for (language, is_one) in [
            (&*long, true),
            (&*format!("{long}-a"), false),
            ("", false),
            ("en_US", false),
            ("en-", false),
            ("languages-of-old", false),
            ("&quot;&quot;", false),
            ("é", false),
        ] {
            let expected = match is_one {
                true => format!("<iq xml:lang='{language}'/>"),
                false => "<iq/>".to_owned(),
            };
            assert_eq!(
                forwarded(&format!("xml:lang='{language}'"), "<iq/>"),
                expected
            );
        }
    }
}
