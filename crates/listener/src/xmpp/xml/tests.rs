//! Contract X1 to X3, S4, S9 and S11, each case in one piece and byte by byte. The cases for
//! well-formedness are in `tests/xml/corpus`.

use super::*;

const HEADER: &str = "<stream:stream xmlns='jabber:component:accept' \
     xmlns:stream='http://etherx.jabber.org/streams' to='a.example'>";

/// All elements as text, the bytes left over, and the last outcome.
#[derive(Debug, PartialEq, Eq)]
struct Reading {
    elements: Vec<(StanzaKind, String)>,
    left: usize,
    outcome: Outcome,
}

fn small() -> Limits {
    Limits {
        max_stanza_size: 200,
        max_depth: 4,
        max_attributes: 6,
        max_prefixes: 3,
        ..Limits::default()
    }
}

fn framer(limits: Limits) -> Framer {
    let mut framer = Framer::new(limits);
    assert_eq!(
        framer.read_header(HEADER.as_bytes()).unwrap().unwrap().len,
        HEADER.len()
    );
    framer
}

/// Feeds `input` in pieces of `size` bytes.
fn read(mut framer: Framer, input: &[u8], size: usize) -> Reading {
    let (mut buffer, mut elements) = (Vec::new(), Vec::new());
    let mut outcome = Outcome::More;
    for piece in input.chunks(size.max(1)) {
        buffer.extend_from_slice(piece);
        let mut found: Vec<Stanza> = Vec::new();
        let progress = framer.read_elements(&buffer, usize::MAX, &mut found);
        for stanza in found {
            let text = String::from_utf8(stanza.span.of(&buffer).to_vec()).unwrap();
            elements.push((stanza.kind, text));
        }
        buffer.drain(..progress.consumed);
        outcome = progress.outcome;
        if outcome != Outcome::More {
            break;
        }
    }
    Reading {
        elements,
        left: buffer.len(),
        outcome,
    }
}

fn read_each_way(input: &[u8]) -> Reading {
    let whole = read(framer(small()), input, input.len());
    let bytes = read(framer(small()), input, 1);
    assert_eq!(whole.elements, bytes.elements, "{}", input.escape_ascii());
    assert_eq!(whole.outcome, bytes.outcome, "{}", input.escape_ascii());
    bytes
}

fn error_of(input: &[u8]) -> XmlErrorKind {
    match read_each_way(input).outcome {
        Outcome::Error(error) => error.kind,
        other => panic!("{}: {other:?}", input.escape_ascii()),
    }
}

#[test]
fn contract_x1_restricted_xml_is_refused_as_soon_as_it_shows() {
    for bad in [
        "<!-",
        "<!DOCTYPE",
        "<?",
        "<?xml version='1.0'?>",
        "<a><!-",
        "<a><?",
        "<a><!D",
    ] {
        assert_eq!(error_of(bad.as_bytes()), XmlErrorKind::Restricted, "{bad}");
    }
}

#[test]
fn contract_x2_text_between_stanzas_is_bad_format_and_space_a_keepalive() {
    for bad in ["x", " é", "&amp;", "<iq/> y", "<![CDATA[ ]]>"] {
        assert_eq!(error_of(bad.as_bytes()), XmlErrorKind::BadFormat, "{bad}");
    }
    let reading = read_each_way(b" \r\n\t<iq/> \n<iq/>\n");
    assert_eq!(reading.elements.len(), 2);
    assert_eq!((reading.left, reading.outcome), (0, Outcome::More));
}

#[test]
fn contract_x2_depth_attributes_and_prefixes_are_bounded() {
    for bad in [
        "<a><b><c><d><e/>",
        "<a a='' b='' c='' d='' e='' f='' g=''/>",
        "<a xmlns:a='u' xmlns:b='u'><b xmlns:a='u' xmlns:b='u'/>",
    ] {
        assert_eq!(error_of(bad.as_bytes()), XmlErrorKind::Policy, "{bad}");
    }
}

