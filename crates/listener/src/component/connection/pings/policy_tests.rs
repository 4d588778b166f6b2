//! The ping policy against simulated instances.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::policy::{IDLE_TRIES, PingPolicy, Surroundings, TRIES};
use crate::meter::PingStanding::{self, Overdue, Replying, Unknown};
use crate::ping::Position;

const TICK: Duration = Duration::from_millis(10);
/// In ticks.
const SECOND: u32 = 100;
const NEVER: u32 = u32::MAX;
const STYLES: [ReplyStyle; 3] = [
    ReplyStyle::Streaming,
    ReplyStyle::Batching,
    ReplyStyle::Asynchronous,
];

/// When a library writes its replies.
#[derive(Debug, Clone, Copy, PartialEq)]
enum ReplyStyle {
    Streaming,
    /// After it has handled a whole read.
    Batching,
    /// Before it handles the stanzas of a read.
    Asynchronous,
    Deaf,
}

/// An instance behind unlimited buffers, with its times in ticks.
#[derive(Clone, Copy)]
struct Model {
    /// `None`: the default.
    timeout: Option<u32>,
    runs_command: bool,
    /// The standing of its sibling at each tick.
    sibling: fn(u32) -> Option<PingStanding>,
    style: ReplyStyle,
    /// It writes a stanza for each that it handles.
    responds: bool,
    /// It reads nothing in this time.
    stops: (u32, u32),
    /// Meanwhile, it writes.
    chatters: bool,
    /// The range of the time per stanza.
    pace: (u32, u32),
    ticks: u32,
}

const PAIR: Model = Model {
    timeout: None,
    runs_command: false,
    sibling: |_| Some(Replying),
    style: ReplyStyle::Streaming,
    responds: true,
    stops: (NEVER, NEVER),
    chatters: false,
    pace: (0, 0),
    ticks: 120 * SECOND,
};
const SOLE: Model = Model {
    sibling: |_| None,
    ..PAIR
};

impl Model {
    /// Sends the number of stanzas that `traffic` returns at each tick. Returns the tick at which
    /// the instance is ended, and the policy.
    fn run(self, seed: u64, mut traffic: impl FnMut(u32) -> u32) -> (Option<u32>, PingPolicy) {
        let (start, mut random) = (Instant::now(), Rng::with_seed(seed));
        let mut policy = PingPolicy::new(TICK * self.timeout.unwrap_or(10 * SECOND), start);
        // Each holds a ping's number, or `None` for a stanza.
        let [mut socket, mut read, mut output] = [(); 3].map(|()| VecDeque::new());
        let (mut position, mut queued, mut busy_until) = (Position::default(), 0, 0);
        let mut handled = 0;
        for tick in 0..self.ticks {
            let (now, sibling) = (start + TICK * tick, (self.sibling)(tick));
            policy.surroundings = Surroundings {
                needs_replacement: self.timeout.is_none(),
                runs_command: self.runs_command,
                is_starting: false,
                has_sibling: sibling.is_some(),
                is_serving: sibling.is_some(),
            };
            queued += traffic(tick);
            while !policy.holds_stanzas(|| queued > 0, now) && queued > 0 {
                policy.note_fed(now);
                if policy.is_due_before(position, now) {
                    socket.push_back(Some(policy.send(position, now)));
                }
                socket.push_back(None);
                (position.stanzas, position.bytes) = (position.stanzas + 1, position.bytes + 200);
                queued -= 1;
            }
            if policy.due_at(position, now).is_some_and(|at| at <= now) {
                socket.push_back(Some(policy.send(position, now)));
            }
            let is_stopped = (self.stops.0..self.stops.1).contains(&tick);
            policy.note_written((is_stopped && self.chatters).into());
            while busy_until <= tick && !is_stopped {
                let flushes = read.is_empty() || self.style == ReplyStyle::Streaming;
                if read.is_empty() {
                    read = std::mem::take(&mut socket);
                    if self.style == ReplyStyle::Asynchronous {
                        output.extend(read.iter().filter(|item| item.is_some()));
                        read.retain(Option::is_none);
                    }
                }
                while let Some(item) = output.pop_front_if(|_| flushes) {
                    if item.is_none() {
                        handled += 1;
                        policy.note_written(self.responds.into());
                    } else if self.style != ReplyStyle::Deaf {
                        (0..random.u8(1..=2)).for_each(|_| policy.receive(item, now));
                        let is_exact = policy.scheduler.confirmed.stanzas == handled;
                        assert!(
                            is_exact || self.style == ReplyStyle::Asynchronous,
                            "seed {seed}"
                        );
                    }
                }
                let Some(item) = read.pop_front() else { break };
                output.push_back(item);
                if item.is_none() {
                    busy_until = tick + random.u32(self.pace.0..=self.pace.1);
                }
            }
            policy.note_pause(now);
            policy.add_silence(TICK, position, now);
            let wanted = policy.wanted_sibling();
            if policy.must_end(wanted.is_some() && sibling >= wanted) {
                return (Some(tick), policy);
            }
        }
        (None, policy)
    }
}

