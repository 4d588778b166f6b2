//! The two ends of a link without sockets: a wire that may be cut between any two steps.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use switchyard_listener::{Delivery, DeliveryPart, Origin, Progress, Receipt, Sender};
use switchyard_registry::{Incarnation, NodeId};
use tokio::time::Instant;

use super::fixture::{STANZA, batch_of, destination, id, local_incarnation};
use crate::peer::hello::LinkStreamId;
use crate::peer::proto::{self, link_response::Frame};
use crate::peer::receiving::{LinkReceivers, ReceiveError};
use crate::peer::sending::{LinkPhase, LinkState};
use crate::peer::{
    DeliveryOutcome, Destination, LinkBatch, LocalDelivery, PeersConfig, ReturnReason,
    WindowLimits, hello,
};

#[derive(Debug, Clone)]
enum Step {
    /// Sends a batch of three stanzas to one of four destinations.
    Push { to: u8, bytes: usize },
    /// The transport asks for a frame of at most `bytes`.
    Take { bytes: usize },
    /// The oldest request arrives.
    Arrive,
    /// The receiver reports its outcomes.
    Report,
    /// The oldest response arrives.
    Respond,
    /// A component reads all of a queued batch.
    Write { which: usize },
    /// A component reads one stanza of a queued batch.
    WriteOne { which: usize },
    /// A component disconnects with a batch in its queue.
    Lose { which: usize },
    /// The connection breaks; what is on the wire is lost.
    Cut,
    /// A new connection; the hello arrives, the welcome perhaps not.
    Connect { welcomed: bool },
    /// The grace period is over.
    ExpireGrace,
    /// The receiver's outbox for a destination is above its soft limit, or no longer.
    Congest { to: u8, congested: bool },
    /// The receiver forgets the sender, as it does with one that has long been dead.
    Forget,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..4_u8, 9..200_usize).prop_map(|(to, bytes)| Step::Push { to, bytes }),
        4 => (1..400_usize).prop_map(|bytes| Step::Take { bytes }),
        4 => Just(Step::Arrive),
        3 => Just(Step::Report),
        5 => Just(Step::Respond),
        4 => any::<usize>().prop_map(|which| Step::Write { which }),
        2 => any::<usize>().prop_map(|which| Step::WriteOne { which }),
        1 => any::<usize>().prop_map(|which| Step::Lose { which }),
        1 => Just(Step::Cut),
        2 => any::<bool>().prop_map(|welcomed| Step::Connect { welcomed }),
        1 => Just(Step::ExpireGrace),
        1 => (0..4_u8, any::<bool>()).prop_map(|(to, congested)| Step::Congest { to, congested }),
    ]
}

/// A sender, a receiver and the wire between them.
struct World {
    config: PeersConfig,
    sender: LinkState,
    receivers: LinkReceivers,
    wire: Option<Wire>,
    attempts: u64,
    pushed: u64,
    delivered: Vec<u64>,
    local: Arc<Local>,
    queue: Vec<Queued>,
    /// Stanzas written, by batch id.
    written: BTreeMap<u64, u32>,
    returned: Vec<Returned>,
}

/// A returned batch: id, reason and number of stanzas.
type Returned = (u64, ReturnReason, u32);

/// The receiver's node.
struct Local {
    alive: AtomicBool,
}

/// A batch in the outbox of a component.
struct Queued {
    id: u64,
    progress: Progress,
    receipt: Receipt,
}

struct Wire {
    stream: LinkStreamId,
    requests: VecDeque<proto::Batch>,
    responses: VecDeque<Frame>,
}

/// Stanzas per batch.
const COUNT: u32 = 3;

const RECEIVER: (NodeId, Incarnation) = (NodeId(2), Incarnation(20));

/// Whether this is the denied stanza of a mixed batch.
fn is_portion((_, reason, stanzas): &Returned) -> bool {
    (*reason, *stanzas) == (ReturnReason::Denied, 1)
}

fn limits() -> WindowLimits {
    WindowLimits {
        bytes: 2000,
        batches: 40,
        destination_bytes: 1000,
    }
}

