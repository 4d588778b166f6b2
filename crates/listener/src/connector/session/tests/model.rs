//! A session between a model component and model nodes that move it, freeze or die, with bytes in
//! flight.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::super::elements::{ElementReader, FramedElement, RS, SM};
use super::super::{ConnectorSession, DialReason};
use super::{END, TIMEOUT, accepted, header, message, stream_error};
use crate::xmpp::xml::Outcome;

/// The outcomes of the numbered messages in one direction.
#[derive(Default)]
struct Flow {
    sent: u64,
    delivered: Vec<u64>,
    bounced: BTreeSet<u64>,
}

impl Flow {
    fn send(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    fn deliver(&mut self, number: u64) {
        let last = self.delivered.last();
        assert!(last < Some(&number), "{number} after {last:?}");
        self.delivered.push(number);
    }

    fn has(&self, number: u64) -> bool {
        self.delivered.binary_search(&number).is_ok()
    }

    fn lost(&self) -> Vec<u64> {
        let is_lost = |it: &u64| !self.has(*it) && !self.bounced.contains(it);
        (1..=self.sent).filter(is_lost).collect()
    }
}

fn number_of(element: &FramedElement<'_>) -> u64 {
    let id = element.stanza.id.unwrap().of(element.buffer);
    std::str::from_utf8(id).unwrap().parse().unwrap()
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Open,
    Moving,
    Paused,
    Ending,
    Closed,
}

/// One connection, as its node sees it.
struct Node {
    stage: Stage,
    frozen_until: Instant,
    input: ElementReader,
    to_node: VecDeque<u8>,
    to_connector: VecDeque<u8>,
    received: u32,
    requested: u32,
    uncertain: u32,
    /// Stanzas that wait for their receiver.
    waiting: VecDeque<u64>,
    /// Stanzas for the component. `None` is a bounce.
    unacknowledged: VecDeque<Option<u64>>,
    acknowledged: u32,
}

impl Node {
    fn write(&mut self, xml: &str) {
        self.to_connector.extend(xml.bytes());
    }

    fn acknowledge(&mut self) {
        let count = self
            .requested
            .min(self.received - self.waiting.len() as u32);
        self.write(&format!("<a xmlns='{SM}' h='{count}'/>"));
    }

    fn read(&mut self, element: &FramedElement<'_>, inbound: &Flow) {
        let Some(control) = element.as_control() else {
            assert!(
                matches!(self.stage, Stage::Open | Stage::Moving),
                "a stanza after the last"
            );
            self.received += 1;
            let number = number_of(element);
            if self.uncertain == 0 {
                return self.waiting.push_back(number);
            }
            self.uncertain -= 1;
            self.unacknowledged.push_back(None);
            return self.write(&format!("<message type='error' id='{number}'/>"));
        };
        let number = |name| control.attribute(name).unwrap().parse().unwrap();
        match control.name() {
            "r" => self.requested = self.received,
            "uncertain" => self.uncertain = number("count"),
            "paused" => self.stage = Stage::Paused,
            "end" => self.stage = Stage::Ending,
            "a" => {
                for _ in std::mem::replace(&mut self.acknowledged, number("h"))..number("h") {
                    let stanza = self.unacknowledged.pop_front().expect("h is too high");
                    let is_early = stanza.is_some_and(|it| !inbound.has(it));
                    assert!(!is_early || self.stage == Stage::Paused, "{stanza:?}");
                }
            }
            other => panic!("unexpected <{other}/>"),
        }
    }

