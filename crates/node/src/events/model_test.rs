//! Copies of a [`Timeline`] that record, pull and restart at random, against one list of all
//! happenings.

use std::collections::BTreeMap;

use super::event::EventKind;
use super::proto::Event;
use super::timeline::{Retention, Scope, Timeline};

const NODES: usize = 3;
const RETENTION: Retention = Retention {
    latest: 16,
    each: 2,
    reserved: 5,
    slack: 4,
};

struct World {
    copies: [Timeline; NODES],
    /// The position up to which each node has pulled each other one, for each scope.
    cursors: [[[u64; 2]; NODES]; NODES],
}

impl World {
    fn pull(&mut self, to: usize, from: usize, scope: Scope) -> bool {
        let cursor = &mut self.cursors[to][from][scope as usize];
        let changes = self.copies[from].since(*cursor, scope);
        *cursor = self.copies[from].position(scope);
        self.copies[to].merge(changes)
    }

    fn settle(&mut self, seed: u64, scope: Scope) {
        let pairs = (0..NODES).flat_map(|to| (0..NODES).map(move |from| (to, from)));
        let mut round = || {
            pairs
                .clone()
                .filter(|(to, from)| self.pull(*to, *from, scope))
                .count()
        };
        assert!(
            (0..10).any(|_| round() == 0),
            "seed {seed}: endless changes"
        );
    }

    fn restart(&mut self, node: usize, keeps_file: bool) {
        let saved = std::mem::replace(&mut self.copies[node], Timeline::new(RETENTION))
            .since(0, Scope::All);
        self.copies[node].merge(if keeps_file { saved } else { Vec::new() });
        self.cursors[node] = [[0; 2]; NODES];
        self.cursors.iter_mut().for_each(|it| it[node] = [0; 2]);
    }
}

fn happening(number: u64, random: &mut fastrand::Rng) -> Event {
    let (kind, domain) = match random.u8(..20) {
        0 => (EventKind::NodeLost, String::new()),
        1..4 => (EventKind::Takeover, format!("d{}", random.u8(..3))),
        4..8 => (EventKind::Hung, format!("d{}", random.u8(..5))),
        _ => (EventKind::Connected, "flapping".to_owned()),
    };
    Event {
        id: number.to_string(),
        // Clocks differ, and no two happenings have the same time.
        time_ms: (number + random.u64(..5)) * 10_000 + number * 10,
        kind: kind.to_string(),
        domain,
        ..Event::default()
    }
}

/// What the retention promises, applied once to everything that has happened.
fn expected(mut all: Vec<Event>) -> Vec<Event> {
    all.sort_by_key(|it| std::cmp::Reverse(it.time_ms));
    let is_major = |it: &Event| it.domain.is_empty() || it.is(EventKind::Takeover);
    let mut kept: Vec<_> = all.iter().take(RETENTION.latest).collect();
    for major in [false, true] {
        let class: Vec<_> = all.iter().filter(|it| is_major(it) == major).collect();
        let is_recent = |event: &&&Event| {
            let same = class.iter().filter(|it| it.domain == event.domain);
            same.take(RETENTION.each).any(|it| it.id == event.id)
        };
        kept.extend(class.iter().filter(is_recent).take(RETENTION.reserved));
    }
    let by_time: BTreeMap<_, _> = kept
        .into_iter()
        .map(|it| (it.time_ms, it.clone()))
        .collect();
    by_time.into_values().collect()
}

#[test]
fn contract_a8_all_copies_keep_the_same_events_each_once() {
    for seed in 0..400 {
        let mut random = fastrand::Rng::with_seed(seed);
        // Without restarts, it is enough that each node passes on its own events.
        let scope = if seed < 200 { Scope::All } else { Scope::Own };
        let mut world = World {
            copies: [(); NODES].map(|()| Timeline::new(RETENTION)),
            cursors: Default::default(),
        };
        let mut all = Vec::new();
        for number in 0..150 {
            // Several nodes can notice it, at different times, and not all know its cause.
            let event = happening(number, &mut random);
            let mut reports = Vec::new();
            for _ in 0..random.usize(1..=3) {
                let mut report = event.clone();
                report.time_ms += random.u64(..10);
                report.cause = "killed".repeat(random.usize(..2));
                world.copies[random.usize(..NODES)].insert(report.clone());
                reports.push(report);
            }
            all.extend(
                reports
                    .into_iter()
                    .min_by_key(|it| (it.cause.is_empty(), it.time_ms)),
            );
            let (one, other) = (random.usize(..NODES), random.usize(..NODES));
            match random.u8(..20) {
                0 if scope == Scope::All => world.restart(one, true),
                1 if scope == Scope::All => {
                    world.settle(seed, scope);
                    world.restart(one, false);
                }
                2..10 => drop(world.pull(one, other, scope)),
                10..14 => drop(world.pull(one, other, Scope::Own)),
                _ => {}
            }
            let most = RETENTION.max_events() + RETENTION.latest / 4;
            assert!(
                world
                    .copies
                    .iter()
                    .all(|it| it.since(0, Scope::All).len() <= most),
                "seed {seed}"
            );
        }
        world.settle(seed, scope);
        let expected = expected(all);
        for copy in &mut world.copies {
            assert_eq!(copy.latest(usize::MAX, |_| true), expected, "seed {seed}");
        }
    }
}
