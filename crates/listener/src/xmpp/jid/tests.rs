//! RFC 7622, contract V2 to V4.

use proptest::prelude::*;

use super::*;
use crate::xmpp::DomainError;

#[test]
fn contract_v2_jids_of_all_sorts_are_accepted() {
    let long = "x".repeat(1023);
    for good in [
        "a.example",
        "A.Example.",
        "user@a.example",
        "User@a.example/Res ource",
        "a.example/x@y/z",
        "user@a.example/\"&amp;&lt;",
        "j&#xFC;rgen@b&#252;cher.example",
        "jürgen@bücher.example/☃",
        "ΠΑΣ@a.example",
        "room@a.example/민준 ㅋㅋ",
        "room@a.example/𠮷田",
        "room@a.example/Mum ❤\u{FE0F} &amp; 👩\u{200D}💻",
        "room@a.example/علی\u{200C}رضا",
        "#fußball%irc.test@a.example",
        "#5€🍕%irc.test@a.example",
        "a@r3---sn.example",
        "a@🍕.example",
        "[::1]",
        "127.0.0.1",
        "a_b-c.example",
        "user%x!#$*+=?^`{|}~@a.example",
        &format!("{long}@a.example/{long}"),
    ] {
        assert!(
            check(good.as_bytes()).is_ok(),
            "{good}: {:?}",
            check(good.as_bytes())
        );
    }
}

#[test]
fn contract_v2_invalid_jids_are_rejected() {
    use JidError::*;
    let long = "x".repeat(1024);
    for (bad, error) in [
        ("", Domain(DomainError::Empty)),
        ("@", LocalEmpty),
        ("@a.example", LocalEmpty),
        ("user@", Domain(DomainError::Empty)),
        ("/res", Domain(DomainError::Empty)),
        ("a.example/", ResourceEmpty),
        ("user@a.example/", ResourceEmpty),
        ("a b@a.example", LocalMalformed),
        ("a&quot;b@a.example", LocalMalformed),
        ("a&#x3C;@a.example", LocalMalformed),
        ("a:b@a.example", LocalMalformed),
        ("\u{FF20}@a.example", LocalMalformed),
        ("user@b@a.example", Domain(DomainError::Malformed)),
        ("user@a..example", Domain(DomainError::Malformed)),
        ("a.example/\u{7}", ResourceMalformed),
        ("a.example/a&#10;b", ResourceMalformed),
        ("a.example/אa", ResourceMalformed),
        ("a.example/\u{202E}a", ResourceMalformed),
        (&format!("{long}@a.example"), LocalTooLong),
        (&format!("a.example/{long}"), ResourceTooLong),
    ] {
        assert_eq!(check(bad.as_bytes()), Err(error), "{bad}");
    }
}

#[test]
fn contract_g2_strict_rejects_addresses_that_libraries_read_differently() {
    use JidError::*;
    for (bad, error) in [
        ("ceo\u{1806}@a.example", LocalMalformed),
        (
            "\u{915}\u{94D}\u{200D}@a.example",
            LocalAmbiguous('\u{200D}'),
        ),
        ("groß@a.example", LocalAmbiguous('ß')),
        ("νίκος@a.example", LocalAmbiguous('ς')),
        ("א1@a.example", LocalUnreadable('א')),
        ("a.example/😀", ResourceUnreadable('😀')),
        ("a.example/אa", ResourceUnreadable('א')),
        // Stringprep maps this resource to nothing.
        ("a.example/\u{1806}", ResourceEmpty),
        (
            "ba\u{1806}nk.example",
            Domain(DomainError::Ambiguous('\u{1806}')),
        ),
    ] {
        assert_eq!(strict::check(bad.as_bytes()), Err(error), "{bad}");
    }
    // Stringprep treats these as equal.
    for resource in ["ceo", "ceo\u{1806}", "ｃｅｏ"] {
        assert_eq!(prepared_resource(resource).as_deref(), Ok("ceo"));
    }
}

#[test]
fn contract_v4_spellings_of_one_address_are_equal() {
    for spelling in [
        "jürgen@bücher.example",
        "J&#xDC;RGEN@BÜCHER.Example./Res",
        "ju\u{308}rgen@xn--bcher-kva.example",
    ] {
        assert_eq!(
            bare_prepared(spelling.as_bytes()).as_deref(),
            Ok("jürgen@bücher.example"),
            "{spelling}"
        );
    }
    assert_eq!(
        bare_prepared(b"User@a.example/x").as_deref(),
        Ok("user@a.example")
    );
    assert_eq!(bare_prepared(b"A.example/x").as_deref(), Ok("a.example"));
}

#[test]
fn references_cannot_hide_where_a_domain_is() {
    for raw in [
        "x&#64;a.example/r",
        "a.example&#47;x@evil.example",
        "a.example",
    ] {
        let domain = prepared_domain(domain_bytes(raw.as_bytes()));
        assert_eq!(domain.unwrap().as_str(), "a.example", "{raw}");
    }
    assert_eq!(domain_bytes(b"u@a.example/x@y"), b"a.example");
    let two = b"u@x@a.example";
    assert_eq!(prepared_domain(domain_bytes(two)), prepared_domain(two));
    assert!(has_local(b"x&#64;a.example") && !has_local(b"a.example/x@y"));
    assert!(is_domain(b"a.example") && !is_domain(b"a.example&#47;x"));
}

