//! Any element: the framer and `Tree` need memory in proportion to it, and `Tree` reads whatever the framer accepts.

#![no_main]

#[path = "shared/allocation.rs"]
mod allocation;

use libfuzzer_sys::fuzz_target;
use switchyard_listener::Tree;
use switchyard_listener::xml::{Framer, Limits};

/// `<a/>` has four bytes and needs about a hundred, three times over while its parent's list grows.
const MULTIPLE: u64 = 96;

fuzz_target!(|input: &str| {
    let input = allocation::expand(input);
    allocation::bounded(input.len(), MULTIPLE, || {
        let (bytes, mut found) = (input.as_bytes(), Vec::new());
        Framer::for_stanzas(Limits::routed())
            .lenient()
            .read_elements(bytes, 1, &mut found);
        if let Some(element) = found.first() {
            let tree = Tree::read(element.span.of(bytes)).expect("the framer accepts it");
            assert!(element.name.of(bytes).ends_with(tree.name().as_bytes()));
            assert!(!tree.error_summary().contains(char::is_control));
        }
    });
});
