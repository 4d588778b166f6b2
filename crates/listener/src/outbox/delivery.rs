//! Constructing and splitting deliveries. A split lets other output, such as a ping, go between
//! their stanzas.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use memchr::memmem;
use parking_lot::Mutex;
use quick_xml::events::Event;
use tokio::time::sleep;

use super::receipt::{DeliveryPart, Progress, Receipt, ReceiptSink};
use super::{CloseReason, Delivery, Origin, Outbox, Sender, stanzas_in};
use crate::meter::{Backlog, Meter, Timestamp};
use crate::settings::OutboxLimits;
use crate::xmpp::{Stanza, StanzaKind};

/// The number of elements in well-formed `xml`.
fn elements(xml: &[u8]) -> usize {
    let (mut reader, mut count) = (quick_xml::Reader::from_reader(xml), 0);
    loop {
        match reader.read_event() {
            Ok(Event::Start(_) | Event::Empty(_)) => count += 1,
            Ok(Event::Eof) | Err(_) => return count,
            Ok(_) => {}
        }
    }
}

impl Origin {
    /// The gap between the numbers of consecutive runs. It exceeds the stanza count of any run.
    pub const STEP: u64 = 1 << 20;
}

/// How often [`Sender::until_answered`] checks for outstanding deliveries.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Sender {
    /// Creates the sender for the connection that `outbox` writes to.
    #[must_use]
    pub fn new(outbox: Arc<Outbox>) -> Arc<Self> {
        Arc::new(Self {
            meter: Arc::clone(outbox.meter()),
            outbox,
            is_outside: false,
        })
    }

    /// Creates the sender for a server, which sends for many addresses. Its outbox is closed, so
    /// replies are routed by address.
    #[must_use]
    pub fn server(meter: Arc<Meter>, is_outside: bool) -> Arc<Self> {
        let outbox = Outbox::new(OutboxLimits::default());
        outbox.close(CloseReason::Ended);
        Arc::new(Self {
            outbox: Arc::new(outbox),
            meter,
            is_outside,
        })
    }

    /// Waits until every delivery of this sender is written or bounced. Only the caller and those
    /// deliveries may hold this `Arc`.
    pub async fn until_answered(self: &Arc<Self>) {
        while Arc::strong_count(self) > 1 {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Delivery {
    /// Creates a delivery of `count` replies, which has no origin and no receipt.
    #[must_use]
    pub fn reply(bytes: Bytes, count: u32) -> Self {
        Self {
            bytes,
            count,
            origin: None,
            receipt: None,
            since: Timestamp::now(),
            is_direct_reply: false,
        }
    }

    /// The delivery's contribution to a queue's backlog.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        Backlog {
            stanzas: self.count.into(),
            bytes: self.bytes.len() as u64,
            oldest: Some(self.since),
        }
    }

    /// Whether these are replies, which come from no component and never bounce.
    #[must_use]
    pub fn is_reply(&self) -> bool {
        self.origin.is_none() && self.receipt.is_none()
    }

    /// Whether its connection was fenced before it was acknowledged. The client then resends it
    /// under `<uncertain/>`, so it must not be delivered late or bounce again.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        let origin = self.origin.as_ref();
        origin.is_some_and(|it| it.sender.outbox.fence.covers(it.number))
    }

    /// Reports the latency of `written` to the observers of their senders, with one call for
    /// adjacent deliveries that were read together.
    pub fn note_delivered<'a>(written: impl Iterator<Item = &'a Self>) {
        let mut written = written
            .filter_map(|it| Some((it.origin.as_ref()?, it)))
            .peekable();
        let mut now = None;
        while let Some((origin, first)) = written.next() {
            let mut stanzas = u64::from(first.count);
            while let Some((_, next)) = written.next_if(|(_, next)| next.since == first.since) {
                stanzas += u64::from(next.count);
            }
            if let Some(observer) = origin.sender.meter.observer() {
                observer.delivered(
                    stanzas,
                    first.since.until(*now.get_or_insert_with(Timestamp::now)),
                );
            }
        }
    }

    /// Removes `portions`, which must be in ascending order. The result has the same origin and no
    /// receipt.
    #[must_use]
    pub fn take_out(&mut self, portions: &[DeliveryPart]) -> Self {
        let (mut taken, mut rest) = (BytesMut::new(), BytesMut::new());
        let (mut count, mut at) = (0, 0);
        for portion in portions {
            let end = portion.offset.saturating_add(portion.size.bytes);
            let Some(bytes) = self.bytes.get(portion.offset..end) else {
                break;
            };
            rest.extend_from_slice(self.bytes.get(at..portion.offset).unwrap_or_default());
            taken.extend_from_slice(bytes);
            count += portion.size.stanzas;
            at = end;
        }
        rest.extend_from_slice(self.bytes.get(at..).unwrap_or_default());
        self.bytes = rest.freeze();
        self.count = self.count.saturating_sub(count);
        Self {
            bytes: taken.freeze(),
            count,
            origin: self.origin.clone(),
            receipt: None,
            since: self.since,
            is_direct_reply: self.is_direct_reply,
        }
    }

    /// Removes and returns the stanzas longer than `max_bytes`, if any.
    #[must_use]
    pub fn take_longer(&mut self, max_bytes: usize) -> Option<Self> {
        if self.bytes.len() <= max_bytes {
            return None;
        }
        self.take_where(|_, stanza| stanza.span.len() > max_bytes)
    }

    /// Like [`Self::take_longer`], and also takes the stanzas with more than `max_children`
    /// elements inside, at any depth.
    #[must_use]
    pub fn take_larger(&mut self, max_bytes: usize, max_children: usize) -> Option<Self> {
        let always_fits = max_bytes.min(max_children * "<a/>".len());
        if self.bytes.len() <= always_fits {
            return None;
        }
        self.take_where(|bytes, stanza| {
            let xml = &bytes[stanza.span.start as usize..][..stanza.span.len()];
            xml.len() > max_bytes || xml.len() > always_fits && elements(xml) > max_children + 1
        })
    }

    /// Removes the bounces that do less harm if they arrive twice than if they are lost: those that
    /// only report that a stanza has not arrived. Stanzas that were taken over from a link look like
    /// replies too, and a client would take a late presence error for the refusal of a newer join.
    #[must_use]
    pub fn take_repeatable_bounces(&mut self) -> Option<Self> {
        let may_repeat = |bytes: &[u8], stanza: &Stanza| {
            stanza.kind != StanzaKind::Presence
                && stanza.type_in(bytes) == "error"
                && memmem::find(stanza.span.of(bytes), b"<remote-server-timeout ").is_some()
        };
        self.is_reply().then(|| self.take_where(may_repeat))?
    }

    /// Removes and returns the stanzas that `select` accepts, if any.
    pub(crate) fn take_where(&mut self, select: impl Fn(&[u8], &Stanza) -> bool) -> Option<Self> {
        let stanzas = stanzas_in(&self.bytes);
        let selected = stanzas.iter().filter(|stanza| select(&self.bytes, stanza));
        let portions = selected.map(|stanza| DeliveryPart {
            offset: stanza.span.start as usize,
            size: Progress {
                stanzas: 1,
                bytes: stanza.span.len(),
            },
        });
        let portions: Vec<_> = portions.collect();
        (!portions.is_empty()).then(|| self.take_out(&portions))
    }

    /// Splits off the first stanzas, which measure `size`. The rest gets a later origin number. The
    /// result has no receipt.
    #[must_use]
    pub fn take_first(&mut self, size: Progress) -> Self {
        let first = Self {
            bytes: self.bytes.split_to(size.bytes.min(self.bytes.len())),
            count: size.stanzas,
            origin: self.origin.clone(),
            receipt: None,
            since: self.since,
            is_direct_reply: self.is_direct_reply,
        };
        self.count = self.count.saturating_sub(size.stanzas);
        if let Some(origin) = &mut self.origin {
            origin.number += u64::from(size.stanzas);
        }
        first
    }

    /// Drops a rejected delivery without using its receipt. The caller must inform the sending
    /// node.
    pub fn refuse(self) {
        if let Some(receipt) = self.receipt {
            receipt.withhold();
        }
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery")
            .field("bytes", &self.bytes.len())
            .field("count", &self.count)
            .field("origin", &self.origin.is_some())
            .field("receipt", &self.receipt)
            .finish()
    }
}

