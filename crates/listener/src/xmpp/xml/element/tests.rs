//! The fast path never changes a result.

use super::*;

const NAMES: &[&str] = &[
    "message",
    "body",
    "iq",
    "presence",
    "stanza-id",
    "x",
    "messages",
    "bodyx",
    "-a",
    "A",
    "a1",
    "p:x",
    "é",
    "sixteen-letters-",
    "seventeen-letters",
    "sixteen-letters-X",
    "",
];
const ATTRIBUTES: &[&str] = &[
    "from",
    "to",
    "id",
    "type",
    "xmlns",
    "xml:lang",
    "by",
    "node",
    "ID",
    "too",
    "xmlns:p",
    "xml:space",
    "xml:langs",
    "long-name-one",
    "long-name-two",
];
const VALUES: &[&str] = &[
    "",
    "chat",
    "user@a.example/a resource that is long",
    "urn:xmpp:sid:0",
    "jabber:client",
    "not a uri",
    "Zoë",
    "Дмитрий 田中 민준",
    "Дмитрий Дмитриевич",
    "é<",
    "é&",
    "é\u{FFFE}",
    ">",
    "a&amp;b",
    "a&#10;b",
    "http://www.w3.org/2000/xmlns/",
    "http://www.w3.org/XML/1998/namespace",
    "http://www.w3.org/2000/xmlns&#47;",
    "a\rb",
    "&",
    "<",
    "\u{FFFF}",
];
const TEXTS: &[&str] = &[
    "",
    "hello",
    "a text of more than sixteen bytes",
    "é&lt;",
    "<![CDATA[<]]>",
    "]]>",
];

/// Mostly one of the first, ordinary choices.
fn pick(random: &mut fastrand::Rng, choices: &[&'static str]) -> &'static str {
    let len = if random.u8(..5) == 0 {
        choices.len()
    } else {
        choices.len().min(4)
    };
    choices[random.usize(..len)]
}

fn element(random: &mut fastrand::Rng, depth: u32) -> String {
    let name = pick(random, NAMES);
    let mut xml = format!("<{name}");
    for _ in 0..random.u8(..3) {
        let (name, quote) = (pick(random, ATTRIBUTES), pick(random, &["'", "\""]));
        let value = pick(random, VALUES);
        let repeats = if random.u8(..200) == 0 { 3000 } else { 1 };
        xml += &format!(" {name}={quote}{}{quote}", value.repeat(repeats));
    }
    if depth > 0 && random.u8(..4) == 0 {
        xml += &format!(" xmlns='{}'", VALUES[random.usize(..VALUES.len())]);
    }
    if depth == 3 || random.u8(..4) == 0 {
        return xml + pick(random, &["/>", " />"]);
    }
    xml += ">";
    for _ in 0..random.u8(..3) {
        xml += pick(random, TEXTS);
        xml += &element(random, depth + 1);
    }
    format!("{xml}</{name}>")
}

/// [`ElementParser::advance`] without the fast path.
fn walk(
    element: &mut ElementParser,
    bytes: &[u8],
    scope: &HeaderScope,
    limits: &Limits,
) -> Result<bool, Fault> {
    loop {
        match element.token(bytes, scope, limits) {
            Ok(end) => element.at = end,
            Err(TokenError::Partial) => return Ok(false),
            Err(TokenError::Fault(fault)) => return Err(fault),
        }
        if element.open.is_empty() {
            element.complete(scope);
            return Ok(true);
        }
    }
}

#[test]
fn contract_x2_a_short_value_gets_every_check() {
    let bytes = b"a'\"<&\r\0\x7F\x80\x9F\xA0\xBE\xBF\xC0\xC1\xC2\xDF\xE0\xE1\xEC\xED\xEF\xF0";
    let mut accepted = 0;
    for seed in 0..200_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut value = vec![b'a'; random.usize(..32)];
        value.extend((0..random.u8(1..5)).map(|_| random.choice(bytes).unwrap()));
        value.extend([b'\''; 32]);
        if let Some(end) = text::short_value(&value, 0, b'\'') {
            let mut hazard = None;
            let expected = text::value(&value, 0, b'\'', &mut hazard).ok();
            assert_eq!((Some(end), None), (expected, hazard), "seed {seed}");
            accepted += u32::from(!value[..end].is_ascii());
        }
    }
    assert!(accepted > 500, "{accepted}");
}

#[test]
fn contract_x2_plain_tokens_get_every_check() {
    let mut plain = 0;
    for seed in 0..30_000 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let mut xml = element(random, 0).into_bytes();
        if random.u8(..4) == 0 {
            let at = random.usize(1..xml.len());
            xml[at] = *random.choice(b" <>/='\"&:a-\n\0\xFF").unwrap();
        }
        xml.extend_from_slice(&[b' '; 20][..random.usize(..20)]);
        let limits = Limits {
            max_depth: random.choice([2, 11, 512, 512]).unwrap(),
            max_attributes: random.choice([1, 1024, 1024]).unwrap(),
            ..Limits::default()
        };
        let scope = HeaderScope {
            language: random.bool().then(|| b" xml:lang='en'"[..].into()),
            ..HeaderScope::default()
        };
        let is_lenient = random.bool();
        let new = || ElementParser {
            is_lenient,
            ..ElementParser::new()
        };
        let (mut quick, mut thorough) = (new(), new());
        let found = quick.advance(&xml, &scope, &limits);
        let expected = walk(&mut thorough, &xml, &scope, &limits);
        assert_eq!(
            found.map(|is_complete| is_complete.then_some(quick.stanza)),
            expected.map(|is_complete| is_complete.then_some(thorough.stanza)),
            "seed {seed}: {}",
            String::from_utf8_lossy(&xml)
        );
        plain += u32::from(new().skip_plain(&xml, &scope, &limits));
    }
    assert!(plain > 2_000, "only {plain} inputs took the short cut");
}