#[test]
fn contract_x3_size_counts_bytes_as_they_arrive() {
    let fill = |len: usize| format!("<a>{}</a>", "x".repeat(len - 7));
    assert_eq!(read_each_way(fill(200).as_bytes()).outcome, Outcome::More);
    assert_eq!(error_of(fill(201).as_bytes()), XmlErrorKind::Policy);
    for endless in [
        "<a b='",
        "<a>",
        "<a><![CDATA[",
        "<a></a",
        "<a",
        "</stream:stream ",
    ] {
        let input = format!("{endless}{:200}", "");
        assert_eq!(
            error_of(input.as_bytes()),
            XmlErrorKind::Policy,
            "{endless}"
        );
    }
    let late = format!("<a>{}<!-", "x".repeat(200));
    assert_eq!(error_of(late.as_bytes()), XmlErrorKind::Policy);
}

#[test]
fn contract_s9_a_second_header_is_detected_at_its_start_tag() {
    for bad in [
        HEADER,
        "<iq/><stream xmlns='http://etherx.jabber.org/streams'>",
        "<s:stream xmlns:s='http://etherx.jabber.org/streams'>",
    ] {
        assert_eq!(
            error_of(bad.as_bytes()),
            XmlErrorKind::SecondHeader,
            "{bad}"
        );
    }
}

#[test]
fn contract_s10_the_end_tag_ends_the_stream() {
    let reading = read_each_way(b"<iq/> </stream:stream\n>garbage");
    assert_eq!(reading.outcome, Outcome::End);
    assert_eq!(reading.elements.len(), 1);
}

#[test]
fn contract_v1_first_level_elements_are_classified_by_name_and_namespace() {
    for (input, kind) in [
        ("<iq/>", StanzaKind::Iq),
        ("<message xmlns='jabber:client'/>", StanzaKind::Message),
        ("<presence xmlns='jabber:server'/>", StanzaKind::Presence),
        ("<c:iq xmlns:c='jabber:component:accept'/>", StanzaKind::Iq),
        ("<c:iq xmlns:c='jabber:&#x63;lient'/>", StanzaKind::Iq),
        ("<message xmlns='urn:x'/>", StanzaKind::Other),
        ("<message xmlns=''/>", StanzaKind::Other),
        ("<handshake/>", StanzaKind::Other),
    ] {
        assert_eq!(
            read_each_way(input.as_bytes()).elements[0].0,
            kind,
            "{input}"
        );
    }
}

#[test]
fn a_stream_error_of_the_peer_is_recognised() {
    for (input, expected) in [
        ("<stream:error><conflict/></stream:error>", true),
        ("<error/>", false),
    ] {
        let mut found = Vec::new();
        framer(small()).read_elements(input.as_bytes(), 1, &mut found);
        assert_eq!(found[0].is_stream_error(), expected, "{input}");
    }
}

/// The hazard of the only element in `input`, which must frame without an error.
fn hazard_of(input: &str) -> Option<Hazard> {
    let mut found = Vec::new();
    let progress = framer(Limits::default()).read_elements(input.as_bytes(), 2, &mut found);
    assert_eq!(progress.outcome, Outcome::More, "{input}");
    assert_eq!(
        (found.len(), progress.consumed),
        (1, input.len()),
        "{input}"
    );
    found[0].hazard
}

#[test]
fn contract_x4_names_are_those_that_every_receiver_accepts() {
    for char in "\u{220}\u{370}\u{200C}\u{2C00}\u{3001}\u{A000}\u{10000}".chars() {
        for input in [
            format!("<{char}/>"),
            format!("<a{char}></a{char}>"),
            format!("<message a{char}b='1'/>"),
            format!("<message {char}='1'/>"),
            format!("<message xmlns:{char}='urn:x'/>"),
            format!("<message><a:{char} xmlns:a='urn:x'/></message>"),
        ] {
            assert_eq!(hazard_of(&input), Some(Hazard::FifthEditionName), "{input}");
        }
    }
}