impl Delivery {
    /// The length of each stanza.
    pub(crate) fn stanza_lengths(&self) -> Vec<u32> {
        let mut start = 0;
        let ends = stanzas_in(&self.bytes).into_iter().map(|it| it.span.end);
        ends.map(|end| end - std::mem::replace(&mut start, end))
            .collect()
    }

    /// Splits into one part for each of `sizes`, and a last one with the rest, which must not be
    /// empty. The receipts of the parts settle the original receipt together, and must be used in
    /// order.
    pub(crate) fn split(mut self, sizes: &[Progress]) -> Vec<Self> {
        if sizes.is_empty() {
            return vec![self];
        }
        let receipt = self.receipt.take();
        let mut parts: Vec<_> = sizes.iter().map(|it| self.take_first(*it)).collect();
        parts.push(self);
        if let Some(receipt) = receipt {
            let whole: Arc<dyn ReceiptSink> = Arc::new(SplitReceipt::new(receipt, sizes));
            for (number, part) in (0..).zip(&mut parts) {
                part.receipt = Some(Receipt::new(Arc::clone(&whole), number));
            }
        }
        parts
    }
}

/// Turns the outcomes of the parts into the outcome of the whole delivery.
struct SplitReceipt {
    sink: Option<Arc<dyn ReceiptSink>>,
    /// The number of the whole in `sink`.
    number: u64,
    /// The size of each part except the last.
    sizes: Box<[Progress]>,
    state: Mutex<State>,
}