/// The outcome of a batch depends only on its id.
fn outcome(id: u64) -> DeliveryOutcome {
    match id % 10 {
        3 => DeliveryOutcome::NotHere,
        7 => DeliveryOutcome::Overloaded,
        8 => DeliveryOutcome::Denied,
        9 => DeliveryOutcome::Congested,
        _ => DeliveryOutcome::Accepted,
    }
}

/// In a mixed batch, the access rule denies one stanza and allows the others.
fn is_mixed(id: u64) -> bool {
    id % 10 == 6
}

/// How many stanzas of a batch reach its component.
fn admitted(id: u64) -> u32 {
    COUNT - u32::from(is_mixed(id))
}

/// The second stanza of a batch.
const DENIED: DeliveryPart = DeliveryPart {
    offset: STANZA,
    size: Progress {
        stanzas: 1,
        bytes: STANZA,
    },
};

impl LocalDelivery for Local {
    fn deliver(&self, _: NodeId, _: &Destination, _: Delivery) -> DeliveryOutcome {
        unreachable!("the world delivers")
    }

    fn is_alive(&self, incarnation: Incarnation) -> bool {
        incarnation == RECEIVER.1 && self.alive.load(Ordering::Relaxed)
    }

    fn until_uncongested(&self, _: &Destination) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        unreachable!("the world relieves")
    }
}