    fn finish_move(&mut self) {
        let unsent = std::mem::take(&mut self.waiting);
        if !unsent.is_empty() {
            self.write(&format!("<unsent xmlns='{RS}' count='{}'/>", unsent.len()));
        }
        unsent.iter().for_each(|it| self.write(&message(it)));
        self.requested = self.received;
        self.acknowledge();
        self.write(&stream_error("system-shutdown"));
        self.stage = Stage::Closed;
    }
}

struct World {
    rng: Rng,
    now: Instant,
    session: ConnectorSession,
    node: Option<Node>,
    outbound: Flow,
    inbound: Flow,
    /// What the component has written and the connector has not read.
    from_component: VecDeque<u8>,
    component_input: ElementReader,
    handshakes: u32,
    component_saw_end: bool,
    node_saw_end: bool,
}

/// Takes a random prefix, which usually ends inside an element.
fn take(rng: &mut Rng, bytes: &mut VecDeque<u8>) -> Vec<u8> {
    bytes.drain(..rng.usize(1..400).min(bytes.len())).collect()
}

impl World {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        Self {
            rng: Rng::with_seed(seed),
            now,
            session: ConnectorSession::new(header(), TIMEOUT, now),
            node: None,
            outbound: Flow::default(),
            inbound: Flow::default(),
            from_component: VecDeque::new(),
            component_input: ElementReader::new(header().framer()),
            handshakes: 0,
            component_saw_end: false,
            node_saw_end: false,
        }
    }

    /// The sender's node bounces what this one has not confirmed.
    fn drop_node(&mut self) {
        let stanzas = self
            .node
            .take()
            .into_iter()
            .flat_map(|it| it.unacknowledged);
        self.inbound.bounced.extend(stanzas.flatten());
    }

    fn connect(&mut self) {
        self.session.begin_handshake();
        self.drop_node();
        self.node = Some(Node {
            stage: Stage::Open,
            frozen_until: self.now,
            input: ElementReader::new(header().framer()),
            to_node: VecDeque::new(),
            to_connector: VecDeque::new(),
            received: 0,
            requested: 0,
            uncertain: 0,
            waiting: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            acknowledged: 0,
        });
        self.session.accepted(accepted(Some("token")), self.now);
    }

    /// One event on a socket of the connector. False if there was none.
    fn step_connector(&mut self) -> bool {
        match (self.rng.u8(..5), &mut self.node) {
            (0, _) if self.session.wants_component_input() && !self.from_component.is_empty() => {
                let bytes = take(&mut self.rng, &mut self.from_component);
                self.session.component_input(&bytes, self.now);
            }
            (1, _) if !self.session.for_component().is_empty() => self.write_to_component(),
            (2, Some(node)) if !node.to_connector.is_empty() => {
                let bytes = take(&mut self.rng, &mut node.to_connector);
                self.session.node_input(&bytes, self.now);
            }
            (3, Some(node)) if !self.session.for_node().is_empty() => {
                let bytes = self.session.for_node();
                let count = self.rng.usize(1..400).min(bytes.len());
                node.to_node.extend(&bytes[..count]);
                self.session.wrote_to_node(count);
            }
            (4, _) if self.session.need().is_some() && self.rng.u8(..4) == 0 => self.connect(),
            _ => return false,
        }
        true
    }

    fn write_to_component(&mut self) {
        let bytes = self.session.for_component();
        let bytes = &bytes[..self.rng.usize(1..400).min(bytes.len())];
        let outcome = self.component_input.read(bytes, |element| {
            if element.bytes() == b"<handshake/>" {
                return self.handshakes += 1;
            }
            assert_eq!(self.handshakes, 1);
            match element.stanza.kind_attribute {
                Some(_) => drop(self.outbound.bounced.insert(number_of(element))),
                None => self.inbound.deliver(number_of(element)),
            }
        });
        assert!(!matches!(outcome, Outcome::Error(_)), "{outcome:?}");
        self.component_saw_end = outcome == Outcome::End;
        self.session.wrote_to_component(bytes.len(), self.now);
    }

