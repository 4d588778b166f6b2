//! Supervised copies that crash some time after a join, or that an operator restarts (contract J7).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Cluster, Component, Element, Host, simulation};

use super::{MUC, ROOMS, connect, is_removal, notice, presence, start_nodes};
use crate::simulated::simulated_seeds;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(50);
const POLICIES: [&str; 3] = ["standby", "sender", "recipient"];
const OTHERS: [&str; 3] = ["amy", "bob", "cat"];

#[derive(Debug, Clone, Copy)]
struct Program {
    start_time: Duration,
    /// From a join to its acceptance.
    login_time: Duration,
    /// From the acceptance of the join of `bad` to the crash, once it has that fault.
    crash_delay: Option<Duration>,
    is_saved_by_leave: bool,
}

#[derive(Default)]
struct Process {
    joining: VecDeque<(Instant, Element)>,
    occupants: BTreeSet<String>,
    crashes_at: Option<Instant>,
}

enum Supervised {
    Starting(Instant),
    Running(Box<Component>, Process),
}

struct Service<'a> {
    host: &'a Host,
    cluster: &'a Cluster,
    program: Program,
    copies: Vec<Supervised>,
    crashes: u32,
    /// Those who write to their room once a second.
    writers: Vec<&'static str>,
    removed: BTreeSet<&'static str>,
}

impl Process {
    /// Handles its input. False if it has crashed.
    fn step(&mut self, stream: &mut Component, program: Program) -> Result<bool> {
        while let Some(stanza) = stream.receive_within(Duration::from_millis(1))? {
            let user = stanza.attribute("from").replace("@host.test/r", "");
            if stanza.attribute("type") == "unavailable" {
                self.joining
                    .retain(|(_, join)| !join.attribute("from").starts_with(&user));
                self.occupants.remove(&user);
                self.crashes_at
                    .take_if(|_| user == "bad" && program.is_saved_by_leave);
            } else if stanza.name == "presence" {
                let ready_at = Instant::now() + program.login_time;
                self.joining.push_back((ready_at, stanza));
            }
        }
        while let Some((_, join)) = self.joining.pop_front_if(|(at, _)| *at <= Instant::now()) {
            stream.send(&notice(&join, "", ""))?;
            let user = join.attribute("from").replace("@host.test/r", "");
            if let Some(delay) = program.crash_delay.filter(|_| user == "bad") {
                self.crashes_at
                    .get_or_insert_with(|| Instant::now() + delay);
            }
            self.occupants.insert(user);
        }
        Ok(self.crashes_at.is_none_or(|at| Instant::now() < at))
    }
}

impl<'a> Service<'a> {
    fn start(host: &'a Host, cluster: &'a Cluster, program: Program, count: usize) -> Result<Self> {
        let mut service = Self {
            host,
            cluster,
            program,
            copies: Vec::from_iter((0..count).map(|_| Supervised::Starting(Instant::now()))),
            crashes: 0,
            writers: Vec::new(),
            removed: BTreeSet::new(),
        };
        service.run(SECOND)?;
        for user in OTHERS {
            service.join(user)?;
        }
        Ok(service)
    }

    fn join(&self, user: &str) -> Result<()> {
        let rest = format!("><x xmlns='{MUC}'/></presence>");
        let join = presence(user, &format!("{user}-room/{user}"), &rest);
        self.host.send(ROOMS, &join)
    }

    fn restart(&mut self, copy: usize) {
        self.copies[copy] = Supervised::Starting(Instant::now() + self.program.start_time);
    }

    fn run(&mut self, time: Duration) -> Result<()> {
        let (end, mut writes_at) = (Instant::now() + time, Instant::now());
        while Instant::now() < end {
            for node in 0..self.copies.len() {
                match &mut self.copies[node] {
                    Supervised::Starting(at) if Instant::now() < *at => {}
                    copy @ Supervised::Starting(_) => {
                        let stream = Box::new(connect(self.cluster, node)?);
                        *copy = Supervised::Running(stream, Process::default());
                    }
                    Supervised::Running(stream, process) => {
                        if !process.step(stream, self.program)? {
                            simulation::note(format!("copy {node} crashes"));
                            self.crashes += 1;
                            self.restart(node);
                        }
                    }
                }
            }
            while let Some(stanza) = self.host.receive_within(Duration::ZERO) {
                let users = OTHERS.into_iter().chain(["bad"]);
                self.removed
                    .extend(users.filter(|user| is_removal(&stanza, user)));
            }
            if writes_at <= Instant::now() {
                writes_at = writes_at + SECOND;
                for user in self.writers.iter().filter(|it| !self.removed.contains(*it)) {
                    let from = format!("{user}@host.test/r");
                    let room = format!("{user}-room@{ROOMS}");
                    self.host.send_message(&from, &room, "hello")?;
                }
            }
            thread::sleep(STEP);
        }
        Ok(())
    }

