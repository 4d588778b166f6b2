//! Any stanza between a user and a room (contract J): a node builds only valid stanzas from it, none has a
//! password, and that needs memory in proportion to the input.
//!
//! The first line is a new nickname, and the rest are stanzas.

#![no_main]

#[path = "shared/allocation.rs"]
mod allocation;

use libfuzzer_sys::fuzz_target;
use switchyard::fuzzing::room_stanzas;
use switchyard_listener::xml::{Framer, Limits};
use switchyard_listener::{Domain, SenderRule, Stanza, Tree};

/// As for `Tree`, which reads each presence.
const MULTIPLE: u64 = 96;
const MUC: &str = "http://jabber.org/protocol/muc";

fuzz_target!(|input: &str| {
    let input = allocation::expand(input);
    allocation::bounded(input.len(), MULTIPLE, || {
        let (nick, rest) = input.split_once('\n').unwrap_or(("", &input));
        let built =
            valid(rest.as_bytes()).filter_map(|it| room_stanzas(rest.as_bytes(), &it, nick));
        for stanza in built.flatten() {
            let lengths: Vec<_> = valid(&stanza).map(|it| it.span.of(&stanza).len()).collect();
            assert_eq!(lengths, [stanza.len()], "{stanza:?}");
            let tree = Tree::read(&stanza).expect("a valid stanza");
            let joins = tree.children.iter().filter(|child| child.is("x", MUC));
            let mut details = joins.flat_map(|join| &join.children);
            assert!(details.all(|it| it.name() == "history"), "{stanza:?}");
        }
    });
});

/// The stanzas that a listener would route.
fn valid(bytes: &[u8]) -> impl Iterator<Item = Stanza> {
    let rule = SenderRule {
        domain: Domain::prepare("muc.example").expect("a domain"),
        is_subdomain: false,
        hosts: [].into(),
        check_from: false,
    };
    let mut found = Vec::new();
    Framer::for_stanzas(Limits::routed())
        .lenient()
        .read_elements(bytes, usize::MAX, &mut found);
    found
        .into_iter()
        .filter(move |it| rule.check(bytes, it).is_ok())
}
