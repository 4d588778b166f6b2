//! Properties that hold for any input after a stream header. The fuzz target `framer` shares them.

use bytes::BytesMut;
use switchyard_listener::xml::{Framer, Limits, Outcome, STREAMS, XmlError, XmlErrorKind};
use switchyard_listener::{Span, Stanza, StanzaCondition, StanzaKind, error_reply};

use crate::framed::{END, PLAIN_HEADER, Reading, framer, read_each_way};
use crate::meaning::{expected, is_content, names_on_root};
use crate::seen::{Seen, by_rxml};

/// A reference parser.
pub(crate) struct Parser<'a> {
    /// Returns the content of a document's root, if the whole document is accepted.
    pub(crate) parse: &'a mut dyn FnMut(&[u8]) -> Option<Vec<Seen>>,
    /// Recognises input that it accepts by mistake.
    pub(crate) accepts_too_much: fn(&XmlError, &[u8]) -> bool,
}

/// rxml, as [`Parser`].
pub(crate) fn rxml(parse: &mut dyn FnMut(&[u8]) -> Option<Vec<Seen>>) -> Parser<'_> {
    Parser {
        parse,
        // It lets an element declare a prefix twice, and any prefix be bound to the namespace of
        // xmlns.
        accepts_too_much: |error, at| {
            let is_declaration =
                error.text.contains("a duplicate attribute") || error.text.contains("declaration");
            is_declaration && at.starts_with(b"xmlns")
        },
    }
}

/// Contract X1 to X3: the framer accepts exactly what the reference parser accepts, except for what
/// it refuses on grounds other than well-formedness. How the input is split makes no difference.
pub(crate) fn check_acceptance(header: &str, input: &[u8], cuts: &[usize], other: &mut Parser<'_>) {
    let whole = [input, END.as_bytes()].concat();
    let reading = read_each_way(header, &whole, cuts);
    let accepted = reading.outcome == Outcome::End && reading.consumed == whole.len();
    let seen = (other.parse)(&[header.as_bytes(), &whole].concat());
    if reading.has_hazard && seen.is_none() {
        // The stanza is marked as hazardous because other parsers reject it.
        return;
    }
    let expected = seen.is_some_and(|seen| !is_refused(&seen));
    let differs = is_known_difference(&whole, &reading, other);
    let text = input.escape_ascii();
    assert_eq!(accepted, expected && !differs, "{text}: {reading:?}");
}

/// Whether the framer refuses this well-formed input on purpose: text between stanzas, headers and
/// other elements of the streams namespace.
fn is_refused(seen: &[Seen]) -> bool {
    seen.iter().any(|seen| match seen {
        Seen::Text { depth, text } => *depth == 1 && !text.trim_ascii().is_empty(),
        Seen::Element { depth, name, .. } => *depth == 1 && name.0 == STREAMS && name.1 != "error",
    })
}

/// Whether there is a known reason why the reference parser accepts what the framer refuses.
fn is_known_difference(whole: &[u8], reading: &Reading, other: &Parser<'_>) -> bool {
    let Outcome::Error(error) = &reading.outcome else {
        return false;
    };
    let rest = &whole[reading.consumed..];
    // White space between stanzas is refused in a CDATA section and as a reference.
    let is_space = rest.starts_with(b"<![CDATA[") || rest.starts_with(b"&#");
    let is_odd_space = error.kind == XmlErrorKind::BadFormat && is_space;
    // Limits, and well-formed input that cannot be forwarded.
    let policy = error.kind == XmlErrorKind::Policy;
    let at = rest.get(error.at as usize..).unwrap_or_default();
    is_odd_space || policy || (other.accepts_too_much)(error, at)
}

/// The most that an error reply adds to the stanza that it bounces.
const REPLY_OVERHEAD: usize = 300;