/// One stanza in each `interval`.
fn steady(interval: u32) -> impl FnMut(u32) -> u32 {
    move |tick| u32::from(tick % interval == interval - 1)
}

/// Up to `size` stanzas at once, about every three seconds.
fn bursts(seed: u64, size: u32) -> impl FnMut(u32) -> u32 {
    let mut random = Rng::with_seed(seed);
    move |_| u32::from(random.u32(..3 * SECOND) == 0) * random.u32(..=size)
}

#[test]
fn contract_b6_a_frozen_instance_is_replaced_after_the_timeout_at_any_steady_rate() {
    let written = Model {
        timeout: Some(10 * SECOND),
        ..SOLE
    };
    let command = Model {
        runs_command: true,
        ..SOLE
    };
    let untested_sibling = Model {
        sibling: |_| Some(Unknown),
        ..PAIR
    };
    for seed in 0..30 {
        for model in [PAIR, written, command, untested_sibling] {
            for interval in [NEVER, SECOND, SECOND / 3, SECOND / 10, 1] {
                let (at, style) = (8 * SECOND + 37 * seed, STYLES[seed as usize % 3]);
                let model = Model {
                    stops: (at, NEVER),
                    style,
                    responds: seed % 2 == 0,
                    ..model
                };
                let after = model.run(seed.into(), steady(interval)).0.unwrap() - at;
                assert!(
                    (995..=1201).contains(&after),
                    "seed {seed}, {interval}: {after}"
                );
            }
        }
    }
}

#[test]
fn contract_b6_a_burst_or_output_delays_the_end_only_up_to_a_bound() {
    let frozen = Model {
        stops: (6 * SECOND, NEVER),
        ticks: 400 * SECOND,
        ..PAIR
    };
    for (size, chatters, seconds) in [
        (1, false, 10),
        (50, false, 55),
        (9000, false, 300),
        (1, true, 60),
    ] {
        let burst = |tick| u32::from(tick == 6 * SECOND) * size;
        let (ended, _) = Model { chatters, ..frozen }.run(0, burst);
        assert_eq!(ended, Some((6 + seconds) * SECOND), "{size}");
    }
}

#[test]
fn contract_b6_an_instance_that_works_through_a_burst_stays() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let (at, size, spread) = (
            random.u32(..9 * SECOND),
            random.u32(10..100),
            random.u32(1..8),
        );
        let model = Model {
            style: STYLES[seed as usize % 3],
            responds: random.bool(),
            pace: (random.u32(..90), 90),
            // Something else keeps it busy when the burst comes.
            stops: (
                at.saturating_sub(random.u32(..2) * u32::from(spread == 1) * 3 * SECOND),
                at,
            ),
            ..PAIR
        };
        let burst = |tick| u32::from((at..at + spread).contains(&tick)) * size / spread;
        let (ended, policy) = model.run(seed, burst);
        assert_eq!((ended, policy.standing()), (None, Replying), "seed {seed}");
    }
}

