//! Builds the error replies with which stanzas are bounced (contract V5, V6).

use std::fmt::Write;

use bytes::{BufMut, BytesMut};
use memchr::{memchr, memmem, memrchr};
use quick_xml::events::Event;

use super::stanza_condition::StanzaCondition;
use super::xml;
use super::xml::{MAX_VALUE, Span, Stanza, StanzaKind, declarations, escape, unescape_attribute};

/// An error reply includes the original children and their namespace declarations if they fit in
/// this many bytes and the stanza is not [hazardous](Stanza::is_hazardous).
const MAX_PAYLOAD: usize = 4096;

const CONDITIONS: &str = "urn:ietf:params:xml:ns:xmpp-stanzas";

/// Whether `stanza` may be bounced. Errors and iq results may not (contract V5).
#[must_use]
pub fn may_bounce(buffer: &[u8], stanza: &Stanza) -> bool {
    let Some(raw) = stanza.kind_attribute else {
        return true;
    };
    match &*unescape_attribute(raw.of(buffer)) {
        "error" => false,
        "result" => stanza.kind != StanzaKind::Iq,
        _ => true,
    }
}

/// Appends the error reply for `stanza` to `out` (contract V6, RFC 6120 §8.3). Appends nothing and
/// returns false if the stanza must not be bounced.
///
/// The stanza must need no [rewrite](xml::Framer::needs_rewrite), or be the rewritten one: a prefix
/// declared on its stream header would be unbound in the reply.
pub fn error_reply(
    buffer: &[u8],
    stanza: &Stanza,
    condition: StanzaCondition,
    text: Option<&str>,
    out: &mut BytesMut,
) -> bool {
    if !may_bounce(buffer, stanza) {
        return false;
    }
    let (name, payload, inherits) = name_and_payload(buffer, stanza, out);
    // A strict parser could not read an overlong value back.
    let safe =
        |value: Option<Span>| value.filter(|it| !stanza.is_hazardous() || it.len() <= MAX_VALUE);
    put_attribute("from", safe(stanza.to), buffer, out);
    put_attribute("to", safe(stanza.from), buffer, out);
    put_attribute("id", safe(stanza.id), buffer, out);
    out.put_slice(b" type='error'>");
    out.put_slice(payload);
    put_error(condition, text, inherits, out);
    out.put_slice(b"</");
    out.put_slice(name);
    out.put_u8(b'>');
    true
}

/// Appends to `out` an error that replaces a discarded iq result or iq error, so that the requester
/// stops waiting (contract V5). Appends nothing and returns false for any other stanza.
pub fn error_in_place(
    buffer: &[u8],
    stanza: &Stanza,
    condition: StanzaCondition,
    text: &str,
    out: &mut BytesMut,
) -> bool {
    if stanza.kind != StanzaKind::Iq || may_bounce(buffer, stanza) {
        return false;
    }
    out.put_slice(b"<iq");
    put_attribute("from", stanza.from, buffer, out);
    put_attribute("to", stanza.to, buffer, out);
    put_attribute("id", stanza.id, buffer, out);
    out.put_slice(b" type='error'>");
    put_error(
        condition,
        Some(&format!("the response was discarded: {text}")),
        true,
        out,
    );
    out.put_slice(b"</iq>");
    true
}

/// Writes the start of the reply's tag: its name, and the declarations that the payload needs.
/// Returns the name, the payload, and whether the content namespace is the default inside.
fn name_and_payload<'a>(
    buffer: &'a [u8],
    stanza: &Stanza,
    out: &mut BytesMut,
) -> (&'a [u8], &'a [u8], bool) {
    let children = children(buffer, stanza);
    let (declarations, inherits) = declarations(buffer, stanza);
    let size: usize = declarations.iter().map(|span| span.of(buffer).len()).sum();
    let name = stanza.name.of(buffer);
    let is_safe = !stanza.is_hazardous();
    let is_short = size + children.len() <= MAX_PAYLOAD;
    let keeps_children = is_safe && is_short && !has_error(children);
    out.put_u8(b'<');
    // A non-stanza must not turn into a stanza, so it keeps its namespace, however long.
    if keeps_children || is_safe && stanza.kind == StanzaKind::Other {
        out.put_slice(name);
        for declaration in declarations {
            out.put_slice(declaration.of(buffer));
        }
        let payload = if keeps_children { children } else { b"" };
        return (name, payload, inherits);
    }
    if stanza.kind == StanzaKind::Other {
        // The hazard may be in the name or the namespace, so neither is echoed.
        let name = b"unknown";
        out.put_slice(name);
        out.put_slice(b" xmlns=''");
        return (name, b"", false);
    }
    let colon = memchr(b':', name);
    let name = colon.map_or(name, |colon| &name[colon + 1..]);
    out.put_slice(name);
    (name, b"", true)
}