    /// Each user is in their room at one copy, unless they were told that they have left.
    fn check_rooms(&self) -> Result<()> {
        for user in OTHERS {
            let copies = self.copies.iter().filter(
                |copy| matches!(copy, Supervised::Running(_, it) if it.occupants.contains(user)),
            );
            let (count, is_removed) = (copies.count(), self.removed.contains(user));
            ensure!(count == usize::from(!is_removed), "{user} is at {count}");
        }
        Ok(())
    }
}

fn millis(random: &mut Rng, choices: &[u64]) -> Duration {
    Duration::from_millis(choices[random.usize(..choices.len())])
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_j7_a_late_crash_ends_its_join_after_three_under_every_policy() -> Result<()> {
    simulated_seeds(12, || {
        let mut random = Rng::with_seed(simulation::seed());
        let policy = POLICIES[simulation::seed() as usize % 3];
        let delay = millis(
            &mut random,
            &[300, 900, 1400, 1600, 3000, 5900, 6500, 8000, 20_000, 62_000],
        );
        let program = Program {
            start_time: millis(&mut random, &[100, 500, 1000, 3000, 7000]),
            login_time: millis(&mut random, &[0, 0, 300, 2000]),
            crash_delay: None,
            is_saved_by_leave: random.bool(),
        };
        let (copies, is_old, writes) = (random.usize(1..=3), random.bool(), random.bool());
        let case = format!("{policy}, {delay:?}, {program:?}, {copies}, {is_old}, {writes}");
        let host = Host::start("")?;
        start_nodes(3, &host, policy, 600_000)?.run(|cluster| {
            let mut service = Service::start(&host, cluster, program, copies)?;
            if is_old {
                service.join("bad")?;
            }
            service.run(millis(&mut random, &[4000, 12_000]))?;
            service.program.crash_delay = Some(delay);
            service.writers = Vec::from_iter(writes.then_some("bad"));
            if is_old {
                for copy in 0..copies {
                    let is_hit = matches!(&service.copies[copy],
                        Supervised::Running(_, process) if process.occupants.contains("bad"));
                    if is_hit || random.bool() {
                        service.restart(copy);
                    }
                }
            } else {
                service.join("bad")?;
            }
            service.run(4 * (delay + program.start_time + program.login_time) + 25 * SECOND)?;
            let Service {
                crashes, removed, ..
            } = &service;
            ensure!((2..=3).contains(crashes), "{case}: {crashes} crashes");
            ensure!(removed.contains("bad"), "{case}");
            // Under shares, the third instance can get all joins of an earlier replay before the second crash.
            let is_singled_out = !is_old || policy == "standby" || copies == 1;
            ensure!(removed.len() == 1 || !is_singled_out, "{case}: {removed:?}");
            service.check_rooms()
        })
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_j7_restarts_on_a_timer_end_no_join_under_any_policy() -> Result<()> {
    simulated_seeds(6, || {
        let mut random = Rng::with_seed(simulation::seed());
        let policy = POLICIES[simulation::seed() as usize % 3];
        let period = millis(&mut random, &[4000, 7000, 10_000, 20_000]);
        let program = Program {
            start_time: millis(&mut random, &[100, 500, 1000, 3000]),
            login_time: millis(&mut random, &[0, 0, 300]),
            crash_delay: None,
            is_saved_by_leave: true,
        };
        let (copies, writes) = (random.usize(1..=3), random.bool());
        let order = ["one", "in turn", "rolling", "together"][random.usize(..4)];
        let case = format!("{policy}, {period:?}, {program:?}, {copies}, {order}, {writes}");
        let host = Host::start("")?;
        start_nodes(3, &host, policy, 600_000)?.run(|cluster| {
            let mut service = Service::start(&host, cluster, program, copies)?;
            service.run(2 * SECOND)?;
            service.writers = Vec::from_iter(OTHERS.into_iter().filter(|_| writes));
            // The tenth restart would end them all.
            let rounds = if matches!(order, "one" | "in turn") {
                6
            } else {
                6.min(9 / copies)
            };
            for round in 0..rounds {
                for copy in 0..copies {
                    match order {
                        "one" if copy != 0 => {}
                        "in turn" if copy != round % copies => {}
                        _ => service.restart(copy),
                    }
                    if order == "rolling" {
                        service.run(program.start_time + 2 * SECOND)?;
                    }
                }
                service.run(program.start_time + period)?;
            }
            service.run(period + 15 * SECOND)?;
            ensure!(service.removed.is_empty(), "{case}: {:?}", service.removed);
            service.check_rooms()
        })
    })
}
