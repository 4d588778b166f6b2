//! Contract X4: names must be valid in every edition of XML 1.0, because receivers may follow any.

use switchyard_listener::xml::Outcome;

use crate::framed::{END, HEADER, framer, read};
use crate::process::{ParserProcess, Verdict};
use crate::seen::by_rxml;

/// All names that consist of `before` and one character, grouped by the framer's result: accepted,
/// valid only since the fifth edition, and invalid.
fn names(before: &str) -> [Vec<String>; 3] {
    let mut sorted = [const { Vec::new() }; 3];
    for char in '\u{80}'..='\u{20000}' {
        let name = format!("{before}{char}");
        let reading = read(framer(HEADER), format!("<{name}/>").as_bytes(), &[]);
        let index = match reading.outcome {
            Outcome::Error(_) => 2,
            _ => usize::from(reading.has_hazard),
        };
        sorted[index].push(name);
    }
    sorted
}

fn document(names: &[String]) -> Vec<u8> {
    let elements: String = names.iter().map(|name| format!("<{name}/>")).collect();
    format!("{HEADER}{elements}{END}").into_bytes()
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_x4_fifth_edition_names_are_distinguished_from_invalid_names() {
    // rxml follows the fifth edition, but lacks one of its ranges.
    let is_lacking =
        |name: &String| name.contains(|char| ('\u{FDF0}'..='\u{FFFD}').contains(&char));
    for before in ["", "a"] {
        let mut sorted = names(before);
        sorted
            .iter_mut()
            .for_each(|names| names.retain(|name| !is_lacking(name)));
        let [accepted, late, refused] = sorted;
        assert!(accepted.len() > 30_000 && late.len() > 70_000 && refused.len() > 5_000);
        for known in [accepted, late] {
            let seen = by_rxml(&document(&known));
            assert_eq!(seen.map(|seen| seen.len()), Some(known.len()));
        }
        for name in refused {
            let seen = by_rxml(&document(std::slice::from_ref(&name)));
            assert_eq!(seen, None, "{}", name.escape_unicode());
        }
    }
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_x4_names_are_those_of_expat() {
    // expat follows the editions before the fifth.
    let mut expat = ParserProcess::expat();
    for before in ["", "a"] {
        let [accepted, late, refused] = names(before);
        let seen = expat.seen(&document(&accepted));
        assert_eq!(seen.map(|seen| seen.len()), Some(accepted.len()));
        // expat treats all characters beyond the Basic Multilingual Plane alike.
        let others = late.into_iter().chain(refused);
        for name in others.filter(|name| !name.contains(|char| char > '\u{10010}')) {
            let verdict = expat.parse(&document(std::slice::from_ref(&name)));
            let is_refused = matches!(verdict, Verdict::Refused(_));
            assert!(is_refused, "{}", name.escape_unicode());
        }
    }
}