/// Contract X4 and X5: every accepted stanza in `input` is valid on another stream, where `parse`
/// sees what the sender meant. Contract G2 and G3: no parser sees another sender there, and the
/// stanza grows at most threefold.
pub(crate) fn check_forwarding(
    header: &str,
    input: &[u8],
    parse: &mut dyn FnMut(&[u8]) -> Option<Vec<Seen>>,
) {
    let (mut framer, mut found) = (framer(header), Vec::new());
    framer.read_elements(input, usize::MAX, &mut found);
    let mut parse_after = |header: &str, stanza: &[u8]| {
        let seen = parse(&[header.as_bytes(), stanza, END.as_bytes()].concat());
        seen.unwrap_or_else(|| panic!("not well-formed: {}", stanza.escape_ascii()))
    };
    for stanza in found {
        let sent = stanza.span.of(input);
        // A stanza too short for two addresses is bounced, not delivered.
        let max_len = 3 * sent.len().max("<message to='a' from='b'/>".len());
        let (mut reply, text) = (BytesMut::new(), Some("<&>"));
        let condition = StanzaCondition::BadRequest;
        if stanza.is_hazardous() {
            assert!(!framer.needs_rewrite(&stanza));
            if error_reply(input, &stanza, condition, text, &mut reply) {
                let bounce = only_stanza(&reply);
                assert!(bounce.kind == stanza.kind && !bounce.is_hazardous());
                assert!(reply.len() <= sent.len() + REPLY_OVERHEAD);
                parse_after(PLAIN_HEADER, &reply);
            }
            continue;
        }
        if stanza.kind != StanzaKind::Other {
            let (bytes, forwarded) = forward(&framer, input, &stanza);
            let sent_on = without_final_dots(input, &stanza);
            let meant = expected(&[header.as_bytes(), &sent_on, END.as_bytes()].concat());
            let received = parse_after(PLAIN_HEADER, forwarded.span.of(&bytes));
            assert!(bytes.len() <= max_len, "{}", sent.escape_ascii());
            check_names(&bytes);
            if let Some(meant) = meant {
                assert_eq!(meant, received, "{}", sent.escape_ascii());
            }
            let first = received.first();
            let is_stanza =
                matches!(first, Some(Seen::Element { name, .. }) if is_content(&name.0));
            assert!(is_stanza, "{}", sent.escape_ascii());
        }
        let mut rewritten = BytesMut::new();
        let rewritten_stanza = framer.rewrite(input, &stanza, &mut rewritten);
        if error_reply(&rewritten, &rewritten_stanza, condition, text, &mut reply) {
            assert_eq!(only_stanza(&reply).kind, stanza.kind);
            assert!(reply.len() <= max_len + REPLY_OVERHEAD);
            parse_after(PLAIN_HEADER, &reply);
        }
    }
}

/// Contract G2: a parser that uses only local names, treats declarations as attributes or folds
/// case still finds the same `from`, `to`, `id` and `type`.
fn check_names(stanza: &[u8]) {
    for (prefix, local) in names_on_root(stanza) {
        let lower = local.to_ascii_lowercase();
        let is_routing = ["from", "to", "id", "type"].contains(&&*lower);
        let is_plain = prefix.is_empty() && lower == local;
        assert!(!is_routing || is_plain, "{}", stanza.escape_ascii());
    }
}

/// The forwarded form of `stanza`, in a new buffer.
fn forward(framer: &Framer, input: &[u8], stanza: &Stanza) -> (BytesMut, Stanza) {
    let mut bytes = BytesMut::new();
    let forwarded = framer.rewrite(input, stanza, &mut bytes);
    if !framer.needs_rewrite(stanza) {
        assert_eq!(bytes, without_final_dots(input, stanza));
    }
    let text = bytes.escape_ascii().to_string();
    assert_eq!(parts(&only_stanza(&bytes)), parts(&forwarded), "{text}");
    // Contract X5: the payload is not touched.
    let content = |bytes: &[u8], stanza: &Stanza| {
        bytes[stanza.start_tag.end as usize..stanza.span.end as usize].to_vec()
    };
    assert_eq!(
        content(input, stanza),
        content(&bytes, &forwarded),
        "{text}"
    );
    (bytes, forwarded)
}

/// `stanza` without the final dots of its `from` and `to` domains (RFC 7622 §3.2).
fn without_final_dots(input: &[u8], stanza: &Stanza) -> Vec<u8> {
    let dots = [stanza.from, stanza.to]
        .into_iter()
        .flatten()
        .map(|address| {
            let raw = address.of(input);
            let domain = raw.split(|byte| *byte == b'/').next().unwrap_or_default();
            let is_dot = domain.ends_with(b".");
            is_dot.then(|| address.start as usize + domain.len() - 1)
        });
    let dots: Vec<usize> = dots.flatten().collect();
    let bytes = stanza.span.start as usize..stanza.span.end as usize;
    bytes
        .filter(|at| !dots.contains(at))
        .map(|at| input[at])
        .collect()
}

/// The only stanza in `bytes`, parsed without a stream header.
fn only_stanza(bytes: &[u8]) -> Stanza {
    let mut found = Vec::new();
    let progress = Framer::for_stanzas(Limits::forwarded()).read_elements(bytes, 2, &mut found);
    assert_eq!(progress.outcome, Outcome::More, "{}", bytes.escape_ascii());
    assert_eq!(found.len(), 1, "{}", bytes.escape_ascii());
    found[0]
}

fn parts(stanza: &Stanza) -> (StanzaKind, [Span; 3], [Option<Span>; 4]) {
    (
        stanza.kind,
        [stanza.span, stanza.name, stanza.start_tag],
        [stanza.from, stanza.to, stanza.kind_attribute, stanza.id],
    )
}

/// Runs all checks with rxml as the reference parser.
pub(crate) fn check_with_rxml(header: &str, input: &[u8], cuts: &[usize]) {
    check_acceptance(header, input, cuts, &mut rxml(&mut by_rxml));
    check_forwarding(header, input, &mut by_rxml);
}
