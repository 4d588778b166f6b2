//! Order, bounds and accounting of the pending queues, also when batches return (contract D1, D2,
//! D4, G3).

use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use switchyard_listener::{
    CloseReason, Delivery, Domain, Origin, Outbox, OutboxLimits, OutboxShare, Progress, Sender,
};

use super::{Ceiling, PendingQueues, QueueKey};
use crate::config::WaitingLimits;
use crate::router::batch::{Envelope, RouteBatch};
use crate::router::route::RouteSink;

const LIMITS: WaitingLimits = WaitingLimits {
    node: 4 * 1024 * 1024,
    domain: 1024 * 1024,
    sender: 768 * 1024,
};

#[derive(Debug, Clone)]
enum Step {
    /// A connection sends a batch of `bytes` to a domain.
    Send {
        from: usize,
        to: usize,
        bytes: usize,
    },
    /// The domain's next batch is sent, split into up to `parts` deliveries.
    Pass { to: usize, parts: usize },
    /// The domain's next batch is refused and put back.
    Refuse { to: usize },
    /// The first `count` deliveries in flight arrive.
    Arrive { to: usize, count: usize },
    /// All deliveries in flight return, in order or reversed.
    Return { to: usize, is_reversed: bool },
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![4 => 8..400_usize, 1 => 8..40_000_usize];
    prop_oneof![
        6 => (0..3_usize, 0..2_usize, bytes)
            .prop_map(|(from, to, bytes)| Step::Send { from, to, bytes }),
        4 => (0..2_usize, 1..4_usize).prop_map(|(to, parts)| Step::Pass { to, parts }),
        1 => (0..2_usize).prop_map(|to| Step::Refuse { to }),
        2 => (0..2_usize, 0..4_usize).prop_map(|(to, count)| Step::Arrive { to, count }),
        1 => (0..2_usize, any::<bool>())
            .prop_map(|(to, is_reversed)| Step::Return { to, is_reversed }),
    ]
}

/// Three senders and two domains.
struct World {
    queues: PendingQueues,
    senders: Vec<Arc<Sender>>,
    domains: [QueueKey; 2],
    /// By domain.
    in_flight: [Vec<Delivery>; 2],
    /// The sender and number of each stanza that has arrived, by domain.
    arrived: [Vec<(u32, u32)>; 2],
    sent: u64,
}

impl World {
    fn new() -> Self {
        Self {
            queues: PendingQueues::new(LIMITS, Arc::default(), Box::new(|_, _| {})),
            senders: (0..3).map(|_| new_sender()).collect(),
            domains: ["a.example", "b.example"].map(domain),
            in_flight: Default::default(),
            arrived: Default::default(),
            sent: 0,
        }
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Send { from, to, bytes } => {
                let number = self.sent + 1;
                let run = new_delivery(&self.senders[from], from as u32, number, bytes);
                if push(&self.queues, &self.domains[to], run) {
                    self.sent = number;
                }
            }
            Step::Pass { to, parts } => {
                if let Some(run) = self.queues.pop(&self.domains[to]) {
                    self.in_flight[to].extend(split(run.delivery, parts));
                }
            }
            Step::Refuse { to } => {
                if let Some(run) = self.queues.pop(&self.domains[to]) {
                    self.queues.put_back(&self.domains[to], run);
                }
            }
            Step::Arrive { to, count } => {
                let count = count.min(self.in_flight[to].len());
                for run in self.in_flight[to].drain(..count) {
                    self.arrived[to].extend(read(&run.bytes));
                }
            }
            Step::Return { to, is_reversed } => {
                let mut back = std::mem::take(&mut self.in_flight[to]);
                if is_reversed {
                    back.reverse();
                }
                for run in back {
                    assert!(
                        self.queues
                            .take_back(batch(&self.domains[to], run), None)
                            .is_none()
                    );
                }
            }
        }
    }
}

fn domain(name: &str) -> QueueKey {
    Domain::prepare(name).expect("a domain").into()
}

fn batch(to: &QueueKey, delivery: Delivery) -> RouteBatch {
    RouteBatch {
        delivery,
        envelope: Envelope::new(to.domain.clone(), 0),
    }
}

fn push(queues: &PendingQueues, to: &QueueKey, delivery: Delivery) -> bool {
    queues
        .push_below(Ceiling::None, to, batch(to, delivery))
        .is_none()
}

fn new_sender() -> Arc<Sender> {
    let outbox = Outbox::new(OutboxLimits::default());
    outbox.close(CloseReason::Ended);
    Sender::new(Arc::new(outbox))
}

