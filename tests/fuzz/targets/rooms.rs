//! Any traffic between users and rooms (contract J): the record sends only valid stanzas, two nodes agree on it, it needs
//! memory in proportion to the input, and it ends empty.
//!
//! Each line is an event. `U` and `R` are followed by stanzas of a user and of a room. `T` is a takeover, `D` a
//! disconnect, and `W` lets one second pass for each further byte.

#![no_main]

#[path = "shared/allocation.rs"]
mod allocation;

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use switchyard::fuzzing::RoomsDriver;
use switchyard_listener::xml::{Framer, Limits};
use switchyard_listener::{Domain, SenderRule, Stanza};

/// As for `Tree`, which reads each presence.
const MULTIPLE: u64 = 96;

fuzz_target!(|input: &str| {
    let input = allocation::expand(input);
    allocation::bounded(input.len(), MULTIPLE, || {
        let mut rooms = RoomsDriver::default();
        for line in input.lines() {
            let Some((event, rest)) = line.as_bytes().split_first() else {
                continue;
            };
            let mut seconds = 0;
            match event {
                b'U' => valid(rest).for_each(|it| rooms.user_sends(rest, &it)),
                b'R' => valid(rest).for_each(|it| rooms.room_sends(rest, &it)),
                b'T' | b'D' => rooms.disconnect(*event == b'T'),
                b'W' => seconds = rest.len() as u64,
                _ => continue,
            }
            wait(&mut rooms, seconds);
        }
        rooms.disconnect(false);
        wait(&mut rooms, 0);
        wait(&mut rooms, 600);
        assert_eq!(rooms.joins(), [0, 0]);
    });
});

fn wait(rooms: &mut RoomsDriver, seconds: u64) {
    for stanza in rooms.wait(Duration::from_secs(seconds)) {
        let lengths: Vec<_> = valid(&stanza).map(|it| it.span.of(&stanza).len()).collect();
        assert_eq!(lengths, [stanza.len()], "{stanza:?}");
    }
    let [own, copy] = rooms.joins();
    assert_eq!(own, copy);
}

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
