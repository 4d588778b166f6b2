//! The ping policy against simulated instances.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::policy::{IDLE_TRIES, PingPolicy, Surroundings, TRIES};
use crate::meter::PingStanding::{Overdue, Replying};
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
    has_sibling: bool,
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
    has_sibling: true,
    style: ReplyStyle::Streaming,
    responds: true,
    stops: (NEVER, NEVER),
    chatters: false,
    pace: (0, 0),
    ticks: 120 * SECOND,
};
const COMMAND: Model = Model {
    has_sibling: false,
    runs_command: true,
    ..PAIR
};
const WRITTEN: Model = Model {
    has_sibling: false,
    timeout: Some(2 * SECOND),
    ..PAIR
};

impl Model {
    /// Sends the number of stanzas that `traffic` returns at each tick. Returns the tick at which
    /// the instance is ended, and the policy.
    fn run(self, seed: u64, mut traffic: impl FnMut(u32) -> u32) -> (Option<u32>, PingPolicy) {
        let (start, mut random) = (Instant::now(), Rng::with_seed(seed));
        let mut policy = PingPolicy::new(TICK * self.timeout.unwrap_or(30 * SECOND), start);
        // Each holds a ping's number, or `None` for a stanza.
        let [mut socket, mut read, mut output] = [(); 3].map(|()| VecDeque::new());
        let (mut position, mut busy_until) = (Position::default(), 0);
        let mut handled = 0;
        policy.surroundings = Surroundings {
            needs_replacement: self.timeout.is_none(),
            runs_command: self.runs_command,
            has_sibling: self.has_sibling,
        };
        for tick in 0..self.ticks {
            let now = start + TICK * tick;
            for _ in 0..traffic(tick) {
                policy.note_fed();
                if policy.is_due_before(position, now) {
                    socket.push_back(Some(policy.send(position, now)));
                }
                socket.push_back(None);
                (position.stanzas, position.bytes) = (position.stanzas + 1, position.bytes + 200);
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
            if policy.has_replied() && policy.is_stuck() {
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
fn contract_b6_a_frozen_instance_is_stuck_after_the_timeout_whatever_it_is_sent() {
    for seed in 0..30 {
        for (model, timeout) in [(PAIR, 30), (COMMAND, 30), (WRITTEN, 2)] {
            for interval in [NEVER, SECOND, SECOND / 10, 1] {
                let (at, style) = (8 * SECOND + 37 * seed, STYLES[seed as usize % 3]);
                let model = Model {
                    stops: (at, NEVER),
                    style,
                    responds: seed % 2 == 0,
                    ..model
                };
                let mut routine = steady(interval);
                let traffic =
                    |tick| routine(tick) + u32::from(tick == 0) + u32::from(tick == at) * seed * 9;
                let after = model.run(seed.into(), traffic).0.unwrap() - at;
                let expected = timeout * SECOND - 5..=(timeout + 2) * SECOND + 1;
                assert!(
                    expected.contains(&after),
                    "seed {seed}, {interval}: {after}"
                );
            }
        }
    }
}

#[test]
fn contract_b6_an_instance_that_writes_is_not_stuck_and_does_not_pause_its_writer_for_ever() {
    let model = Model {
        stops: (6 * SECOND, NEVER),
        chatters: true,
        ticks: 400 * SECOND,
        ..PAIR
    };
    let (ended, policy) = model.run(0, steady(SECOND));
    assert_eq!((ended, policy.standing()), (None, Replying));
    assert!(!policy.expects_reply(Instant::now()));
}

#[test]
fn contract_b6_an_instance_that_replies_between_its_stanzas_stays_through_any_backlog() {
    for seed in 0..100 {
        for starts_at in [0, 20 * SECOND] {
            let model = Model {
                stops: (0, starts_at),
                responds: false,
                pace: (0, 49),
                ticks: 60 * SECOND,
                ..WRITTEN
            };
            assert_eq!(model.run(seed, bursts(seed, 300)).0, None, "seed {seed}");
        }
    }
}

#[test]
fn contract_b6_an_instance_is_overdue_after_half_of_the_timeout() {
    for (seconds, standing) in [(19, Replying), (24, Overdue), (31, Replying)] {
        let model = Model {
            stops: (6 * SECOND, 30 * SECOND),
            ticks: seconds * SECOND,
            ..PAIR
        };
        let (ended, policy) = model.run(0, steady(SECOND));
        assert_eq!((ended, policy.standing()), (None, standing), "{seconds}");
    }
}

#[test]
fn contract_b6_an_instance_that_never_replies_gets_few_pings() {
    let model = Model {
        style: ReplyStyle::Deaf,
        ticks: 60 * SECOND,
        ..WRITTEN
    };
    for (burst, max) in [(0, IDLE_TRIES), (5000, TRIES as u64 + 2)] {
        let sent = model.run(1, bursts(1, burst)).1.scheduler.sent();
        assert!((2..=max).contains(&sent), "{sent}");
    }
}

#[test]
fn contract_b6_requests_cause_about_one_ping_a_second() {
    for model in [COMMAND, PAIR] {
        for interval in [SECOND / 2, SECOND / 5, SECOND / 14] {
            let sent = model.run(0, steady(interval)).1.scheduler.sent();
            assert!((110..=125).contains(&sent), "{interval}: {sent}");
        }
    }
}

#[test]
fn contract_b6_an_idle_instance_gets_its_first_ping_late_or_never() {
    let sent = |model, ticks| Model { ticks, ..model }.run(0, |_| 0).1.scheduler.sent();
    assert_eq!(sent(COMMAND, 600 * SECOND), 0);
    for (model, at) in [(WRITTEN, SECOND / 2), (PAIR, 4 * SECOND)] {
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
