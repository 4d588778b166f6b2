use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Context;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::meter::Timestamp;
use crate::outbox::receipt::{DeliveryPart, Progress, Receipt, ReceiptSink};
use crate::outbox::{Ledger, Origin, OutboxAccount, Sender, Share};
use crate::settings::OutboxLimits;

const LIMITS: OutboxLimits = OutboxLimits {
    soft: 400,
    hard: 800,
};

/// A run of `count` stanzas numbered from `first`.
fn run(first: u32, count: u32) -> Delivery {
    let text: String = (first..first + count)
        .map(|number| format!("<message id='{number}'/>"))
        .collect();
    Delivery::reply(Bytes::from(text), count)
}

/// Records the outcomes of remote deliveries. Each has the number of its first stanza.
#[derive(Default)]
struct RecordingSink {
    revoked: AtomicBool,
    progress: Mutex<BTreeMap<u64, u32>>,
    /// Whether each was written.
    settled: Mutex<BTreeMap<u64, bool>>,
}

impl RecordingSink {
    fn settle(&self, number: u64, written: bool) {
        let before = self.settled.lock().insert(number, written);
        assert_eq!(before, None, "{number} is settled twice");
    }
}

impl ReceiptSink for RecordingSink {
    fn may_write(&self) -> bool {
        !self.revoked.load(Ordering::Relaxed)
    }

    fn written(&self, number: u64) {
        self.settle(number, true);
    }

    fn partly_written(&self, number: u64, progress: Progress) {
        let before = self.progress.lock().insert(number, progress.stanzas);
        assert!(before < Some(progress.stanzas), "no progress");
    }

    fn denied(&self, _: u64, _: &[DeliveryPart]) {
        unreachable!("nothing is denied here");
    }

    fn lost(&self, number: u64) -> bool {
        self.settle(number, false);
        true
    }
}

/// A run from another node.
fn remote_run(sink: &Arc<RecordingSink>, first: u32, count: u32) -> Delivery {
    let sink = Arc::clone(sink) as Arc<dyn ReceiptSink>;
    Delivery {
        receipt: Some(Receipt::new(sink, first.into())),
        since: Timestamp::now(),
        ..run(first, count)
    }
}

/// The numbers of the complete stanzas in `bytes`.
fn numbers(bytes: &[u8]) -> Vec<u32> {
    std::str::from_utf8(bytes)
        .unwrap()
        .split_inclusive("/>")
        .filter_map(|piece| piece.strip_suffix("'/>")?.strip_prefix("<message id='"))
        .map(|number| number.parse().unwrap())
        .collect()
}

fn numbers_of(deliveries: &[Delivery]) -> Vec<u32> {
    deliveries
        .iter()
        .flat_map(|delivery| {
            let numbers = numbers(&delivery.bytes);
            assert_eq!(numbers.len(), delivery.count as usize);
            numbers
        })
        .collect()
}

/// Writes up to `limit` bytes of `batch`, like a socket that then blocks.
fn write(batch: &mut Ledger, limit: usize, out: &mut Vec<u8>) -> u64 {
    let mut slices = [std::io::IoSlice::new(&[]); 8];
    let filled = batch.slices(&mut slices, usize::MAX);
    let before = out.len();
    for slice in &slices[..filled] {
        let room = limit.saturating_sub(out.len() - before);
        out.extend_from_slice(&slice[..slice.len().min(room)]);
    }
    let stanzas = batch.wrote(out.len() - before);
    batch.acknowledge_bytes(batch.written_bytes());
    stanzas
}

type Push = fn(&Outbox, Delivery) -> Result<(), PushError>;

fn push_reply(outbox: &Outbox, reply: Delivery) -> Result<(), PushError> {
    outbox.push_reply(reply).map_err(PushError::Closed)
}

#[derive(Debug, Clone)]
enum Step {
    Push(u32),
    PushFromPeer(u32),
    PushReply(u32),
    Take,
    Write(usize),
    Close,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1..20u32).prop_map(Step::Push),
        (1..20u32).prop_map(Step::PushFromPeer),
        (1..4u32).prop_map(Step::PushReply),
        Just(Step::Take),
        (1..300usize).prop_map(Step::Write),
        (1..300usize).prop_map(Step::Write),
    ]
}