struct State {
    /// `None` once the whole has its outcome.
    receipt: Option<Receipt>,
    /// The first part that is not written.
    next: u64,
    /// The size of the parts before it.
    written: Progress,
    /// The latest progress within a part.
    partial: Option<(u64, Progress)>,
    /// Whether the sending node bounces or resends the lost parts.
    is_returned: bool,
}

impl SplitReceipt {
    fn new(receipt: Receipt, sizes: &[Progress]) -> Self {
        Self {
            sink: receipt.sink().cloned(),
            number: receipt.number(),
            sizes: sizes.into(),
            state: Mutex::new(State {
                receipt: Some(receipt),
                next: 0,
                written: Progress::default(),
                partial: None,
                is_returned: true,
            }),
        }
    }
}

impl State {
    fn report(&self) {
        let partial = self.partial.filter(|(number, _)| *number == self.next);
        let progress = partial.map_or(self.written, |(_, it)| sum(self.written, it));
        if let Some(receipt) = &self.receipt {
            receipt.partly_written(progress);
        }
    }
}

impl ReceiptSink for SplitReceipt {
    fn may_write(&self) -> bool {
        self.sink.as_ref().is_none_or(|it| it.may_write())
    }

    fn written(&self, number: u64) {
        let state = &mut *self.state.lock();
        if number != state.next {
            return;
        }
        state.next += 1;
        match self.sizes.get(number as usize) {
            Some(size) => {
                state.written = sum(state.written, *size);
                state.report();
            }
            None => state.receipt.take().map_or((), Receipt::written),
        }
    }

    fn partly_written(&self, number: u64, progress: Progress) {
        let state = &mut *self.state.lock();
        state.partial = Some((number, progress));
        if number == state.next {
            state.report();
        }
    }

    /// Access rules apply before a delivery is split.
    fn denied(&self, _: u64, _: &[DeliveryPart]) {}

