//! Carries what the framer has found along with the bytes, so that no later step parses them again.

use std::cell::OnceCell;
use std::ops::Deref;
use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::{Delivery, DeliveryPart, Receipt};
use crate::xmpp::xml::{Framer, Limits};
use crate::xmpp::{Span, Stanza, StanzaKind};

static IQ: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"iq"));

/// A delivery with the spans of its stanzas.
///
/// Queues and links keep only the bytes. A delivery that comes from one is framed on first use.
#[derive(Debug)]
pub struct FramedDelivery {
    delivery: Delivery,
    stanzas: OnceCell<Vec<Stanza>>,
}

/// Copies of stanzas, with their spans.
#[derive(Debug, Default)]
pub struct StanzaBuffer {
    bytes: Vec<u8>,
    count: u32,
    stanzas: Vec<Stanza>,
}

impl FramedDelivery {
    /// `stanzas` are those of `delivery`, with spans into the buffer that it is a slice of.
    #[must_use]
    pub fn new(delivery: Delivery, mut stanzas: Vec<Stanza>) -> Self {
        if let Some(start @ 1..) = stanzas.first().map(|it| it.span.start) {
            for stanza in &mut stanzas {
                *stanza = stanza.moved(start.wrapping_neg());
            }
        }
        Self {
            delivery,
            stanzas: stanzas.into(),
        }
    }

    /// Its stanzas, with spans into its bytes.
    #[must_use]
    pub fn stanzas(&self) -> &[Stanza] {
        self.stanzas.get_or_init(|| stanzas_in(&self.bytes))
    }

    /// Its stanzas, if it is framed already.
    #[must_use]
    pub fn known_stanzas(&self) -> Option<&[Stanza]> {
        self.stanzas.get().map(Vec::as_slice)
    }

    /// Its iqs. A delivery that cannot have one is not framed for this.
    pub fn iqs(&self) -> impl Iterator<Item = &Stanza> {
        // The name can have a prefix.
        let is_name = |at: usize| matches!(self.bytes[..at], [.., b'<' | b':']);
        let all = match self.known_stanzas() {
            None if !IQ.find_iter(&self.bytes).any(is_name) => &[],
            _ => self.stanzas(),
        };
        all.iter().filter(|it| it.kind == StanzaKind::Iq)
    }

    /// Removes `length` bytes from the start of the id of each stanza that `has_prefix`. Returns
    /// the former bytes, if there was such a stanza. The receipt goes on reporting in those.
    pub fn remove_id_prefixes(
        &mut self,
        length: u32,
        has_prefix: impl Fn(&[u8], &Stanza) -> bool,
    ) -> Option<Bytes> {
        let (bytes, mut shorter) = (&self.delivery.bytes, StanzaBuffer::default());
        self.iqs().find(|it| has_prefix(bytes, it))?;
        for stanza in self.stanzas() {
            match has_prefix(bytes, stanza) {
                true => shorter.push_with_id_edit(bytes, stanza, length, &[]),
                false => shorter.extend(bytes, std::slice::from_ref(stanza)),
            }
        }
        let (bytes, stanzas) = shorter.into_parts();
        let former = std::mem::replace(&mut self.stanzas, stanzas.into());
        if let Some(receipt) = &mut self.delivery.receipt {
            let former = former.get().into_iter().flatten();
            receipt.keep_ends(former.map(|it| it.span.end).collect());
        }
        Some(std::mem::replace(&mut self.delivery.bytes, bytes))
    }

    /// See [`Delivery::take_out`].
    #[must_use]
    pub fn take_out(&mut self, parts: &[DeliveryPart]) -> Delivery {
        self.unframed().take_out(parts)
    }

    /// Removes its receipt.
    pub const fn take_receipt(&mut self) -> Option<Receipt> {
        self.delivery.receipt.take()
    }

    /// The delivery, for a change after which it must be framed again.
    pub fn unframed(&mut self) -> &mut Delivery {
        self.stanzas.take();
        &mut self.delivery
    }

