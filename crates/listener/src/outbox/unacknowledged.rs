use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::account::{OutboxAccount, Share};
use super::compactor::Compactor;
use super::queue::Delivery;
use super::receipt::Progress;
use crate::xmpp::xml::{Framer, Limits};

/// Bytes that may be unacknowledged; beyond it nothing more is written. A server that takes 30 kB a second, as some are
/// set to, has them in nine seconds.
const MOST: usize = 256 * 1024;

/// What has been written to a server that acknowledges stanzas, and is not acknowledged yet (XEP-0198). Should the
/// stream break, nobody knows whether it has arrived.
#[derive(Debug)]
pub(crate) struct Unacknowledged {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug)]
struct Inner {
    kept: VecDeque<Delivery>,
    bytes: usize,
    /// Of what all outboxes may hold.
    share: Share,
    compactor: Compactor,
    /// Stanzas that were acknowledged and kept here before, as the server counts them.
    handled: u32,
    /// The same, as it has said last.
    heard: u32,
    /// So many of the first delivery are.
    of_first: u32,
    /// When the server was asked, if it has not answered yet.
    asked: Option<Instant>,
    /// When it was asked first since it has acknowledged anything.
    since: Option<Instant>,
    /// Something was written since, or its last answer was news.
    is_worth_it: bool,
    /// It acknowledges nothing after all.
    is_off: bool,
}

impl Inner {
    /// Drops what the server has dealt with. Whether that is anything.
    fn settle(&mut self) -> bool {
        let before = self.handled;
        while let Some(first) = self.kept.front() {
            let more = self.heard.wrapping_sub(self.handled);
            let left = first.count - self.of_first;
            if more < left {
                self.of_first += more;
                self.handled = self.heard;
                break;
            }
            self.bytes -= first.bytes.len();
            self.handled = self.handled.wrapping_add(left);
            self.of_first = 0;
            self.kept.pop_front();
        }
        self.share.set(self.bytes);
        self.handled != before
    }

    fn is_to_be_asked(&self) -> bool {
        !self.kept.is_empty() && self.asked.is_none() && self.is_worth_it
    }
}

impl Unacknowledged {
    /// What is kept counts in `account`.
    pub(crate) fn new(account: Arc<OutboxAccount>) -> Self {
        let inner = Inner {
            kept: VecDeque::new(),
            bytes: 0,
            share: Share::new(account),
            compactor: Compactor::default(),
            handled: 0,
            heard: 0,
            of_first: 0,
            asked: None,
            since: None,
            is_worth_it: false,
            is_off: false,
        };
        Self {
            inner: Mutex::new(inner),
            changed: Notify::new(),
        }
    }

    /// Takes in what has been written. Returns it if the server has refused XEP-0198.
    pub(crate) fn keep(&self, mut delivery: Delivery) -> Option<Delivery> {
        let inner = &mut *self.inner.lock();
        if inner.is_off {
            return Some(delivery);
        }
        inner.is_worth_it = true;
        inner.bytes += delivery.bytes.len();
        inner.share.set(inner.bytes);
        delivery.bytes = inner.compactor.compact(delivery.bytes);
        inner.kept.push_back(delivery);
        inner.settle();
        None
    }

    /// Whether the server should be asked now, which is noted.
    pub(crate) fn is_to_be_asked(&self) -> bool {
        let mut inner = self.inner.lock();
        let is_to_be = inner.is_to_be_asked();
        if is_to_be {
            let now = Instant::now();
            (inner.asked, inner.is_worth_it) = (Some(now), false);
            inner.since.get_or_insert(now);
            self.changed.notify_waiters();
        }
        is_to_be
    }

    /// The server has dealt with so many stanzas since they are counted. It may be quicker than whoever keeps them.
    pub(crate) fn acknowledge(&self, handled: u32) {
        let mut inner = self.inner.lock();
        inner.asked = None;
        // Less than it has said before: the count only grows, and begins anew behind its end.
        if handled.wrapping_sub(inner.heard) > u32::MAX / 2 {
            return;
        }
        inner.heard = handled;
        if inner.settle() {
            (inner.is_worth_it, inner.since) = (true, None);
        }
        drop(inner);
        self.changed.notify_waiters();
    }

    /// The server does not acknowledge: what is written is delivered, as far as anybody knows.
    pub(crate) fn give_up(&self) {
        drop(self.take());
        self.inner.lock().is_off = true;
        self.changed.notify_waiters();
    }