/// The content between the start tag and the end tag.
fn children<'a>(buffer: &'a [u8], stanza: &Stanza) -> &'a [u8] {
    let rest = Span {
        start: stanza.start_tag.end,
        end: stanza.span.end,
    };
    let rest = rest.of(buffer);
    // The last `<` is that of the end tag.
    &rest[..memrchr(b'<', rest).unwrap_or(0)]
}

/// Whether a direct child is named `error`. A client could mistake it for the reply's own error.
fn has_error(children: &[u8]) -> bool {
    if memmem::find(children, b"error").is_none() {
        return false;
    }
    let mut reader = quick_xml::Reader::from_reader(children);
    let mut depth = 0_usize;
    loop {
        match reader.read_event() {
            Ok(Event::Start(element) | Event::Empty(element))
                if depth == 0 && element.local_name().as_ref() == "error" =>
            {
                return true;
            }
            Ok(Event::Start(_)) => depth += 1,
            Ok(Event::End(_)) => depth = depth.saturating_sub(1),
            Ok(Event::Eof) => return false,
            Ok(_) => {}
            // Framed input is well-formed. If it were not, it should not be echoed.
            Err(_) => return true,
        }
    }
}

/// Writes the attribute `name` with a raw value from `buffer`, in its original quotes.
fn put_attribute(name: &str, value: Option<Span>, buffer: &[u8], out: &mut BytesMut) {
    let Some(value) = value else {
        return;
    };
    let quote = match buffer.get(value.end as usize) {
        Some(b'"') => b'"',
        _ => b'\'',
    };
    out.put_u8(b' ');
    out.put_slice(name.as_bytes());
    out.put_slice(&[b'=', quote]);
    let value = value.of(buffer);
    out.put_slice(value);
    if memchr(b'\r', value).is_some() {
        // A lone carriage return means a space, and makes some parsers close their stream.
        let len = out.len();
        let written = &mut out[len - value.len()..];
        for at in 0..written.len() {
            if written[at] == b'\r' && written.get(at + 1) != Some(&b'\n') {
                written[at] = b' ';
            }
        }
    }
    out.put_u8(quote);
}