/// Steady traffic, and `size` more stanzas at the tick `at`.
fn with_burst(interval: u32, (at, size): (u32, u32)) -> impl FnMut(u32) -> u32 {
    let mut routine = steady(interval);
    move |tick| routine(tick) + u32::from(tick == at) * size
}

#[test]
fn contract_b6_a_burst_earns_its_time_beside_steady_traffic_and_after_early_replies() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let interval = [NEVER, SECOND, SECOND / 20, SECOND / 40][random.usize(..4)];
        let (at, size) = (random.u32(8 * SECOND..12 * SECOND), random.u32(30..100));
        // Its handlers wait for something else, and then they all block.
        let blocks_at = at + random.u32(..2) * random.u32(..2 * SECOND);
        let model = Model {
            stops: (blocks_at, blocks_at + size * 90),
            responds: false,
            ..PAIR
        };
        let (ended, _) = model.run(seed, with_burst(interval, (at, size)));
        assert_eq!(
            ended, None,
            "seed {seed}: {size} at {at}, until {blocks_at}"
        );
    }
}

#[test]
fn contract_b6_a_burst_earns_no_time_after_its_responses_or_long_afterwards() {
    for interval in [NEVER, SECOND, SECOND / 20] {
        for (responds, later) in [(true, 2 * SECOND), (false, 7 * SECOND)] {
            let at = 10 * SECOND + later;
            let model = Model {
                stops: (at, NEVER),
                responds,
                ..PAIR
            };
            let (ended, _) = model.run(0, with_burst(interval, (10 * SECOND, 50)));
            assert!(ended.unwrap() <= at + 1201, "{interval} {responds}");
        }
    }
}

#[test]
fn contract_b6_bursts_that_come_every_second_are_steady_traffic() {
    let model = Model {
        stops: (20 * SECOND, NEVER),
        ..PAIR
    };
    let (ended, _) = model.run(0, |tick| u32::from(tick % SECOND == 0) * 40);
    assert!(ended.unwrap() <= 32 * SECOND, "{ended:?}");
}

#[test]
fn contract_b6_a_slow_or_late_instance_is_never_hung() {
    for seed in 0..100 {
        for (starts_at, pace) in [(0, (0, 49)), (2000, (0, 49)), (0, (120, 150))] {
            let model = Model {
                timeout: Some(2 * SECOND),
                stops: (0, starts_at),
                responds: false,
                pace,
                ticks: 60 * SECOND,
                ..SOLE
            };
            assert_eq!(
                model.run(seed, bursts(seed, 300)).0,
                None,
                "seed {seed}, pace {pace:?}"
            );
        }
    }
}

#[test]
fn contract_b6_a_stuck_instance_stays_until_something_can_replace_it() {
    let stuck = Model {
        stops: (5 * SECOND, NEVER),
        ..SOLE
    };
    let end = |model: Model| model.run(0, steady(SECOND)).0;
    assert_eq!(end(stuck), None);
    assert_eq!(
        end(Model {
            sibling: |_| Some(Overdue),
            ..stuck
        }),
        None
    );
    let sibling = |tick| {
        Some(if tick < 50 * SECOND {
            Overdue
        } else {
            Replying
        })
    };
    assert_eq!(end(Model { sibling, ..stuck }), Some(52 * SECOND));
    assert_eq!(
        end(Model {
            sibling,
            stops: (5 * SECOND, 51 * SECOND),
            ..stuck
        }),
        None
    );
}