proptest! {
    /// For any sequence of steps, each accepted stanza is written or returned exactly once and in
    /// order, and the bounds hold.
    #[test]
    fn contract_d1_each_stanza_is_in_one_place(
        mut steps in prop::collection::vec(step(), 1..120),
        close_at in 0..120usize,
    ) {
        if close_at < steps.len() {
            steps.insert(close_at, Step::Close);
        }
        let outbox = Outbox::new(LIMITS);
        let mut batch = Ledger::default();
        let sink = Arc::new(RecordingSink::default());
        let mut remote_runs = Vec::new();
        let (mut next, mut accepted, mut wire, mut counted) = (0, Vec::new(), Vec::new(), 0);
        for step in steps {
            let (count, push) = match step {
                Step::Push(count) => (count, Outbox::push as Push),
                Step::PushFromPeer(count) => (count, Outbox::push_from_peer as Push),
                Step::PushReply(count) => (count, push_reply as Push),
                Step::Take => {
                    outbox.take_into(&mut batch).now_or_never();
                    continue;
                }
                Step::Write(limit) => {
                    counted += write(&mut batch, limit, &mut wire);
                    if limit % 2 == 0 {
                        batch.report_progress();
                    }
                    continue;
                }
                Step::Close => {
                    outbox.close(CloseReason::Replaced);
                    continue;
                }
            };
            let queued = outbox.queued_bytes();
            let delivery = match step {
                Step::PushFromPeer(_) => remote_run(&sink, next, count),
                _ => run(next, count),
            };
            match push(&outbox, delivery) {
                Ok(()) => {
                    if let Step::PushFromPeer(_) = step {
                        remote_runs.push(next..next + count);
                    }
                    accepted.extend(next..next + count);
                    match step {
                        Step::Push(_) => prop_assert!(queued < LIMITS.soft),
                        Step::PushFromPeer(_) => prop_assert!(queued < LIMITS.hard),
                        _ => {}
                    }
                }
                Err(PushError::Full(delivery)) => {
                    prop_assert_eq!(delivery.count, count);
                    delivery.refuse();
                    prop_assert!(queued > LIMITS.soft / 2);
                    prop_assert!(matches!(step, Step::Push(_)) || queued >= LIMITS.hard);
                }
                Err(PushError::Closed(delivery)) => {
                    prop_assert_eq!(delivery.count, count);
                    delivery.refuse();
                    prop_assert_eq!(outbox.close_reason(), Some(CloseReason::Replaced));
                }
            }
            next += count;
        }
        let mut unwritten = batch.take_unwritten();
        prop_assert!(counted <= batch.written_stanzas());
        unwritten.extend(outbox.finish());
        let mut seen = numbers(&wire);
        prop_assert_eq!(seen.len() as u64, batch.written_stanzas());
        for delivery in &mut unwritten {
            if let Some(receipt) = delivery.receipt.take() {
                prop_assert!(receipt.lost());
            }
        }
        for remote_run in remote_runs {
            let written = remote_run.clone().filter(|number| seen.contains(number)).count();
            let number = u64::from(remote_run.start);
            let reported = match sink.settled.lock().get(&number) {
                Some(true) => remote_run.len(),
                Some(false) => sink.progress.lock().get(&number).map_or(0, |reported| *reported as usize),
                None => return Err(TestCaseError::fail(format!("{number} is not settled"))),
            };
            prop_assert_eq!(reported, written, "of {}", number);
        }
        seen.extend(numbers_of(&unwritten));
        prop_assert_eq!(seen, accepted);
    }
}