fn put_error(condition: StanzaCondition, text: Option<&str>, inherits: bool, out: &mut BytesMut) {
    let (name, error_type, code) = condition.properties();
    out.put_slice(b"<error");
    if !inherits {
        let _infallible = write!(out, " xmlns='{}'", xml::COMPONENT_ACCEPT);
    }
    let _infallible = write!(
        out,
        " type='{error_type}' code='{code}'><{name} xmlns='{CONDITIONS}'/>"
    );
    if let Some(text) = text {
        let _infallible = write!(out, "<text xmlns='{CONDITIONS}' xml:lang='en'>");
        escape(text, out);
        out.put_slice(b"</text>");
    }
    out.put_slice(b"</error>");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xmpp::xml::{Framer, Limits, Outcome};

    const CONDITION: StanzaCondition = StanzaCondition::RemoteServerNotFound;
    const ERROR: &str = "<error type='cancel' code='404'>\
         <remote-server-not-found xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";

    fn frame(input: &[u8]) -> Stanza {
        let (mut framer, mut found) = (Framer::for_stanzas(Limits::forwarded()), Vec::new());
        let progress = framer.read_elements(input, 2, &mut found);
        assert_eq!(progress.outcome, Outcome::More, "{}", input.escape_ascii());
        assert_eq!(found.len(), 1, "{}", input.escape_ascii());
        found[0]
    }

    /// The reply, after checking that it frames as one whole stanza.
    fn reply(input: &str) -> Option<String> {
        let mut out = BytesMut::from("<before/>");
        let stanza = frame(input.as_bytes());
        if !error_reply(input.as_bytes(), &stanza, CONDITION, None, &mut out) {
            assert_eq!(&*out, b"<before/>");
            return None;
        }
        let reply = &out[9..];
        let kind = frame(reply).kind_attribute.map(|kind| kind.of(reply));
        assert_eq!(kind, Some(&b"error"[..]));
        Some(String::from_utf8(reply.to_vec()).unwrap())
    }

    #[test]
    fn contract_v5_errors_and_results_are_not_bounced() {
        for never_bounced in [
            "<message type='error'/>",
            "<iq type='error'/>",
            "<iq type='result'/>",
            "<iq type='r&#101;sult'/>",
            "<presence type=\"error\"/>",
            "<foo type='error'/>",
        ] {
            assert_eq!(reply(never_bounced), None, "{never_bounced}");
        }
        for bounced in ["<message type='result'/>", "<iq/>", "<foo type='result'/>"] {
            assert!(reply(bounced).is_some(), "{bounced}");
        }
    }

    #[test]
    fn contract_v6_addresses_are_swapped_and_the_rest_is_kept() {
        let cases = [
            (
                "<iq type='get' id='1&amp;2' from='U@a' to=\"b/'\"><q xmlns='u'>x</q></iq>",
                format!(
                    "<iq from=\"b/'\" to='U@a' id='1&amp;2' type='error'>\
                     <q xmlns='u'>x</q>{ERROR}</iq>"
                ),
            ),
            (
                "<message/>",
                format!("<message type='error'>{ERROR}</message>"),
            ),
            (
                "<message xmlns:p='u' xmlns='jabber:client'><p:x/></message>",
                format!("<message xmlns:p='u' type='error'><p:x/>{ERROR}</message>"),
            ),
            (
                "<c:iq  xmlns:c='jabber:component:accept' id='1'>text</c:iq >",
                format!(
                    "<c:iq  xmlns:c='jabber:component:accept' id='1' type='error'>\
                     text{ERROR}</c:iq>"
                ),
            ),
            (
                "<foo xmlns='urn:x'><bar/></foo>",
                format!(
                    "<foo xmlns='urn:x' type='error'><bar/>{}</foo>",
                    ERROR.replace("<error", "<error xmlns='jabber:component:accept'")
                ),
            ),
        ];
        for (input, expected) in cases {
            assert_eq!(reply(input).as_deref(), Some(&*expected));
        }
    }

    #[test]
    fn contract_v6_there_is_one_error_in_a_reply() {
        let start = "<iq from='a@a.example' to='b@b.example' id='1' type='get'>";
        let response = "<iq from='b@b.example' to='a@a.example' id='1' type='error'>";
        for (children, kept) in [
            ("<error type='wait'/>", false),
            ("<x/><e:error xmlns:e='urn:e'><y/></e:error>", false),
            ("<x><error/></x><![CDATA[<error/>]]>error", true),
        ] {
            let expected = format!("{response}{}{ERROR}</iq>", if kept { children } else { "" });
            let found = reply(&format!("{start}{children}</iq>"));
            assert_eq!(found.as_deref(), Some(&*expected), "{children}");
        }
    }

    #[test]
    fn contract_v6_the_bounce_of_a_non_stanza_is_not_a_stanza() {
        let long = "x".repeat(MAX_PAYLOAD);
        for (tag, child) in [
            ("x:message xmlns:x='urn:x'", "<error/>"),
            (&*format!("x:iq xmlns:x='urn:{long}'"), "<a/>"),
            (&*format!("message xmlns='urn:x' xmlns:y='urn:{long}'"), ""),
        ] {
            let name = tag.split(' ').next().unwrap();
            let reply = reply(&format!("<{tag}>{child}</{name}>")).unwrap();
            assert!(reply.starts_with(&format!("<{tag} type='error'><error")));
            assert_eq!(frame(reply.as_bytes()).kind, StanzaKind::Other);
        }
    }

    #[test]
    fn contract_v6_children_are_left_out_when_they_are_long() {
        let at = |len: usize| format!("<c:iq xmlns:c='jabber:client'>{}</c:iq>", "x".repeat(len));
        let declaration = " xmlns:c='jabber:client'".len();
        assert!(
            reply(&at(MAX_PAYLOAD - declaration))
                .unwrap()
                .contains("xxx")
        );
        let without = reply(&at(MAX_PAYLOAD - declaration + 1)).unwrap();
        assert_eq!(without, format!("<iq type='error'>{ERROR}</iq>"));
    }

    #[test]
    fn contract_g2_a_reply_brings_nothing_hazardous_back() {
        let start = "from='a@a.example' to='b@b.example' id='1'";
        let rest = format!("from='b@b.example' to='a@a.example' id='1' type='error'>{ERROR}");
        let long = "x".repeat(MAX_VALUE + 1);
        for (name, more, response) in [
            ("iq", "xmlns:from='c@c.example'", "iq"),
            ("iq", "xml:from='c@c.example'", "iq"),
            ("c:iq", "xmlns:c='jabber:client' c:from='c@c.example'", "iq"),
            ("iq", &*format!("a='{long}'"), "iq"),
        ] {
            let reply = reply(&format!("<{name} {more} {start}><q/></{name}>"));
            assert_eq!(
                reply,
                Some(format!("<{response} {rest}</{response}>")),
                "{more}"
            );
        }
        // A non-stanza must not turn into a stanza.
        let response = reply("<x:iq xmlns:x='urn:x' x:from='c@c.example'/>").unwrap();
        assert!(response.starts_with("<unknown xmlns='' type='error'><error xmlns="));
        let response = reply("<iq id='a\rb\r\nc'/>").unwrap();
        assert!(response.starts_with("<iq id='a b\r\nc'"), "{response}");
    }

    #[test]
    fn contract_v6_the_text_is_escaped() {
        let (input, mut out) = (b"<iq/>", BytesMut::new());
        assert!(error_reply(
            input,
            &frame(input),
            CONDITION,
            Some("<&>"),
            &mut out
        ));
        frame(&out);
        assert!(memmem::find(&out, b"xml:lang='en'>&lt;&amp;&gt;</text>").is_some());
    }
}