#[test]
fn contract_x4_namespaces_have_the_characters_of_uris() {
    for char in [
        "}", " ", "|", "\"", "^", "`", "\\", "{", "\x7f", "\t", "&#9;", "&#x7D;", "&lt;", "&amp;",
        "&apos;", "é", "\u{A0}", "[", "]", "%", "%7E", "#a#",
    ] {
        for input in [
            format!("<message xmlns='urn:{char}'/>"),
            format!("<message><x xmlns='{char}a'/></message>"),
            format!("<message><x xmlns:p='{char}'/></message>"),
        ] {
            assert_eq!(hazard_of(&input), Some(Hazard::Namespace), "{input}");
        }
        // On a stream header, it affects only the stanzas that use it.
        let mut framer = Framer::new(Limits::default());
        let header = format!("<stream:stream xmlns:stream='{STREAMS}' xmlns:p='urn:{char}'>");
        framer.read_header(header.as_bytes()).unwrap();
        let mut found = Vec::new();
        framer.read_elements(b"<iq><p:x/></iq><iq/>", 2, &mut found);
        assert_eq!(
            (found[0].hazard, found[1].hazard),
            (Some(Hazard::Namespace), None)
        );
    }
    for fine in [
        "http://a.example:80/~a(b)*c;d=e?f=h!$,+#g@h",
        "urn:a:b:2",
        "a",
        "a/b:c",
        "&#97;",
    ] {
        assert_eq!(hazard_of(&format!("<m xmlns='{fine}'/>")), None, "{fine}");
    }
    // libxml2 also checks the structure of a URI.
    for bad in [
        "1:a",
        ":a",
        "http://a:b/",
        "http://",
        "urn://a:b",
        "//a",
        "http://a@b/",
    ] {
        assert_eq!(
            hazard_of(&format!("<m xmlns='{bad}'/>")),
            Some(Hazard::Namespace),
            "{bad}"
        );
    }
}

#[test]
fn contract_x4_names_are_bounded() {
    let (longest, longer) = ("n".repeat(1000), "n".repeat(1001));
    for [start, end] in [["<", "/>"], ["<m ", "='1'/>"], ["<m xmlns:", "='u'/>"]] {
        let hazard = hazard_of(&format!("{start}{longer}{end}"));
        assert_eq!(hazard, Some(Hazard::LongName), "{start}");
    }
    for input in [format!("<{longest}/>"), format!("<m {longest}='1'/>")] {
        assert_eq!(hazard_of(&input), None);
    }
}

/// A receiver that echoes a stanza, nested in its own elements and perhaps badly escaped, keeps its
/// stream.
#[test]
fn contract_x4_an_echo_of_what_was_passed_on_ends_no_stream() {
    let deep = |levels: usize| format!("{}{}", "<a>".repeat(levels), "</a>".repeat(levels));
    assert_eq!(hazard_of(&deep(90)), None);
    assert_eq!(hazard_of(&deep(91)), Some(Hazard::Deep));
    assert_eq!(
        hazard_of(&format!("<f>{}</f>", deep(98))),
        Some(Hazard::Deep)
    );
    assert_eq!(hazard_of("<iq id='a&#13;b'/>"), None);
    assert_eq!(hazard_of("<iq id='a\rb'/>"), Some(Hazard::ReturnInValue));
    assert_eq!(hazard_of("<iq id='a\r\nb'/>"), None);
}

#[test]
fn contract_x4_no_other_element_of_the_streams_namespace_is_let_through() {
    for input in [
        "<stream:features/>",
        "<features xmlns='http://etherx.jabber.org/streams'>",
        "<stream:message from='a.example' to='b.example'>",
    ] {
        let mut found = Vec::new();
        let progress = framer(small()).read_elements(input.as_bytes(), 1, &mut found);
        let Outcome::Error(error) = progress.outcome else {
            panic!("{input}: {:?}", progress.outcome);
        };
        assert_eq!(error.kind, XmlErrorKind::BadFormat, "{input}");
        assert!(found.is_empty(), "{input}");
    }
}