#[test]
fn contract_d1_a_delivery_that_its_sender_may_have_bounced_is_not_written() {
    for cut in [None, Some(0), Some(3)] {
        let sink = Arc::new(RecordingSink::default());
        let mut batch = Ledger::default();
        let (first, revoked) = (run(0, 2), remote_run(&sink, 2, 2));
        // Stop after its first stanza and `cut` bytes of the second.
        let stanza = revoked.bytes.len() / 2;
        let limit = cut.map_or(0, |cut| first.bytes.len() + stanza + cut);
        for delivery in [first, revoked, run(4, 2)] {
            batch.push(delivery);
        }
        let mut wire = Vec::new();
        write(&mut batch, limit, &mut wire);
        batch.revoke(false).expect("everybody's lease runs");

        sink.revoked.store(true, Ordering::Relaxed);
        let revoked = batch.revoke(false);
        assert_eq!(revoked.is_err(), cut == Some(3), "half a stanza is out");
        if revoked.is_ok() {
            write(&mut batch, usize::MAX, &mut wire);
            let expected: &[u32] = if cut.is_none() {
                &[0, 1, 4, 5]
            } else {
                &[0, 1, 2, 4, 5]
            };
            assert_eq!(numbers(&wire), expected);
            assert!(batch.is_written());
        }
        drop(batch.take_unwritten());
        assert_eq!(*sink.settled.lock(), BTreeMap::from([(2, false)]));
        let reported = sink.progress.lock().get(&2).copied();
        assert_eq!(reported, cut.map(|_| 1), "what was written is known");
    }
}

#[test]
fn contract_d4_room_comes_back_when_half_has_drained() {
    let outbox = Outbox::new(LIMITS);
    let mut next = 0;
    while outbox.push(run(next, 5)).is_ok() {
        next += 5;
    }
    assert!(outbox.is_congested());
    let mut room = Box::pin(outbox.wait_for_room(0));
    assert!(room.as_mut().now_or_never().is_none());
    let mut batch = Ledger::default();
    assert_eq!(outbox.take_into(&mut batch).now_or_never(), Some(true));
    assert!(room.as_mut().now_or_never().is_some());
    assert!(!outbox.is_congested());
    assert!(outbox.push(run(next, 1)).is_ok());
}

/// A run of `bytes` from a local component.
fn run_of(bytes: usize, sender: &Arc<Sender>) -> Delivery {
    Delivery {
        bytes: Bytes::from(vec![b' '; bytes]),
        origin: Some(Origin {
            sender: Arc::clone(sender),
            number: 0,
        }),
        ..run(0, 1)
    }
}

fn outboxes(account: &Arc<OutboxAccount>, count: usize) -> Vec<Outbox> {
    let outbox = || Outbox::within(OutboxLimits::default(), Arc::clone(account));
    std::iter::repeat_with(outbox).take(count).collect()
}