/// The bare JID and the resource that [`check`], [`bare_prepared`] and [`PreparedJid`] would give
/// without the fast path.
fn slow_path(raw: &str) -> Result<(String, String), JidError> {
    let parts = JidParts::split(Cow::Borrowed(raw));
    let local = parts
        .local()
        .map(|it| PrepProfile::Local.prepare(it))
        .transpose()?;
    let domain = Domain::prepare_address(parts.domain())?;
    let resource = parts
        .resource()
        .map(|it| PrepProfile::Resource.prepare(it))
        .transpose()?;
    let bare = local.map_or_else(|| domain.to_string(), |local| format!("{local}@{domain}"));
    Ok((bare, resource.unwrap_or_default()))
}

proptest! {
    #[test]
    fn the_fast_path_agrees_with_full_preparation(
        raw in "([ -%'-~]{0,4}@)?[a-zA-Z0-9._-]{0,12}(/[ -%'-~]{0,4})?"
    ) {
        let full = slow_path(&raw);
        prop_assert_eq!(check(raw.as_bytes()).map(|_| ()), full.clone().map(|_| ()));
        let parts = split(raw.as_bytes());
        let prepared = PreparedJid::prepare(&parts);
        prop_assert_eq!(prepared.is_ok(), full.is_ok());
        if let (Ok((bare, resource)), Ok(prepared)) = (full, prepared) {
            prop_assert_eq!(bare_prepared(raw.as_bytes()).unwrap(), &*bare);
            let at = if prepared.local().is_empty() { "" } else { "@" };
            prop_assert_eq!(format!("{}{at}{}", prepared.local(), prepared.domain()), bare);
            prop_assert_eq!(prepared.resource(), resource);
        }
    }
}

#[test]
fn contract_u3_the_domain_is_written_as_a_server_wants_it() {
    let written = |raw: &str| with_domain(raw.as_bytes(), "bücher.example");
    assert_eq!(written("bücher.example"), None);
    assert_eq!(written("Ann@bücher.example/Phone"), None);
    for (raw, expected) in [
        ("BÜCHER.example", "bücher.example"),
        (
            "Ann@xn--bcher-kva.example/Phone",
            "Ann@bücher.example/Phone",
        ),
        ("&#97;@bücher.example/&lt;", "a@bücher.example/&lt;"),
    ] {
        assert_eq!(written(raw).as_deref(), Some(expected.as_bytes()), "{raw}");
    }
}

#[test]
fn contract_g2_look_alike_domains_are_rejected_in_addresses() {
    for domain in [
        "straße.example",
        "xn--strae-oqa.example",
        "ba\u{1806}nk.example",
        "bᵃnk.example",
        "ba\u{115F}nk.example",
        "ba\u{2064}nk.example",
        "ẞ🍕.example",
    ] {
        assert!(check(domain.as_bytes()).is_err(), "{domain}");
    }
}

#[test]
fn contract_v2_the_vector_check_agrees_with_the_bytewise_one() {
    let mut accepted = 0;
    for seed in 0..100_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut raw = vec![b'a'; random.usize(1..70)];
        for _ in 0..random.u8(..6) {
            let at = random.usize(..raw.len());
            raw[at] = match random.u8(..4) {
                0 => random.u8(..),
                _ => *random.choice(b"@/..-").unwrap(),
            };
        }
        let (is_local, is_resource) = (random.bool(), random.bool());
        let found = plain::domain_with::<false>(&raw, |_| is_local, |_| is_resource);
        let expected = plain::bytewise_domain_with(&raw, |_| is_local, |_| is_resource);
        assert_eq!(found, expected, "{}", raw.escape_ascii());
        accepted += u32::from(found.is_some());
    }
    assert!(accepted > 30_000, "{accepted}");
}

#[test]
fn contract_v2_common_letters_are_valid_in_any_resource() {
    let mut letters = 0;
    for letter in '\u{80}'..='\u{10000}' {
        let raw = format!("user@domain.example/{letter}");
        if plain::common_letters(raw.as_bytes()) != 0 {
            letters += 1;
            for resource in [format!("{letter}"), format!("1{letter}a")] {
                assert!(prepared_resource(&resource).is_ok(), "{letter:?}");
            }
        }
    }
    assert!(letters > 30_000, "{letters}");
}

#[test]
fn contract_v2_the_fast_path_accepts_only_valid_addresses() {
    let parts = [
        "a", "é", "Д", "田", "민", "א", "&", "\u{AD}", "\u{34F}", "\u{E000}", "/", "@",
    ];
    let mut accepted = 0;
    for seed in 0..20_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut raw = b"user@domain.example/".to_vec();
        for _ in 0..random.u8(..5) {
            raw.extend(random.choice(parts).unwrap().bytes());
        }
        if random.bool() {
            raw.remove(random.usize(..raw.len()));
        }
        if common_domain(&raw).is_some() {
            let text = std::str::from_utf8(&raw).unwrap();
            let resource = text.split_once('/').map_or("a", |it| it.1);
            assert!(
                prepared_resource(resource).is_ok() && !text.contains('&'),
                "{text}"
            );
            accepted += 1;
        }
    }
    assert!(accepted > 3000, "{accepted}");
}

#[test]
fn the_domain_as_written_prepares_like_the_whole_address() {
    for (address, domain) in [
        ("a.example", "a.example"),
        ("user@a.example", "a.example"),
        (
            "a-long-user-name@a-long-domain.example",
            "a-long-domain.example",
        ),
        ("user@a.example/x@y&amp;/z", "a.example"),
        ("a.example/x@y", "a.example"),
        ("user@", ""),
        ("user&#64;a.example/r", "user&#64;a.example/r"),
        ("a@b@c.example/r", "a@b@c.example/r"),
    ] {
        assert_eq!(
            domain_of(address.as_bytes()),
            domain.as_bytes(),
            "{address}"
        );
    }
}