#[test]
fn spans_of_a_stanza_cover_its_parts() {
    let input = b"  <iq id='&lt;' to=\"b\" from = 'a' type='get' x='y'><q/></iq>";
    let mut found = Vec::new();
    let progress = framer(small()).read_elements(input, 1, &mut found);
    assert_eq!(progress.consumed, input.len());
    let stanza = found[0];
    let text = |span: Span| std::str::from_utf8(span.of(input)).unwrap();
    assert_eq!(
        text(stanza.span),
        "<iq id='&lt;' to=\"b\" from = 'a' type='get' x='y'><q/></iq>"
    );
    assert_eq!(
        text(stanza.start_tag),
        "<iq id='&lt;' to=\"b\" from = 'a' type='get' x='y'>"
    );
    assert_eq!(text(stanza.name), "iq");
    assert_eq!(stanza.id.map(text), Some("&lt;"));
    assert_eq!(stanza.to.map(text), Some("b"));
    assert_eq!(stanza.from.map(text), Some("a"));
    assert_eq!(stanza.kind_attribute.map(text), Some("get"));
}

#[test]
fn no_more_elements_than_asked_for() {
    let input = b"<iq/><iq/> <iq/>";
    let (mut framer, mut found) = (framer(small()), Vec::new());
    let progress = framer.read_elements(input, 2, &mut found);
    assert_eq!((progress.consumed, progress.outcome), (11, Outcome::Limit));
    let progress = framer.read_elements(&input[11..], 2, &mut found);
    assert_eq!((progress.consumed, progress.outcome), (5, Outcome::More));
    assert_eq!(found.len(), 3);
}

/// Bytes scanned per byte of input, which arrives in pieces of `size`.
fn cost(input: &[u8], size: usize) -> f64 {
    let (mut framer, mut start) = (framer(Limits::default()), 0);
    for end in (size..input.len()).step_by(size).chain([input.len()]) {
        let mut found = Vec::new();
        start += framer
            .read_elements(&input[start..end], usize::MAX, &mut found)
            .consumed;
    }
    assert_eq!(start, input.len(), "{}", input.escape_ascii());
    framer.scanned() as f64 / input.len() as f64
}

#[test]
fn contract_x3_a_stanza_in_a_thousand_pieces_costs_the_same_as_in_one() {
    let fill = "x".repeat(20_000);
    let name = &fill[..1000];
    for stanza in [
        format!("<a>{fill}</a>"),
        format!("<a>{}</a>", "&amp;\u{e9}".repeat(4000)),
        format!("<a b='{fill}'/>"),
        format!("<{name}></{name}>"),
        format!("<a><![CDATA[{fill}]]></a>"),
        format!("<a {}/>", " ".repeat(20_000)),
        format!("<a></a{}>", " ".repeat(20_000)),
        format!("<a>{}</a>", "<b c='d'>e</b>".repeat(2000)),
        "<iq/>".repeat(4000),
        " ".repeat(20_000),
    ] {
        for size in [1, 7, 1000] {
            let cost = cost(stanza.as_bytes(), size);
            assert!(cost <= 6.0, "{cost} for {size} of {}", &stanza[..20]);
        }
        assert!(cost(stanza.as_bytes(), usize::MAX >> 1) <= 1.0);
    }
}

#[test]
fn the_head_of_a_stanza_is_found_or_not_however_it_is_damaged() {
    let whole =
        "<p:message xmlns:p='jabber:client' from='a&amp;é' to=\"b\" id='1'><body/>".as_bytes();
    let head = |bytes: &[u8]| Framer::for_stanzas(Limits::default()).without_content(bytes);
    assert!(head(whole).is_some_and(|(bytes, head)| head.to.unwrap().of(&bytes) == b"b"));
    for at in 1..whole.len() {
        for byte in *b"<>/&:='\" ?!\0\xff" {
            let damaged = [&whole[..at], &[byte], &whole[at + 1..]].concat();
            (at..=whole.len()).for_each(|end| drop(head(&damaged[..end])));
        }
    }
}