    /// Drops the spans.
    #[must_use]
    pub fn into_delivery(self) -> Delivery {
        self.delivery
    }
}

impl From<Delivery> for FramedDelivery {
    fn from(delivery: Delivery) -> Self {
        Self {
            delivery,
            stanzas: OnceCell::new(),
        }
    }
}

impl Deref for FramedDelivery {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

impl StanzaBuffer {
    /// Appends `run`: stanzas that are adjacent in `buffer`.
    #[inline]
    pub fn extend(&mut self, buffer: &[u8], run: &[Stanza]) {
        let start = run.first().map_or(0, |it| it.span.start);
        let shift = (self.bytes.len() as u32).wrapping_sub(start);
        self.stanzas.extend(run.iter().map(|it| it.moved(shift)));
        self.extend_bytes(buffer, run);
    }

    /// Like [`Self::extend`], without the spans. That is faster if nothing reads them.
    #[inline]
    pub fn extend_bytes(&mut self, buffer: &[u8], run: &[Stanza]) {
        if let (Some(first), Some(last)) = (run.first(), run.last()) {
            let (start, end) = (first.span.start, last.span.end);
            self.bytes.extend_from_slice(Span { start, end }.of(buffer));
            self.count += run.len() as u32;
        }
    }

    /// Appends `stanza` with `prefix` in front of its id, if it has one.
    pub fn push_with_id_prefix(&mut self, buffer: &[u8], stanza: &Stanza, prefix: &[u8]) {
        self.push_with_id_edit(buffer, stanza, 0, prefix);
    }

    /// Appends `stanza` with `prefix` in place of the first `cut` bytes of its id, if it has one.
    fn push_with_id_edit(&mut self, buffer: &[u8], stanza: &Stanza, cut: u32, prefix: &[u8]) {
        self.extend(buffer, std::slice::from_ref(stanza));
        if let Some(copy) = self.stanzas.last_mut()
            && let Some(Span { start, end }) = copy.id
        {
            let cut = cut.min(end - start);
            let replaced = start as usize..(start + cut) as usize;
            self.bytes.splice(replaced, prefix.iter().copied());
            let moved = |it: u32| it - cut + prefix.len() as u32;
            *copy = copy.map_offsets(|it| if it > start { moved(it) } else { it });
            let end = moved(end);
            copy.id = Some(Span { start, end });
        }
    }

    /// The length of its stanzas in bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether it has no stanza.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The bytes, without spare capacity, and the spans into them.
    #[must_use]
    pub fn into_parts(self) -> (Bytes, Vec<Stanza>) {
        (self.bytes.into_boxed_slice().into(), self.stanzas)
    }