#[test]
fn contract_g3_stalled_components_share_the_budget() {
    const BUDGET: usize = 16 * 1024 * 1024;
    let sender = Sender::new(Arc::new(Outbox::new(LIMITS)));
    let account = Arc::new(OutboxAccount::new(BUDGET));
    let slow = outboxes(&account, 500);
    let mut batches: Vec<Ledger> = Vec::new();
    for outbox in &slow {
        // The writer takes the first delivery, and the component reads none of it.
        outbox.push(run_of(4000, &sender)).unwrap();
        let mut batch = Ledger::default();
        outbox.take_into(&mut batch).now_or_never();
        batches.push(batch);
        while outbox.push(run_of(4000, &sender)).is_ok() {}
    }
    let held = account.held();
    assert!(held < BUDGET, "{held}");
    let total: usize = slow.iter().map(Outbox::queued_bytes).sum();
    let total = total + slow.len() * 4000;
    assert!(held.abs_diff(total) < total / 5, "{held}, {total}");

    // A component that reads is unaffected. One that ignores its replies is no longer read.
    let reader = outboxes(&account, 1).remove(0);
    let mut batch = Ledger::default();
    for _ in 0..1000 {
        reader.push(run_of(4000, &sender)).unwrap();
        reader.take_into(&mut batch).now_or_never();
        write(&mut batch, usize::MAX, &mut Vec::new());
        reader.take_into(&mut batch).now_or_never();
    }
    while !reader.is_overfull() {
        reader.push_reply(run(0, 100)).unwrap();
    }
    assert!(
        reader.queued_bytes() < 64 * 1024,
        "{}",
        reader.queued_bytes()
    );

    drop((slow, reader));
    assert_eq!(account.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn contract_g3_a_large_delivery_waits_until_it_fits_into_the_budget() {
    const LARGE: usize = 1024 * 1024;
    let sender = Sender::new(Arc::new(Outbox::new(LIMITS)));
    let account = Arc::new(OutboxAccount::new(10 * LARGE));
    let mut outboxes = outboxes(&account, 20);
    let taken = |outbox: &&Outbox| outbox.push(run_of(LARGE, &sender)).is_ok();
    assert_eq!(outboxes.iter().filter(taken).count(), 9 + 2, "two on loan");
    let last = outboxes.pop().unwrap();
    let mut room = Box::pin(last.wait_for_room(LARGE));
    assert!(room.as_mut().now_or_never().is_none());
    assert!(last.wait_for_room(1000).now_or_never().is_some());
    drop(outboxes);
    room.await;
    last.push(run_of(LARGE, &sender)).unwrap();
}

#[test]
fn contract_d4_senders_that_wait_learn_of_the_close() {
    let outbox = Outbox::new(LIMITS);
    outbox.push(run(0, 40)).unwrap();
    let mut room = Box::pin(outbox.wait_for_room(0));
    let mut closed = Box::pin(outbox.closed());
    assert!(room.as_mut().now_or_never().is_none());
    assert!(closed.as_mut().now_or_never().is_none());
    assert!(outbox.close(CloseReason::SystemShutdown));
    assert!(!outbox.close(CloseReason::Replaced));
    assert!(room.as_mut().now_or_never().is_some());
    assert_eq!(closed.now_or_never(), Some(CloseReason::SystemShutdown));
    assert!(matches!(outbox.push(run(40, 1)), Err(PushError::Closed(_))));
}

#[test]
fn a_push_wakes_the_writer_that_waits() {
    let outbox = Arc::new(Outbox::new(LIMITS));
    let mut batch = Ledger::default();
    let mut taking = Box::pin(outbox.take_into(&mut batch));
    let (waker, wakes) = futures_test_waker();
    let mut cx = Context::from_waker(&waker);
    assert!(taking.as_mut().poll(&mut cx).is_pending());
    outbox.push(run(0, 1)).unwrap();
    outbox.push(run(1, 1)).unwrap();
    assert_eq!(wakes.load(Ordering::Relaxed), 1, "one wake for two pushes");
    assert_eq!(taking.as_mut().poll(&mut cx), Poll::Ready(true));
    drop(taking);
    assert_eq!(batch.len(), 2);
}

#[test]
fn small_deliveries_do_not_keep_large_buffers_alive() {
    let outbox = Outbox::new(OutboxLimits::default());
    for number in 0..2000 {
        let mut delivery = run(number, 1);
        let mut buffer = vec![b' '; 64 * 1024];
        buffer[..delivery.bytes.len()].copy_from_slice(&delivery.bytes);
        delivery.bytes = Bytes::from(buffer).slice(..delivery.bytes.len());
        outbox.push(delivery).unwrap();
    }
    let state = outbox.state.lock();
    // Consecutive copies are adjacent in memory.
    let copied = state
        .queue
        .iter()
        .zip(state.queue.iter().skip(1))
        .filter(|((one, _), (next, _))| one.bytes.as_ptr_range().end == next.bytes.as_ptr())
        .count();
    assert!(copied > 1000, "{copied}");
    drop(state);
    assert_eq!(numbers_of(&outbox.finish()), (0..2000).collect::<Vec<_>>());
}

#[test]
fn only_a_draining_outbox_shares_read_buffers() {
    for (length, is_stalled) in [(100, true), (5000, true), (40_000, true), (5000, false)] {
        let outbox = Outbox::new(OutboxLimits::default());
        outbox.take_into(&mut Ledger::default()).now_or_never();
        if is_stalled {
            outbox.note_stalled(Backlog::default());
        }
        let buffer = Bytes::from(vec![b' '; 64 * 1024]);
        outbox
            .push(Delivery::reply(buffer.slice(..length), 1))
            .unwrap();
        assert_eq!(buffer.is_unique(), is_stalled, "{length}");
    }
}

#[test]
fn a_writer_that_stalls_frees_the_read_buffers_of_what_it_has_not_written() {
    let (outbox, mut ledger) = (Outbox::new(OutboxLimits::default()), Ledger::default());
    let buffer = Bytes::from(vec![b' '; 64 * 1024]);
    let push = || outbox.push(Delivery::reply(buffer.slice(..5000), 1));
    outbox.take_into(&mut ledger).now_or_never();
    push().unwrap();
    outbox.take_into(&mut ledger).now_or_never();
    push().unwrap();
    outbox.note_stalled(ledger.backlog());
    ledger.unshare();
    outbox.unshare();
    assert!(buffer.is_unique());
}

/// An outbox of an account that others have filled `times` over.
fn outbox_with_full_budget(times: usize) -> (Outbox, Share) {
    const BUDGET: usize = 4 * 1024 * 1024;
    let account = Arc::new(OutboxAccount::new(BUDGET));
    let mut others = Share::new(Arc::clone(&account));
    others.set(times * BUDGET);
    (Outbox::within(OutboxLimits::default(), account), others)
}

#[test]
fn contract_g3_with_a_full_budget_an_outbox_has_one_delivery_until_that_is_written() {
    let ((outbox, _others), mut ledger) = (outbox_with_full_budget(1), Ledger::default());
    let sender = Sender::new(Arc::new(Outbox::new(LIMITS)));
    outbox.push(run_of(2000, &sender)).unwrap();
    outbox.take_into(&mut ledger).now_or_never();
    let mut room = Box::pin(outbox.wait_for_room(2000));
    assert!(room.as_mut().now_or_never().is_none());
    write(&mut ledger, usize::MAX, &mut Vec::new());
    outbox.take_into(&mut ledger).now_or_never();
    assert!(room.now_or_never().is_some());
}

#[test]
fn contract_g3_unwritten_replies_stop_the_reader_unless_the_writer_needs_input() {
    let (outbox, _others) = outbox_with_full_budget(1);
    outbox.push_reply(run(0, 100)).unwrap();
    outbox.take_into(&mut Ledger::default()).now_or_never();
    assert!(outbox.is_overfull());
    outbox.note_needs_input();
    assert!(!outbox.is_overfull());
}

#[test]
fn contract_d4_a_full_node_takes_a_flow_in_flight_from_a_peer_and_no_more() {
    let (outbox, _others) = outbox_with_full_budget(2);
    let sender = Sender::new(Arc::new(Outbox::new(LIMITS)));
    while outbox.push_from_peer(run_of(4096, &sender)).is_ok() {}
    assert!((512..600).contains(&(outbox.queued_bytes() / 1024)));
}

#[test]
fn contract_d4_a_full_node_takes_what_peers_have_sent_before_they_learn_of_congestion() {
    let (first, _others) = outbox_with_full_budget(1);
    let sender = Sender::new(Arc::new(Outbox::new(LIMITS)));
    let slow = outboxes(&first.account, 8);
    for outbox in slow.iter().cycle().take(8 * 50) {
        outbox.push_from_peer(run_of(4096, &sender)).unwrap();
    }
}

#[test]
fn the_budget_counts_the_queue_slots_of_replies() {
    let outbox = Outbox::new(OutboxLimits::default());
    for number in 0..3000 {
        outbox
            .push_reply(Delivery::reply(run(number, 1).bytes, 1))
            .unwrap();
    }
    let slots = outbox.state.lock().queue.capacity() * size_of::<Delivery>();
    assert!(outbox.account.held() >= outbox.queued_bytes() + slots);
}

fn futures_test_waker() -> (Waker, Arc<std::sync::atomic::AtomicUsize>) {
    struct Count(Arc<std::sync::atomic::AtomicUsize>);
    impl std::task::Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let count = Arc::default();
    (Waker::from(Arc::new(Count(Arc::clone(&count)))), count)
}

#[test]
fn contract_g3_with_a_full_budget_a_stalled_outbox_keeps_no_read_buffer_alive() {
    let (outbox, _others) = outbox_with_full_budget(1);
    let sender = Sender::new(Arc::new(Outbox::new(LIMITS)));
    let mut delivery = run_of(4 * WHOLE_READ, &sender);
    let read_buffer = delivery.bytes.clone();
    delivery.bytes = read_buffer.slice(..WHOLE_READ);
    outbox.push(delivery).unwrap();
    assert!(read_buffer.is_unique());
}