impl World {
    fn new() -> Self {
        Self {
            config: PeersConfig::new("c".to_owned(), NodeId(1), "one".to_owned()),
            sender: LinkState::new(limits(), Instant::now(), Duration::ZERO),
            receivers: LinkReceivers::default(),
            wire: None,
            attempts: 0,
            pushed: 0,
            delivered: Vec::new(),
            local: Arc::new(Local {
                alive: AtomicBool::new(true),
            }),
            queue: Vec::new(),
            written: BTreeMap::new(),
            returned: Vec::new(),
        }
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Push { to, bytes } => self.push(destination(to), bytes),
            Step::Take { bytes } => self.take(bytes),
            Step::Arrive => self.arrive(),
            Step::Report => self.report(),
            Step::Respond => self.respond(),
            Step::Write { which } => self.write(which, COUNT),
            Step::WriteOne { which } => self.write(which, 1),
            Step::Lose { which } => self.lose(which),
            Step::Cut => self.cut(),
            Step::Connect { welcomed } => self.connect(welcomed),
            Step::ExpireGrace => {
                let (batches, reason) = self.sender.expire_grace();
                self.take_back(batches, reason);
            }
            Step::Congest { to, congested } => {
                if self.sender.phase == LinkPhase::Open {
                    self.sender
                        .window
                        .set_congested(&destination(to), congested);
                }
            }
            Step::Forget => self.receivers.forget(NodeId(1)),
        }
    }

    fn push(&mut self, to: Destination, bytes: usize) {
        if !self.sender.is_reachable() {
            return;
        }
        let batch = batch_of(to, self.pushed + 1, bytes, COUNT);
        match self.sender.window.push(batch) {
            Ok(()) => self.pushed += 1,
            Err(batch) => {
                assert!(!self.sender.window.has_room(&batch.to), "it has room");
            }
        }
    }

    fn take(&mut self, bytes: usize) {
        let Some(wire) = &mut self.wire else { return };
        if self.sender.phase == LinkPhase::Open {
            wire.requests.extend(self.sender.window.take_frame(bytes));
        }
    }

    fn arrive(&mut self) {
        let Some(wire) = &mut self.wire else { return };
        let Some(frame) = wire.requests.pop_front() else {
            return;
        };
        let receiver = self.receivers.of(NodeId(1)).expect("it said hello");
        receiver
            .lock()
            .receive(wire.stream, frame, |_, mut delivery| {
                let id = id(&delivery.bytes);
                if matches!(
                    outcome(id),
                    DeliveryOutcome::Accepted | DeliveryOutcome::Congested
                ) {
                    let receipt = delivery.receipt.take().expect("batches have receipts");
                    if is_mixed(id) {
                        receipt.denied(&[DENIED]);
                    }
                    self.delivered.push(id);
                    self.queue.push(Queued {
                        id,
                        progress: Progress::default(),
                        receipt,
                    });
                } else {
                    delivery.refuse();
                }
                outcome(id)
            })
            .expect("an honest sender breaks no rule");
    }

    fn report(&mut self) {
        let Some(wire) = &mut self.wire else { return };
        let receiver = self.receivers.of(NodeId(1)).expect("it said hello");
        let (report, through_seq) = receiver.lock().report(wire.stream).expect("the latest");
        wire.responses
            .extend(report.rejects.into_iter().map(Frame::Reject));
        wire.responses.push_back(Frame::Ack(proto::Ack {
            through_seq,
            written: report.written,
            partly_written: report.partly_written,
            undecided: report.undecided,
            closing: false,
        }));
    }

    /// A component reads `stanzas` of a queued batch, unless writing it is forbidden.
    fn write(&mut self, which: usize, stanzas: u32) {
        let Some(index) = which.checked_rem(self.queue.len()) else {
            return;
        };
        let queued = &mut self.queue[index];
        if !queued.receipt.sink().expect("unused").may_write() {
            // The dropped receipt reports a loss that never reaches the sender.
            drop(self.queue.remove(index));
            return;
        }
        let mut returned = self.returned.iter();
        let bounced = returned.any(|r| r.0 == queued.id && !is_portion(r));
        assert!(!bounced, "{} is written and has bounced", queued.id);
        let progress = &mut queued.progress;
        progress.stanzas = (progress.stanzas + stanzas).min(admitted(queued.id));
        progress.bytes = progress.stanzas as usize * STANZA;
        self.written.insert(queued.id, progress.stanzas);
        if progress.stanzas == admitted(queued.id) {
            self.queue.remove(index).receipt.written();
        } else {
            queued.receipt.partly_written(*progress);
        }
    }

    fn lose(&mut self, which: usize) {
        if let Some(index) = which.checked_rem(self.queue.len()) {
            assert!(
                self.queue.remove(index).receipt.lost(),
                "the sender is there"
            );
        }
    }

    /// Passes the receiver a duplicate or out-of-order frame.
    fn repeat(&mut self, frame: &proto::Batch) -> Result<u64, ReceiveError> {
        let stream = self.wire.as_ref().expect("it is connected").stream;
        let receiver = self.receivers.of(NodeId(1)).expect("it said hello");
        let mut receiver = receiver.lock();
        receiver.receive(stream, frame.clone(), |_, delivery| {
            self.delivered.push(id(&delivery.bytes));
            DeliveryOutcome::Accepted
        })?;
        Ok(receiver.last_seq())
    }

    fn respond(&mut self) {
        let Some(wire) = &mut self.wire else { return };
        let open = self.sender.phase == LinkPhase::Open;
        match wire.responses.pop_front() {
            Some(Frame::Welcome(welcome)) => {
                let mut returned = Vec::new();
                self.sender
                    .on_welcome(&welcome, &mut returned)
                    .expect("an honest welcome");
                for (batches, reason) in returned {
                    self.take_back(batches, reason);
                }
            }
            Some(Frame::Reject(reject)) if open => {
                let returned = self.sender.on_reject(&reject).expect("an honest reject");
                if let Some((batches, reason)) = returned {
                    self.take_back(batches, reason);
                }
            }
            Some(Frame::Ack(ack)) if open => {
                // A duplicate ack has no effect.
                for _ in 0..2 {
                    self.sender.window.on_ack(&ack).expect("an honest ack");
                }
            }
            _ => {}
        }
    }

    fn cut(&mut self) {
        self.sender.on_disconnect(Instant::now());
        let Some(wire) = self.wire.take() else { return };
        // A delayed frame of the lost connection must not be processed once a later stream is open.
        if let (Some(frame), Some(receiver)) = (wire.requests.front(), self.receivers.of(NodeId(1)))
        {
            self.connect(false);
            let late = receiver.lock().receive(wire.stream, frame.clone(), |_, _| {
                panic!("delivered from a stream that was superseded")
            });
            assert_eq!(late.err(), Some(ReceiveError::Superseded));
            self.wire = None;
            self.sender.on_disconnect(Instant::now());
        }
    }

    fn connect(&mut self, welcomed: bool) {
        self.sender.on_disconnect(Instant::now());
        self.attempts += 1;
        let position = self.sender.begin_stream(self.attempts);
        let own = local_incarnation(10);
        let hello = hello::build(&self.config, &own, 99, self.attempts, position, RECEIVER);
        let theirs = PeersConfig::new("c".to_owned(), RECEIVER.0, "two".to_owned());
        let accepted =
            hello::check(&hello, &theirs, Some(&local_incarnation(RECEIVER.1.0))).expect("welcome");
        let local = Arc::clone(&self.local) as Arc<dyn LocalDelivery>;
        let (_, welcome) = self
            .receivers
            .open(&hello, &accepted, &local)
            .expect("the latest stream");
        self.wire = welcomed.then(|| Wire {
            stream: accepted.stream,
            requests: VecDeque::new(),
            responses: VecDeque::from([Frame::Welcome(welcome)]),
        });
    }

    fn take_back(&mut self, batches: Vec<LinkBatch>, reason: ReturnReason) {
        for LinkBatch { delivery, .. } in batches {
            let id = id(&delivery.bytes);
            self.returned.push((id, reason, delivery.count));
        }
    }

    /// The receiver's lease expires, then it is declared dead.
    fn retire(&mut self) {
        self.local.alive.store(false, Ordering::Relaxed);
        for (batches, reason) in self.sender.retire() {
            self.take_back(batches, reason);
        }
        while !self.queue.is_empty() {
            self.write(0, COUNT);
        }
    }

    /// Connects, and runs until everything in flight has arrived and been written.
    fn settle(&mut self) {
        self.connect(true);
        for _ in 0..10_000 {
            self.respond();
            self.take(300);
            self.arrive();
            self.write(0, COUNT);
            self.report();
            let window = &self.sender.window;
            if window.is_empty() && window.held() == (0, 0) && self.queue.is_empty() {
                return;
            }
        }
        panic!("{:?} never empties", self.sender.window);
    }

    /// Checks that every batch has one outcome (contract D1), and that order is kept (contract D2).
    fn check(&self) {
        assert!(
            self.delivered.is_sorted_by(|a, b| a < b),
            "{:?}",
            self.delivered
        );
        for id in 1..=self.pushed {
            let written = self.written.get(&id).copied().unwrap_or_default();
            let returned = self.returned.iter().filter(|r| r.0 == id);
            let (denied, returned): (Vec<&Returned>, Vec<_>) =
                returned.partition(|r| is_portion(r));
            assert!(denied.len() <= usize::from(is_mixed(id)), "{id}");
            let count = COUNT - denied.len() as u32;
            let returned: Vec<_> = returned.iter().map(|r| (r.1, r.2)).collect();
            match *returned {
                [] => assert_eq!(written, count, "{id} vanished"),
                // The outcome is unknown, but stanzas known to be written do not bounce.
                [(ReturnReason::PeerGone, rest)] => assert!(rest <= count),
                [(ReturnReason::Lost, rest)] => {
                    assert_eq!(written + rest, count, "the rest of {id} bounces");
                }
                [(_, rest)] => assert_eq!((written, rest), (0, count), "{id}"),
                _ => panic!("{id} came back more than once: {returned:?}"),
            }
        }
        assert_eq!(self.sender.window.size(), (0, 0));
        assert_eq!(self.sender.window.held(), (0, 0));
        assert!(self.sender.window.is_idle(), "{:?}", self.sender.window);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn contract_d1_d2_every_batch_has_one_outcome_in_order(steps in vec(step(), 1..200)) {
        let mut world = World::new();
        for step in steps {
            world.run(step);
        }
        world.settle();
        prop_assert!(world.returned.iter().all(|r| r.1 != ReturnReason::PeerGone));
        world.check();
    }

    #[test]
    fn contract_d1_bounced_batches_are_never_written_after_an_incarnation_ends_or_is_forgotten(
        before in vec(step(), 1..100),
        after in vec(step(), 1..100),
        retire in any::<bool>(),
    ) {
        let mut world = World::new();
        for step in before {
            world.run(step);
        }
        world.run(Step::Cut);
        world.run(Step::Forget);
        for step in after {
            world.run(step);
        }
        if retire {
            world.retire();
        } else {
            world.settle();
        }
        world.check();
    }
}

