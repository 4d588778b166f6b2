use std::collections::BTreeMap;

use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::retained::COPIED_BELOW;
use super::*;
use crate::outbox::{DeliveryPart, Receipt, ReceiptSink};

/// The sending node. A delivery has the number of its first stanza.
#[derive(Default)]
struct Peer {
    /// The confirmed stanzas of each delivery; `None` for all.
    confirmed: Mutex<BTreeMap<u64, Option<u32>>>,
}

impl ReceiptSink for Peer {
    fn may_write(&self) -> bool {
        true
    }

    fn written(&self, number: u64) {
        assert_ne!(self.confirmed.lock().insert(number, None), Some(None));
    }

    fn partly_written(&self, number: u64, progress: Progress) {
        let before = self.confirmed.lock().insert(number, Some(progress.stanzas));
        assert!(before.unwrap_or(Some(0)).unwrap() < progress.stanzas);
    }

    fn denied(&self, _: u64, _: &[DeliveryPart]) {
        unreachable!("nothing is denied here");
    }

    fn lost(&self, _: u64) -> bool {
        true
    }
}

#[derive(Debug, Clone)]
enum Step {
    Queue {
        count: u32,
        remote: bool,
        long: bool,
    },
    Keepalive,
    Write(usize),
    /// Acknowledges all but this many of the written bytes.
    Tcp(usize),
    /// Acknowledges all but this many of the stanzas on the wire.
    Count(usize),
    Shrink,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..6u32, any::<bool>(), prop::bool::weighted(0.05))
            .prop_map(|(count, remote, long)| Step::Queue { count, remote, long }),
        1 => Just(Step::Keepalive),
        4 => prop_oneof![1..90usize, 1..2 * COPIED_BELOW].prop_map(Step::Write),
        1 => (0..150usize).prop_map(Step::Tcp),
        1 => (0..9usize).prop_map(Step::Count),
        1 => Just(Step::Shrink),
    ]
}

/// The reference: every stanza, and the bytes on the wire.
#[derive(Default)]
struct Model {
    stanzas: Vec<String>,
    /// The stanza numbers of each remote delivery.
    remote: Vec<std::ops::Range<usize>>,
    wire: Vec<u8>,
    /// Where each stanza on the wire ends.
    ends: Vec<usize>,
    acknowledged: usize,
}

impl Model {
    /// Asserts that exactly the first `count` stanzas are confirmed to the sending node.
    fn assert_confirmed(&self, peer: &Peer, count: usize) {
        for delivery in &self.remote {
            let confirmed = match peer.confirmed.lock().get(&(delivery.start as u64)) {
                Some(None) => delivery.len(),
                Some(Some(stanzas)) => *stanzas as usize,
                None => 0,
            };
            let expected = count.clamp(delivery.start, delivery.end) - delivery.start;
            assert_eq!(confirmed, expected, "{delivery:?}");
        }
    }