/// A delivery of one stanza, which starts with its sender, its number and its length.
fn new_delivery(sender: &Arc<Sender>, from: u32, number: u64, bytes: usize) -> Delivery {
    let head = [from, number as u32, bytes.max(12) as u32];
    let mut stanza: Vec<u8> = head.iter().flat_map(|part| part.to_be_bytes()).collect();
    stanza.resize(bytes.max(12), 0);
    Delivery {
        bytes: Bytes::from(stanza),
        count: 1,
        origin: Some(Origin {
            sender: Arc::clone(sender),
            number: number * Origin::STEP,
        }),
        receipt: None,
        since: switchyard_listener::Timestamp::now(),
        is_direct_reply: false,
    }
}

/// Splits off single stanzas, to give up to `parts` deliveries.
fn split(mut rest: Delivery, parts: usize) -> Vec<Delivery> {
    let mut all = Vec::new();
    while all.len() + 1 < parts && rest.count > 1 {
        let length = u32::from_be_bytes(rest.bytes[8..12].try_into().expect("four"));
        all.push(rest.take_first(Progress {
            stanzas: 1,
            bytes: length as usize,
        }));
    }
    all.push(rest);
    all
}

/// The sender and the number of each stanza.
fn read(mut stanzas: &[u8]) -> Vec<(u32, u32)> {
    let mut all = Vec::new();
    while let Some((head, _)) = stanzas.split_first_chunk::<12>() {
        let part =
            |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        all.push((part(0), part(4)));
        stanzas = &stanzas[part(8) as usize..];
    }
    all
}

proptest! {
    #[test]
    fn contract_d1_d2_everything_arrives_once_and_in_order_whatever_comes_back(
        steps in vec(step(), 1..200),
    ) {
        let mut world = World::new();
        for step in &steps {
            world.run(step);
        }
        for to in 0..2 {
            world.run(&Step::Return { to, is_reversed: true });
            while !world.queues.end(&world.domains[to]) {
                world.run(&Step::Pass { to, parts: 1 });
            }
            world.run(&Step::Arrive { to, count: usize::MAX });
            for sender in 0..3 {
                let numbers = world.arrived[to].iter().filter(|(from, _)| *from == sender);
                prop_assert!(numbers.is_sorted_by(|a, b| a < b), "{:?}", world.arrived[to]);
            }
        }
        let arrived = world.arrived.iter().map(Vec::len).sum::<usize>();
        prop_assert_eq!(arrived as u64, world.sent);
        prop_assert_eq!(world.queues.total(), super::QueueTotals::default());
        // Every sender has its full share again.
        for sender in &world.senders {
            let to = domain("last.example");
            for (number, bytes) in [(1, LIMITS.sender - 12), (2, 12)] {
                let run = new_delivery(sender, 0, number, bytes);
                prop_assert!(push(&world.queues, &to, run));
            }
            while world.queues.pop(&to).is_some() {}
            prop_assert!(world.queues.end(&to));
        }
    }
}

#[test]
fn contract_d4_g3_greedy_senders_leave_room_for_others() {
    // Fewer greedy senders leave more room for stanzas to a component that restarts.
    for (greedy, modest) in [(5, 140), (8, 60)] {
        let queues = PendingQueues::new(LIMITS, Arc::default(), Box::new(|_, _| {}));
        for sender in 0..greedy {
            let to = domain(&format!("slow{sender}.example"));
            let sender = new_sender();
            while push(&queues, &to, new_delivery(&sender, 0, 1, 1000)) {}
        }
        let (sender, to) = (new_sender(), domain("restarting.example"));
        let taken =
            (0..modest).take_while(|_| push(&queues, &to, new_delivery(&sender, 0, 1, 1000)));
        assert_eq!(taken.count(), modest, "beside {greedy} greedy ones");
    }
}

#[test]
fn contract_d4_g3_senders_to_many_absent_domains_leave_room_for_others() {
    for (greedy, modest) in [(1, 500), (5, 60)] {
        let queues = PendingQueues::new(LIMITS, Arc::default(), Box::new(|_, _| {}));
        for _ in 0..greedy {
            let sender = new_sender();
            for number in 0..100 {
                let to = domain(&format!("absent{number}.example"));
                while push(&queues, &to, new_delivery(&sender, 0, 1, 16_000)) {}
            }
        }
        let (sender, to) = (new_sender(), domain("restarting.example"));
        let taken =
            (0..modest).take_while(|_| push(&queues, &to, new_delivery(&sender, 0, 1, 1000)));
        assert_eq!(taken.count(), modest, "beside {greedy} greedy ones");
    }
}

