//! Constructing, splitting and timing deliveries.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::sleep;

use super::close_reason::CloseReason;
use super::queue::{Delivery, Origin, Outbox, Sender};
use super::receipt::{Portion, Progress};
use crate::meter::{Meter, Timestamp};
use crate::settings::OutboxLimits;
use crate::xmpp::xml::{Framer, Limits};

impl Origin {
    /// More than a run has stanzas.
    pub const STEP: u64 = 1 << 20;
}

/// How often to look whether all that a connection has sent has its outcome.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

impl Sender {
    /// One that has sent nothing yet.
    #[must_use]
    pub fn new(outbox: Arc<Outbox>) -> Arc<Self> {
        Arc::new(Self {
            meter: Arc::clone(outbox.meter()),
            outbox,
            is_outside: false,
        })
    }

    /// A server, which speaks for many: replies to them find their way as other stanzas do.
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

    /// Waits until everything that it has sent has been written or answered. There must be no other copy of this
    /// handle than the caller's and those in deliveries.
    pub async fn until_answered(self: &Arc<Self>) {
        while Arc::strong_count(self) > 1 {
            sleep(LOOK_AGAIN).await;
        }
    }
}

impl Delivery {
    /// Replies, `count` of them: they come from no component.
    #[must_use]
    pub fn reply(bytes: Bytes, count: u32) -> Self {
        Self {
            bytes,
            count,
            origin: None,
            receipt: None,
            since: Timestamp::now(),
        }
    }

    /// Tells the observers of their senders how long `written` have taken. Neighbours that were read
    /// together cost one call.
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

    /// Takes `portions`, ascending, out of it. They have the same origin, and no receipt.
    #[must_use]
    pub fn take_out(&mut self, portions: &[Portion]) -> Self {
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
        }
    }

    /// Takes the stanzas out of it that have more than `most` bytes, if there are any.
    #[must_use]
    pub fn take_longer(&mut self, most: usize) -> Option<Self> {
        if self.bytes.len() <= most {
            return None;
        }
        let mut stanzas = Vec::new();
        Framer::for_stanzas(Limits::forwarded()).read_elements(
            &self.bytes,
            usize::MAX,
            &mut stanzas,
        );
        let long = stanzas.iter().filter(|stanza| stanza.span.len() > most);
        let portions = long.map(|stanza| Portion {
            offset: stanza.span.start as usize,
            size: Progress {
                stanzas: 1,
                bytes: stanza.span.len(),
            },
        });
        let portions: Vec<_> = portions.collect();
        (!portions.is_empty()).then(|| self.take_out(&portions))
    }

    /// Takes the first stanzas out of it, `size` in all. What remains is later than they are. For deliveries
    /// without a receipt.
    #[must_use]
    pub fn take_first(&mut self, size: Progress) -> Self {
        let first = Self {
            bytes: self.bytes.split_to(size.bytes.min(self.bytes.len())),
            count: size.stanzas,
            origin: self.origin.clone(),
            receipt: None,
            since: self.since,
        };
        self.count = self.count.saturating_sub(size.stanzas);
        if let Some(origin) = &mut self.origin {
            origin.number += u64::from(size.stanzas);
        }
        first
    }

    /// Drops what was not accepted: its consignor learns of that in another way than by the
    /// receipt.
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