#[test]
fn contract_d4_one_congested_destination_leaves_room_for_others() {
    let mut world = World::new();
    world.connect(true);
    world.respond();
    world.sender.window.set_congested(&destination(0), true);
    world.push(destination(0), 100);
    assert_eq!(world.pushed, 0);
    for _ in 0..30 {
        world.push(destination(1), 100);
    }
    assert_eq!(world.pushed, 10, "a destination is bounded on its own");
    world.push(destination(2), 100);
    assert_eq!(world.pushed, 11);
    assert_eq!(world.sender.window.take_relieved(), []);
    world.sender.window.set_congested(&destination(0), false);
    assert_eq!(world.sender.window.take_relieved(), [destination(0).name]);
    world.push(destination(0), 100);
    assert_eq!(world.pushed, 12);
    world.settle();
    assert_eq!(world.sender.window.take_relieved(), [destination(1).name]);
    world.check();
}

#[test]
fn responses_for_unsent_batches_are_violations() {
    let mut world = World::new();
    world.connect(true);
    world.respond();
    for _ in 0..3 {
        world.push(destination(0), 10);
    }
    world.take(15);
    let window = &mut world.sender.window;
    let ack = |through_seq| proto::Ack {
        through_seq,
        ..proto::Ack::default()
    };
    let reject = |seq| proto::Reject {
        seq,
        ..proto::Reject::default()
    };
    let resume = |last_seq| proto::Welcome {
        last_seq,
        ..proto::Welcome::default()
    };
    assert!(window.on_ack(&ack(2)).is_err());
    assert!(window.on_ack(&ack(u64::MAX)).is_err());
    let written = vec![proto::Range { first: 1, last: 1 }];
    let not_taken = proto::Ack {
        through_seq: 0,
        written,
        ..proto::Ack::default()
    };
    assert!(window.on_ack(&not_taken).is_err());
    assert!(window.on_reject(&reject(2)).is_err());
    assert!(window.on_resume(&resume(2)).is_err());
    assert!(
        window
            .on_reject(&reject(1))
            .is_ok_and(|rejected| rejected.is_some())
    );
    assert!(
        window.on_resume(&resume(0)).is_err(),
        "it has rejected batch 1"
    );
    assert!(window.on_resume(&resume(1)).is_ok());
    assert!(window.on_ack(&ack(0)).is_ok());
}