    fn step_node(&mut self, is_busy: bool) {
        let is_running = |it: &&mut Node| it.frozen_until <= self.now && it.stage != Stage::Closed;
        let Some(node) = self.node.as_mut().filter(is_running) else {
            return;
        };
        match (self.rng.u8(..8), node.stage) {
            (0..3, _) => {
                let bytes = take(&mut self.rng, &mut node.to_node);
                let mut input =
                    std::mem::replace(&mut node.input, ElementReader::new(header().framer()));
                let outcome = input.read(&bytes, |element| node.read(element, &self.inbound));
                node.input = input;
                assert!(!matches!(outcome, Outcome::Error(_)), "{outcome:?}");
                let is_flushed = node.stage == Stage::Ending && node.unacknowledged.is_empty();
                if outcome == Outcome::End || is_flushed {
                    node.waiting
                        .drain(..)
                        .for_each(|it| self.outbound.deliver(it));
                    node.write(END);
                    (node.stage, self.node_saw_end) = (Stage::Closed, true);
                }
            }
            (3, Stage::Paused) if node.unacknowledged.is_empty() => node.finish_move(),
            (3 | 4, Stage::Open | Stage::Moving) => {
                let next = node.waiting.pop_front();
                next.into_iter().for_each(|it| self.outbound.deliver(it));
            }
            (5, Stage::Open | Stage::Moving) if is_busy => {
                let number = self.inbound.send();
                node.unacknowledged.push_back(Some(number));
                node.write(&message(number));
            }
            (6, _) => node.acknowledge(),
            _ => {}
        }
    }

    fn fault(&mut self, may_crash: bool) {
        let Some(node) = &mut self.node else {
            return;
        };
        match self.rng.u8(..3) {
            0 if may_crash => {
                self.drop_node();
                self.session.node_lost("reset".to_owned(), self.now);
                self.session.advance(self.now);
            }
            1 if may_crash => {
                node.frozen_until = self.now + Duration::from_millis(self.rng.u64(..4000));
            }
            _ if node.stage == Stage::Open => {
                node.stage = Stage::Moving;
                node.write(&format!("<move xmlns='{RS}'/>"));
            }
            _ => {}
        }
    }

    /// The session advances only after an event or at its deadline, as on sockets.
    fn step(&mut self, is_busy: bool) {
        self.now += Duration::from_millis(self.rng.u64(..8));
        if is_busy && self.rng.u8(..8) == 0 {
            let xml = message(self.outbound.send());
            self.from_component.extend(xml.bytes());
        }
        self.step_node(is_busy);
        if self.step_connector() || self.session.deadline().is_some_and(|it| it <= self.now) {
            self.session.advance(self.now);
            assert!(self.session.deadline().is_none_or(|it| it > self.now));
        }
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..10_000 {
            if is_done(self) {
                return;
            }
            self.step(false);
        }
        let (outbound, inbound) = (self.outbound.lost(), self.inbound.lost());
        panic!("never {what}; lost {outbound:?} outbound and {inbound:?} inbound");
    }
}

fn run(seed: u64, may_crash: bool) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed);
    for _ in 0..1500 {
        world.step(true);
        if world.rng.u8(..150) == 0 {
            world.fault(may_crash);
        }
        assert!(may_crash || world.session.need() != Some(DialReason::Silent));
    }
    world.run_until("settled", |it| {
        it.session.outbound.len() == 0
            && it
                .node
                .as_ref()
                .is_some_and(|it| it.unacknowledged.is_empty())
            && it.outbound.lost().is_empty()
            && it.inbound.lost().is_empty()
    });
    world.run_until("flushed", |it| it.session.for_component().is_empty());
    // The last stanzas and the close may meet a move.
    let last = message(world.outbound.send()) + END;
    world.from_component.extend(last.bytes());
    world.fault(false);
    world.run_until("closed", |it| it.component_saw_end);
    assert!(world.node_saw_end && world.handshakes == 1);
    assert_eq!(
        (world.outbound.lost(), world.session.failure()),
        (vec![], None)
    );
    world
}

#[test]
fn moves_lose_bounce_duplicate_and_reorder_nothing() {
    for seed in 0..40 {
        let world = run(seed, false);
        for flow in [world.outbound, world.inbound] {
            assert!(flow.sent > 10 && flow.bounced.is_empty());
        }
    }
}

#[test]
fn after_crashes_every_stanza_was_delivered_in_order_or_bounced() {
    let worlds = (0..80).map(|seed| run(seed, true));
    let bounces: usize = worlds.map(|it| it.outbound.bounced.len()).sum();
    assert!(bounces > 0, "no crash had an effect");
}