    /// Whether more may be written.
    pub(crate) fn has_room(&self) -> bool {
        self.inner.lock().bytes < MOST
    }

    /// Waits until more may be written, or the server should be asked.
    pub(crate) async fn wait_for_room(&self) {
        self.wait_while(|inner| inner.bytes >= MOST && !inner.is_to_be_asked())
            .await;
    }

    /// Waits until the server should be asked.
    pub(crate) async fn wait_for_question(&self) {
        self.wait_while(|inner| !inner.is_to_be_asked()).await;
    }

    /// Waits until the server has acknowledged nothing for so long, although it was asked.
    pub(crate) async fn is_silent_for(&self, most: Duration) {
        loop {
            self.wait_while(|inner| inner.since.is_none()).await;
            let since = self.inner.lock().since;
            let Some(since) = since else { continue };
            sleep_until(since + most).await;
            if self.inner.lock().since == Some(since) {
                return;
            }
        }
    }

    /// Whether something is not acknowledged.
    pub(crate) fn is_open(&self) -> bool {
        !self.inner.lock().kept.is_empty()
    }

    /// Waits until everything is acknowledged.
    pub(crate) async fn wait_until_empty(&self) {
        self.wait_while(|inner| !inner.kept.is_empty()).await;
    }

    async fn wait_while(&self, blocked: impl Fn(&Inner) -> bool) {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if !blocked(&self.inner.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Gives what is left.
    pub(crate) fn take(&self) -> Vec<Delivery> {
        let mut inner = self.inner.lock();
        let of_first = std::mem::take(&mut inner.of_first);
        let mut kept = std::mem::take(&mut inner.kept);
        inner.bytes = 0;
        inner.share.set(0);
        if of_first > 0
            && let Some(first) = kept.front_mut()
        {
            drop(first.take_first(beginning(first, of_first)));
        }
        kept.into()
    }
}

/// The first `stanzas` of `delivery`.
fn beginning(delivery: &Delivery, stanzas: u32) -> Progress {
    let mut found = Vec::new();
    let mut framer = Framer::for_stanzas(Limits::forwarded());
    let read = framer.read_elements(&delivery.bytes, stanzas as usize, &mut found);
    Progress {
        stanzas,
        bytes: read.consumed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(numbers: std::ops::Range<u32>) -> Delivery {
        let stanzas: Vec<String> = numbers.clone().map(|n| format!("<iq id='{n}'/>")).collect();
        Delivery::reply(stanzas.concat().into(), numbers.len() as u32)
    }

    #[test]
    fn contract_f8_what_is_not_acknowledged_is_known_stanza_by_stanza() {
        let kept = Unacknowledged::new(Arc::default());
        for numbers in [0..3, 3..4, 4..9] {
            kept.keep(run(numbers));
        }
        assert!(kept.is_to_be_asked() && !kept.is_to_be_asked());
        kept.acknowledge(2);
        assert!(kept.is_to_be_asked());
        // The same again is no news: it is not asked in a circle.
        kept.acknowledge(2);
        assert!(!kept.is_to_be_asked());
        // Nor is less than that.
        kept.acknowledge(1);
        // More than the rest of the first.
        kept.acknowledge(6);
        let rest = kept.take();
        assert_eq!(rest.len(), 1);
        assert_eq!((&rest[0].bytes, rest[0].count), (&run(6..9).bytes, 3));
        assert!(!kept.is_to_be_asked() && kept.take().is_empty());
    }

    #[test]
    fn contract_f8_the_count_begins_anew_behind_its_end() {
        let kept = Unacknowledged::new(Arc::default());
        for count in [u32::MAX / 2, u32::MAX - 1] {
            kept.acknowledge(count);
        }
        kept.inner.lock().handled = u32::MAX - 1;
        kept.keep(run(0..4));
        kept.acknowledge(1);
        assert_eq!(kept.take()[0].bytes, run(3..4).bytes);
    }

    #[test]
    fn contract_f8_a_server_may_be_quicker_than_whoever_keeps() {
        let kept = Unacknowledged::new(Arc::default());
        kept.acknowledge(2);
        kept.keep(run(0..1));
        kept.keep(run(1..4));
        assert_eq!(kept.take()[0].bytes, run(2..4).bytes);
    }
}