    fn assert_holds(&self, deliveries: &[Delivery], numbers: std::ops::Range<usize>) {
        let bytes: Vec<u8> = deliveries.iter().flat_map(|it| it.bytes.clone()).collect();
        let count: u32 = deliveries.iter().map(|it| it.count).sum();
        assert_eq!(count as usize, numbers.len());
        assert!(bytes == self.stanzas[numbers].concat().as_bytes());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(35), ..ProptestConfig::default() })]

    #[test]
    fn contract_d1_each_stanza_is_acknowledged_unacknowledged_or_unwritten(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let (account, peer) = (Arc::<OutboxAccount>::default(), Arc::<Peer>::default());
        let (mut ledger, mut model) = (Ledger::new(Arc::clone(&account)), Model::default());
        for step in steps {
            match step {
                Step::Queue { count, remote, long } => {
                    let numbers = model.stanzas.len()..model.stanzas.len() + count as usize;
                    let pad = "x".repeat(usize::from(long) * COPIED_BELOW / 3);
                    model.stanzas.extend(numbers.clone().map(|n| format!("<iq id='{n}{pad}'/>")));
                    let bytes = model.stanzas[numbers.clone()].concat();
                    let mut delivery = Delivery::reply(bytes.into(), count);
                    if remote {
                        let sink = Arc::clone(&peer) as Arc<dyn ReceiptSink>;
                        delivery.receipt = Some(Receipt::new(sink, numbers.start as u64));
                        model.remote.push(numbers);
                    }
                    ledger.push(delivery);
                }
                Step::Keepalive if ledger.is_at_boundary() => ledger.interject(" ".into()),
                Step::Keepalive => {}
                Step::Write(limit) => {
                    let (mut slices, start) = ([IoSlice::new(&[]); 4], model.wire.len());
                    let filled = ledger.slices(&mut slices, limit);
                    model.wire.extend(slices[..filled].iter().flat_map(|it| it.iter()));
                    let ends = memchr::memchr_iter(b'>', &model.wire[start..]);
                    model.ends.extend(ends.map(|at| start + at + 1));
                    prop_assert!(model.wire.len() - start <= limit);
                    ledger.wrote(model.wire.len() - start);
                }
                Step::Tcp(missing) => {
                    let position = model.wire.len().saturating_sub(missing);
                    ledger.acknowledge_bytes(position as u64);
                    let stanzas = model.ends.partition_point(|end| *end <= position);
                    model.acknowledged = model.acknowledged.max(stanzas);
                }
                Step::Count(missing) => {
                    let stanzas = model.ends.len().saturating_sub(missing);
                    ledger.acknowledge_stanzas(stanzas as u64);
                    model.acknowledged = model.acknowledged.max(stanzas);
                }
                Step::Shrink => ledger.shrink(),
            }
            ledger.report_progress();
            model.assert_confirmed(&peer, model.acknowledged);
            prop_assert_eq!(ledger.queued_stanzas(), model.stanzas.len() as u64);
            prop_assert!(account.held().abs_diff(ledger.retained_size()) < 4096);
        }
        let written = model.ends.len();
        model.assert_holds(&ledger.take_unwritten(), written..model.stanzas.len());
        model.assert_confirmed(&peer, written);
        let unacknowledged = ledger.into_unacknowledged();
        prop_assert!(unacknowledged.iter().all(|it| it.receipt.is_none()));
        model.assert_holds(&unacknowledged, model.acknowledged..written);
        prop_assert_eq!(account.held(), 0);
    }
}

#[test]
fn contract_f8_a_count_may_arrive_before_the_write_is_recorded() {
    let mut ledger = Ledger::default();
    ledger.push(Delivery::reply("<iq id='0'/>".into(), 1));
    ledger.push(Delivery::reply("<iq id='1'/><iq id='2'/>".into(), 2));
    ledger.acknowledge_stanzas(2);
    ledger.wrote(ledger.unwritten_bytes());
    let rest = ledger.into_unacknowledged();
    assert_eq!((rest.len(), &*rest[0].bytes), (1, &b"<iq id='2'/>"[..]));
}

#[test]
fn contract_c5_a_written_stanza_is_not_sent_again_after_the_lease_has_ended() {
    #[derive(Default)]
    struct Expired(Mutex<Vec<(&'static str, u64)>>);

    impl ReceiptSink for Expired {
        fn may_write(&self) -> bool {
            false
        }

        fn written(&self, number: u64) {
            self.0.lock().push(("written", number));
        }

        fn partly_written(&self, _: u64, _: Progress) {}

        fn denied(&self, _: u64, _: &[DeliveryPart]) {}

        fn lost(&self, number: u64) -> bool {
            self.0.lock().push(("lost", number));
            true
        }

        fn unacknowledged(&self, number: u64) {
            self.0.lock().push(("unacknowledged", number));
        }
    }

    let (mut ledger, peer) = (Ledger::default(), Arc::<Expired>::default());
    let mut delivery = Delivery::reply("<iq id='0'/>".into(), 1);
    delivery.receipt = Some(Receipt::new(Arc::clone(&peer) as Arc<dyn ReceiptSink>, 7));
    ledger.push(delivery);
    ledger.wrote(ledger.unwritten_bytes());
    assert!(ledger.into_unacknowledged().is_empty());
    assert_eq!(*peer.0.lock(), [("unacknowledged", 7)]);
}