#[test]
fn contract_b6_a_sole_instance_that_is_stuck_on_its_first_stanza_is_reported() {
    for style in STYLES {
        for (seconds, standing) in [(10, Overdue), (16, Replying)] {
            let pace = (15 * SECOND, 15 * SECOND);
            let model = Model {
                style,
                pace,
                ticks: seconds * SECOND,
                ..SOLE
            };
            let (ended, policy) = model.run(0, |tick| u32::from(tick == 0));
            assert_eq!((ended, policy.standing()), (None, standing), "{style:?}");
        }
    }
}

#[test]
fn contract_b6_only_a_sibling_that_replies_ends_an_instance_that_never_has() {
    let frozen = Model {
        stops: (0, NEVER),
        ..PAIR
    };
    for interval in [SECOND, NEVER] {
        assert!(frozen.run(0, steady(interval)).0.unwrap() < 15 * SECOND);
        let both = Model {
            sibling: |_| Some(Unknown),
            ..frozen
        };
        assert_eq!(both.run(0, steady(interval)).0, None);
    }
    let deaf = Model {
        style: ReplyStyle::Deaf,
        ..PAIR
    };
    assert_eq!(deaf.run(0, |tick| u32::from(tick == SECOND)).0, None);
}

#[test]
fn contract_b6_an_instance_that_never_replies_is_not_judged_and_gets_few_pings() {
    let model = Model {
        timeout: Some(2 * SECOND),
        stops: (0, NEVER),
        ticks: 60 * SECOND,
        ..SOLE
    };
    for (burst, max) in [(0, IDLE_TRIES), (5000, TRIES as u64 + 2)] {
        let (ended, policy) = model.run(1, bursts(1, burst));
        assert_eq!(ended, None);
        let sent = policy.scheduler.sent();
        assert!((2..=max).contains(&sent), "{sent}");
    }
}

#[test]
fn contract_b6_requests_cause_about_one_ping_a_second() {
    for model in [SOLE, PAIR] {
        for interval in [SECOND / 2, SECOND / 5, SECOND / 14] {
            let sent = model.run(0, steady(interval)).1.scheduler.sent();
            assert!((110..=125).contains(&sent), "{interval}: {sent}");
        }
    }
    assert_eq!(
        SOLE.run(0, |tick| u32::from(tick == 0)).1.scheduler.sent(),
        3
    );
}

#[test]
fn contract_b6_a_sole_instance_is_sent_nothing_while_it_handles_a_request() {
    let pace = (300 * SECOND, 300 * SECOND);
    let sent = |ticks| {
        let model = Model {
            pace,
            ticks,
            ..SOLE
        };
        model.run(0, |tick| u32::from(tick == 0)).1.scheduler.sent()
    };
    assert_eq!(sent(2), sent(299 * SECOND));
}

#[test]
fn contract_b6_an_idle_instance_gets_its_first_ping_late_or_never() {
    let sent = |model, ticks| Model { ticks, ..model }.run(0, |_| 0).1.scheduler.sent();
    assert_eq!(sent(SOLE, 600 * SECOND), 0);
    for (model, at) in [
        (
            Model {
                timeout: Some(2 * SECOND),
                ..SOLE
            },
            SECOND / 2,
        ),
        (PAIR, 4 * SECOND),
        (
            Model {
                runs_command: true,
                ..SOLE
            },
            4 * SECOND,
        ),
        (
            Model {
                runs_command: true,
                ..PAIR
            },
            0,
        ),
    ] {
        assert_eq!([sent(model, at), sent(model, at + 2)], [0, 1], "{at}");
    }
}

#[test]
fn a_reply_with_an_unknown_number_confirms_nothing() {
    let now = Instant::now();
    let mut policy = PingPolicy::new(2 * SECOND * TICK, now);
    let (stanzas, bytes) = (3, 30);
    policy.send(Position { stanzas, bytes }, now);
    for number in [None, Some(1), Some(u64::MAX)] {
        policy.receive(number, now);
    }
    assert_eq!(policy.scheduler.confirmed, Position::default());
    assert!(!policy.is_behind(now) && policy.is_behind(now + SECOND * TICK));
}