    fn lost(&self, number: u64) -> bool {
        let state = &mut *self.state.lock();
        match state.receipt.take() {
            Some(receipt) if number == state.next => state.is_returned = receipt.lost(),
            // An earlier part may have arrived.
            Some(receipt) => receipt.unacknowledged(),
            None => {}
        }
        state.is_returned
    }

    fn unacknowledged(&self, _: u64) {
        if let Some(receipt) = self.state.lock().receipt.take() {
            receipt.unacknowledged();
        }
    }

    fn undecided(&self, _: u64) -> bool {
        self.sink
            .as_ref()
            .is_some_and(|it| it.undecided(self.number))
    }

    fn decided(&self, _: u64) {
        if let Some(sink) = &self.sink {
            sink.decided(self.number);
        }
    }
}

const fn sum(one: Progress, other: Progress) -> Progress {
    Progress {
        stanzas: one.stanzas + other.stanzas,
        bytes: one.bytes + other.bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Calls(Mutex<Vec<String>>);

    impl ReceiptSink for Calls {
        fn may_write(&self) -> bool {
            true
        }
        fn written(&self, _: u64) {
            self.0.lock().push("written".to_owned());
        }
        fn partly_written(&self, _: u64, Progress { stanzas, bytes }: Progress) {
            self.0.lock().push(format!("{stanzas}/{bytes}"));
        }
        fn denied(&self, _: u64, _: &[DeliveryPart]) {}
        fn lost(&self, _: u64) -> bool {
            self.0.lock().push("lost".to_owned());
            false
        }
        fn unacknowledged(&self, _: u64) {
            self.0.lock().push("unacknowledged".to_owned());
        }
    }

    const fn size(stanzas: u32) -> Progress {
        let bytes = 5 * stanzas as usize;
        Progress { stanzas, bytes }
    }

    /// The calls that the sink gets when `settle` uses the receipts of three parts of two stanzas.
    fn sink_calls(settle: impl FnOnce([Receipt; 3])) -> String {
        let calls = Arc::new(Calls::default());
        let delivery = Delivery {
            receipt: Some(Receipt::new(calls.clone(), 7)),
            ..Delivery::reply("<iq/>".repeat(6).into(), 6)
        };
        assert_eq!(delivery.stanza_lengths(), [5; 6]);
        let parts = delivery.split(&[size(2); 2]);
        assert!(parts.iter().all(|it| it.count == 2 && it.bytes.len() == 10));
        let receipts: Vec<_> = parts.into_iter().filter_map(|it| it.receipt).collect();
        settle(receipts.try_into().unwrap());
        calls.0.lock().join(" ")
    }

    #[test]
    fn contract_d1_the_parts_of_a_delivery_give_it_one_outcome() {
        let all = |parts: [Receipt; 3]| parts.into_iter().for_each(Receipt::written);
        assert_eq!(sink_calls(all), "2/10 4/20 written");
        let closed = |[first, second, third]: [Receipt; 3]| {
            second.partly_written(size(1));
            first.written();
            assert!(!second.lost() && !third.lost());
        };
        assert_eq!(sink_calls(closed), "3/15 lost");
        let revoked = |[first, second, third]: [Receipt; 3]| {
            assert!(second.lost() && third.lost());
            first.unacknowledged();
        };
        assert_eq!(sink_calls(revoked), "unacknowledged");
    }

    #[test]
    fn contract_d1_only_the_bounces_of_undelivered_messages_and_requests_are_repeated() {
        for (name, kind, condition, expected) in [
            ("message", "error", "remote-server-timeout", true),
            ("iq", "error", "remote-server-timeout", true),
            ("presence", "error", "remote-server-timeout", false),
            ("message", "chat", "remote-server-timeout", false),
            ("iq", "error", "item-not-found", false),
        ] {
            let xml = format!(
                "<{name} from='a.test' to='b.test' type='{kind}'><error type='wait'>\
                 <{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></{name}>"
            );
            let repeated = Delivery::reply(xml.clone().into(), 1).take_repeatable_bounces();
            assert_eq!(repeated.is_some(), expected, "{xml}");
        }
    }
}