#[test]
fn contract_d4_g3_stalled_pairs_leave_room_for_a_domain_that_is_away() {
    let queues = PendingQueues::new(LIMITS, Arc::default(), Box::new(|_, _| {}));
    let mut stalled = Vec::new();
    while !queues.is_above(Ceiling::Low(0)) {
        let (sender, to) = (new_sender(), domain(&format!("d{}.example", stalled.len())));
        let next = || batch(&to, new_delivery(&sender, 0, 1, 1000));
        while queues.push_below(Ceiling::Low(0), &to, next()).is_none() {
            queues.note_blocked(&to, &RouteSink::Outbox(Arc::clone(&sender.outbox)));
        }
        stalled.push(to);
    }
    assert!(queues.total().bytes <= LIMITS.node / 4 * 3);
    assert!(!queues.is_above(Ceiling::High));
    let (sender, away) = (new_sender(), domain("away.example"));
    let is_taken = || {
        let next = batch(&away, new_delivery(&sender, 0, 1, 1000));
        queues.push_below(Ceiling::Low(0), &away, next).is_none()
    };
    // Only the worker finds out that the receiver is not full.
    assert_eq!([is_taken(), is_taken()], [true, false]);
    queues.put_back(&away, queues.pop(&away).unwrap());
    assert!((0..60).all(|_| is_taken()));
    for to in stalled.iter().chain([&away]) {
        while queues.pop(to).is_some() {}
        assert!(queues.end(to));
    }

    // Only what the outboxes hold beyond their own budget is left to count.
    let mut outboxes = OutboxShare::new(Arc::clone(&queues.outboxes));
    let full = switchyard_listener::OutboxAccount::DEFAULT_BYTES + LIMITS.node / 4 * 3;
    for (held, is_above) in [(full - 2048, false), (full, true)] {
        outboxes.set(held);
        assert_eq!(queues.is_above(Ceiling::Low(0)), is_above);
    }
}

#[test]
fn contract_g3_each_open_connection_keeps_room_for_its_stall() {
    let queued = |(connections, stanza)| {
        let queues = PendingQueues::new(LIMITS, Arc::default(), Box::new(|_, _| {}));
        let _open: Vec<_> = (0..connections).map(|_| queues.outboxes.open()).collect();
        let mut senders = Vec::new();
        while !queues.is_above(Ceiling::Low(stanza)) {
            let (sender, to) = (new_sender(), domain(&format!("d{}.example", senders.len())));
            assert!(push(&queues, &to, new_delivery(&sender, 0, 1, 8192)));
            senders.push(sender);
        }
        assert!(!queues.is_above(Ceiling::High));
        queues.total().bytes / 1024
    };
    let cases = [(0, 0), (100, 0), (100, 8192), (100_000, 0)];
    assert_eq!(cases.map(queued), [3072, 3072 - 800, 3072 - 1600, 256]);
}

#[test]
fn contract_g3_requesters_that_do_not_read_share_the_reply_budget() {
    let queues = PendingQueues::new(LIMITS, Arc::default(), Box::new(|_, _| {}));
    let reply = || Delivery {
        origin: None,
        ..new_delivery(&new_sender(), 0, 0, 1000)
    };
    let stalled: Vec<QueueKey> = (0..5)
        .map(|n| domain(&format!("deaf{n}.example")))
        .collect();
    for to in &stalled {
        while push(&queues, to, reply()) {}
    }
    assert!(queues.total().bytes < LIMITS.node, "{:?}", queues.total());
    for _ in 0..8 {
        assert!(push(&queues, &domain("reads.example"), reply()));
    }
    // Requesters that keep changing their name and disconnect can take only half of the budget.
    for number in 0..LIMITS.node / 1000 {
        let _ = push(&queues, &domain(&format!("gone{number}.example")), reply());
    }
    assert!(
        queues
            .take_back(batch(&stalled[0], reply()), None)
            .is_some()
    );
    let sender = new_sender();
    for number in 1..300 {
        let to = domain("restarting.example");
        assert!(push(&queues, &to, new_delivery(&sender, 0, number, 1000)));
    }
}

#[test]
fn contract_g3_a_queued_batch_does_not_keep_its_read_buffer_alive() {
    let (queues, key) = (World::new().queues, domain("a.example"));
    for length in [100, 10_000, 70_000] {
        let buffer = Bytes::from(vec![b' '; 128 * 1024]);
        let batch = || RouteBatch {
            delivery: Delivery::reply(buffer.slice(..length), 1),
            envelope: Envelope::new(key.domain.clone(), 0),
        };
        assert!(queues.push_below(Ceiling::None, &key, batch()).is_none());
        assert!(queues.take_back(batch(), None).is_none());
        assert!(buffer.is_unique(), "{length} bytes");
    }
}