#[test]
fn contract_d1_a_duplicate_frame_is_delivered_once() {
    let mut world = World::new();
    world.connect(true);
    world.respond();
    for _ in 0..3 {
        world.push(destination(0), 10);
    }
    let window = &mut world.sender.window;
    let first = window.take_frame(50).expect("two batches");
    let second = window.take_frame(50).expect("one batch");
    let gap = ReceiveError::Gap {
        expected: 1,
        got: 3,
    };
    assert_eq!(world.repeat(&second), Err(gap));
    for _ in 0..2 {
        assert_eq!(world.repeat(&first), Ok(2));
    }
    assert_eq!(world.repeat(&second), Ok(3));
    assert_eq!(world.repeat(&first), Ok(3));
    assert_eq!(world.delivered, [1, 2, 3]);
}

#[test]
fn contract_u13_a_batch_that_has_bounced_is_not_sent_again() {
    let limits = WindowLimits {
        bytes: 4096,
        batches: 8,
        destination_bytes: 4096,
    };
    let mut link = LinkState::new(limits, Instant::now(), Duration::ZERO);
    let senders = [(); 2].map(|()| Sender::server(Arc::default(), false));
    for (number, sender) in (1..).zip(&senders) {
        let mut batch = batch_of(destination(0), number, 8, 1);
        let sender = Arc::clone(sender);
        batch.delivery.origin = Some(Origin { sender, number });
        assert!(link.window.push(batch).is_ok());
    }
    assert!(link.window.take_frame(4096).is_some());
    senders[0].outbox.fence();
    let mut returned = Vec::new();
    link.on_welcome(&proto::Welcome::default(), &mut returned)
        .unwrap();
    let batches = returned.iter().flat_map(|(batches, _)| batches);
    assert!(batches.map(|batch| id(&batch.delivery.bytes)).eq([1]));
    assert_eq!(link.window.size(), (1, 8));
}