    /// The delivery that `build` makes of the bytes and the stanza count. It is framed if all spans
    /// were kept.
    pub fn into_delivery(self, build: impl FnOnce(Bytes, u32) -> Delivery) -> FramedDelivery {
        let (count, (bytes, stanzas)) = (self.count, self.into_parts());
        match stanzas.len() == count as usize {
            true => FramedDelivery::new(build(bytes, count), stanzas),
            false => build(bytes, count).into(),
        }
    }
}

/// Frames valid stanzas whose spans are no longer known.
#[must_use]
pub fn stanzas_in(bytes: &[u8]) -> Vec<Stanza> {
    let mut stanzas = Vec::new();
    Framer::for_stanzas(Limits::forwarded())
        .lenient()
        .read_elements(bytes, usize::MAX, &mut stanzas);
    stanzas
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::outbox::{Progress, ReceiptSink};

    const STANZAS: [&str; 6] = [
        "<message from='a' to='b'><body>&lt;iq</body></message>",
        "<iq id='' type='get' to='b' from='a'/>",
        "<iq to='b' type='result' id=\"7\"><x><iq/></x></iq>",
        "<c:iq xmlns:c='jabber:component:accept' type='result' id='2'/>",
        "<presence/>",
        "<message id='1' type='chat'><iq/></message>",
    ];

    #[test]
    fn carried_spans_equal_those_of_a_new_parse() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let input: String = (0..8).map(|_| rng.choice(STANZAS).unwrap()).collect();
            let input = Bytes::from(input);
            let (stanzas, mut copies) = (stanzas_in(&input), StanzaBuffer::default());
            for _ in 0..6 {
                let first = rng.usize(..stanzas.len());
                let run = &stanzas[first..=rng.usize(first..stanzas.len())];
                let slice = run[0].span.start as usize..run[run.len() - 1].span.end as usize;
                let delivery = || Delivery::reply(input.slice(slice.clone()), run.len() as u32);
                let carried = FramedDelivery::new(delivery(), run.to_vec());
                let parsed = FramedDelivery::from(delivery());
                assert!(carried.iqs().eq(parsed.iqs()), "seed {seed}");
                assert_eq!(carried.stanzas(), parsed.stanzas(), "seed {seed}");
                match rng.bool() {
                    true => copies.extend(&input, run),
                    false => copies.push_with_id_prefix(&input, &run[0], b"tag-"),
                }
            }
            let is_complete = rng.bool();
            if !is_complete {
                copies.extend_bytes(&input, &stanzas);
            }
            let copied = copies.into_delivery(Delivery::reply);
            assert_eq!(copied.known_stanzas().is_some(), is_complete);
            assert_eq!(copied.stanzas(), stanzas_in(&copied.bytes), "seed {seed}");
            assert_eq!(copied.stanzas().len(), copied.count as usize);
        }
    }

    #[derive(Default)]
    struct Reports(parking_lot::Mutex<Vec<usize>>);

    impl ReceiptSink for Reports {
        fn may_write(&self) -> bool {
            true
        }
        fn written(&self, _: u64) {}
        fn partly_written(&self, _: u64, progress: Progress) {
            self.0.lock().push(progress.bytes);
        }
        fn denied(&self, _: u64, _: &[DeliveryPart]) {}
        fn lost(&self, _: u64) -> bool {
            true
        }
    }

    #[test]
    fn contract_b2_d1_a_removed_prefix_leaves_no_trace_and_receipts_count_it() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let plain: String = (0..8).map(|_| rng.choice(STANZAS).unwrap()).collect();
            let (plain, mut tagged) = (plain.as_bytes(), StanzaBuffer::default());
            for stanza in stanzas_in(plain) {
                let is_tagged = stanza.kind == StanzaKind::Iq && rng.bool();
                tagged.push_with_id_prefix(plain, &stanza, if is_tagged { b"tag-" } else { b"" });
            }
            let ((tagged, stanzas), reports) = (tagged.into_parts(), Arc::new(Reports::default()));
            let mut delivery = FramedDelivery::from(Delivery {
                receipt: Some(Receipt::new(reports.clone(), 1)),
                ..Delivery::reply(tagged.clone(), 8)
            });
            let former = delivery.remove_id_prefixes(4, |bytes, it| {
                it.id.is_some_and(|id| id.of(bytes).starts_with(b"tag-"))
            });
            assert_eq!(former.as_ref(), Some(&tagged).filter(|it| **it != plain));
            assert_eq!(delivery.bytes, plain, "seed {seed}");
            assert_eq!(delivery.stanzas(), stanzas_in(plain), "seed {seed}");
            for (stanzas, stanza) in (1..).zip(delivery.stanzas()) {
                let (receipt, bytes) = (delivery.receipt.as_ref(), stanza.span.end as usize);
                receipt.unwrap().partly_written(Progress { stanzas, bytes });
            }
            let ends: Vec<_> = stanzas.iter().map(|it| it.span.end as usize).collect();
            assert_eq!(*reports.0.lock(), ends, "seed {seed}");
        }
    }

    #[test]
    fn a_delivery_without_an_iq_is_not_framed_to_find_one() {
        let delivery = FramedDelivery::from(Delivery::reply(STANZAS[0].into(), 1));
        assert!(delivery.iqs().next().is_none() && delivery.known_stanzas().is_none());
    }
}
