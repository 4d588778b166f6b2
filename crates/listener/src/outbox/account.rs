//! Counts the shares and loans of the node's memory budget, and wakes those who wait for memory.

use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::turns::Turns;
use crate::flow::Budget;

/// A share reports smaller changes late, so that single stanzas do not touch the shared counter.
const REPORT_STEP: usize = 1024;
/// A waiter that was woken in vain pauses this long. Otherwise each large stanza could wake
/// thousands.
const LOST_RACE_PAUSE: Duration = Duration::from_millis(20);

/// The memory budget for stanzas, shared by all connections of a node (contract G3).
///
/// Each queue and buffer reports its size through a [`Share`], and is limited to one
/// [part](Self::part) of the budget. Parts shrink as the budget fills, so stalled connections share
/// it and the others continue in small steps. A large stanza cannot move in small steps, so it
/// borrows beyond a full budget.
#[derive(Debug)]
pub struct OutboxAccount {
    max_bytes: usize,
    held: AtomicUsize,
    /// Bytes on loan, by [`LoanKind`].
    lent: [AtomicUsize; 2],
    connections: AtomicUsize,
    /// A waiter can continue once less than this is held. 0 if nobody has waited since `freed`.
    wake_below: AtomicUsize,
    freed: Notify,
    pub(crate) turns: LazyLock<Arc<Turns>>,
}

/// Counts as an open connection of an [`OutboxAccount`] until it is dropped.
#[derive(Debug)]
pub struct OpenConnection(Arc<OutboxAccount>);

/// The bytes that one queue or buffer has in an account. Dropping it releases them.
#[derive(Debug)]
pub struct Share {
    account: Arc<OutboxAccount>,
    /// The size last reported to the account.
    counted: usize,
}

/// Permission to exceed a full budget. The bytes still count in a [`Share`].
#[derive(Debug)]
pub(crate) struct Loan {
    account: Arc<OutboxAccount>,
    kind: LoanKind,
    bytes: usize,
}

/// Input and output have separate limits, so that stanzas read on a loan can be delivered.
#[derive(Debug, Clone, Copy)]
enum LoanKind {
    Input,
    Output,
}

/// A buffer that ends its loan when it is freed.
struct LoanedBytes {
    bytes: Bytes,
    _loan: Loan,
}

// === impl OutboxAccount ===

impl OutboxAccount {
    /// The default budget: 256 MiB.
    pub const DEFAULT_BYTES: usize = 256 * 1024 * 1024;

    /// Creates a budget of `max_bytes` for local senders and replies. Backpressure reaches other
    /// nodes later, so their stanzas may raise the total to twice that.
    #[must_use]
    pub const fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            held: AtomicUsize::new(0),
            lent: [AtomicUsize::new(0), AtomicUsize::new(0)],
            connections: AtomicUsize::new(0),
            wake_below: AtomicUsize::new(0),
            freed: Notify::const_new(),
            turns: LazyLock::new(Arc::default),
        }
    }

    /// The sum of all shares, each exact to 1 KiB. Queued stanzas include the overhead of their
    /// possible bounces.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Counts a connection that may stall.
    #[must_use]
    pub fn open(self: &Arc<Self>) -> OpenConnection {
        self.connections.fetch_add(1, Ordering::Relaxed);
        OpenConnection(Arc::clone(self))
    }

    /// How many connections are [open](Self::open).
    #[must_use]
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// The current counts, to which the rules of flow control apply.
    #[inline]
    #[must_use]
    pub fn budget(&self) -> Budget {
        Budget {
            limit: self.max_bytes,
            held: self.held.load(Ordering::Relaxed),
            connections: self.connections.load(Ordering::Relaxed),
            lent_for_input: self.lent[LoanKind::Input as usize].load(Ordering::Relaxed),
            lent_for_output: self.lent[LoanKind::Output as usize].load(Ordering::Relaxed),
        }
    }

    /// How far [`Self::held`] exceeds the budget.
    #[must_use]
    pub fn excess(&self) -> usize {
        self.budget().excess()
    }

    /// The current byte limit for one queue, and for one read.
    #[must_use]
    pub fn part(&self) -> usize {
        self.budget().part()
    }

    /// Whether a delivery of this size is large and exceeds the free space.
    #[inline]
    #[must_use]
    pub fn needs_loan(&self, bytes: usize) -> bool {
        self.budget().needs_loan(bytes)
    }

    /// Counts `bytes` as a loan until they are freed. Above the limit, a full node reads no further
    /// large stanzas.
    #[must_use]
    pub fn lend(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let _loan = self.loan(LoanKind::Output, bytes.len());
        Bytes::from_owner(LoanedBytes { bytes, _loan })
    }

    /// A loan for reading a stanza of up to `bytes`.
    pub(crate) fn lend_for_input(self: &Arc<Self>, bytes: usize) -> Loan {
        self.loan(LoanKind::Input, bytes)
    }

    /// Waits until `is_ready`. That is checked again when `bytes` of the budget are free, and when
    /// loans become available. Cancel safe.
    pub(crate) async fn wait_for_memory(&self, bytes: usize, is_ready: impl Fn() -> bool) {
        let wake_below = self.max_bytes.saturating_sub(bytes).saturating_add(1);
        loop {
            let freed = self.freed.notified();
            self.wake_below.fetch_max(wake_below, Ordering::SeqCst);
            // Either `release` sees that level, or `is_ready` sees the release.
            fence(Ordering::SeqCst);
            if is_ready() {
                return;
            }
            freed.await;
            if is_ready() {
                return;
            }
            sleep(LOST_RACE_PAUSE).await;
        }
    }

    #[inline]
    fn release(&self, bytes: usize) {
        let held = self.held.fetch_sub(bytes, Ordering::SeqCst) - bytes;
        if held < self.wake_below.load(Ordering::SeqCst) {
            self.wake_waiters();
        }
    }

    #[cold]
    fn wake_waiters(&self) {
        self.wake_below.store(0, Ordering::SeqCst);
        self.freed.notify_waiters();
    }

    fn loan(self: &Arc<Self>, kind: LoanKind, bytes: usize) -> Loan {
        self.lent[kind as usize].fetch_add(bytes, Ordering::Relaxed);
        Loan {
            account: Arc::clone(self),
            kind,
            bytes,
        }
    }
}

impl Default for OutboxAccount {
    /// 256 MiB.
    fn default() -> Self {
        Self::new(Self::DEFAULT_BYTES)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

// === impl Share ===

impl Share {
    /// An empty share of `account`.
    #[must_use]
    pub const fn new(account: Arc<OutboxAccount>) -> Self {
        Self {
            account,
            counted: 0,
        }
    }

    /// The account that this share is charged to.
    #[must_use]
    pub const fn account(&self) -> &Arc<OutboxAccount> {
        &self.account
    }

    /// Sets the size of the share.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        match bytes.checked_sub(self.counted) {
            Some(more) if more >= REPORT_STEP => {
                self.account.held.fetch_add(more, Ordering::Relaxed);
            }
            None if bytes == 0 || self.counted - bytes >= REPORT_STEP => {
                self.account.release(self.counted - bytes);
            }
            _ => return,
        }
        self.counted = bytes;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

// === impl Loan ===

impl Drop for Loan {
    fn drop(&mut self) {
        let lent = self.account.lent[self.kind as usize].fetch_sub(self.bytes, Ordering::SeqCst);
        let budget = self.account.budget();
        if !budget.may_lend_beyond(lent) && budget.may_lend_beyond(lent - self.bytes) {
            self.account.wake_waiters();
        }
    }
}

impl AsRef<[u8]> for LoanedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::flow::LARGE_BYTES;

    const BUDGET: usize = 4 * 1024 * 1024;

    #[test]
    fn contract_g3_queues_that_each_take_their_part_stay_within_the_budget() {
        let account = Arc::new(OutboxAccount::new(8 * BUDGET));
        let take = || {
            let mut share = Share::new(Arc::clone(&account));
            share.set(account.part());
            share
        };
        let _shares: Vec<_> = std::iter::repeat_with(take).take(8000).collect();
        assert_eq!(account.excess(), 0);
        assert_eq!(
            (account.part(), account.budget().window()),
            (1024, 16 * 1024)
        );
    }

    #[test]
    fn contract_g3_a_part_halves_with_each_sixteenth_that_is_used() {
        let account = Arc::new(OutboxAccount::default());
        let part_at = |mib: usize| {
            let mut used = Share::new(Arc::clone(&account));
            used.set(mib << 20);
            account.part() / 1024
        };
        let parts = [0, 15, 16, 128, 192, 240, 4096].map(part_at);
        assert_eq!(parts, [32768, 32768, 16384, 128, 8, 1, 1]);
    }

    #[test]
    fn contract_g3_parts_leave_room_for_open_connections() {
        let account = Arc::new(OutboxAccount::new(BUDGET));
        let part_with = |count| {
            let _open: Vec<_> = (0..count).map(|_| account.open()).collect();
            assert!(!account.budget().is_short());
            account.part() / 1024
        };
        assert_eq!([0, 256, 10_000, 0].map(part_with), [512, 32, 8, 512]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_continues_as_soon_as_memory_is_freed_or_a_loan_ends() {
        const BYTES: usize = 2 * LARGE_BYTES;
        for ends_loan in [false, true] {
            let account = Arc::new(OutboxAccount::new(BUDGET));
            let mut others = Share::new(Arc::clone(&account));
            others.set(BUDGET);
            let loan = account.lend(vec![0; BUDGET / 4].into());
            let fits = || account.budget().fits(BYTES);
            let mut waiting = Box::pin(account.wait_for_memory(BYTES, fits));
            assert!(waiting.as_mut().now_or_never().is_none());
            others.set(BUDGET - BYTES / 2);
            assert!(waiting.as_mut().now_or_never().is_none());
            match ends_loan {
                true => drop(loan),
                false => others.set(BUDGET - BYTES),
            }
            assert!(waiting.now_or_never().is_some());
        }
    }

    proptest! {
        #[test]
        fn contract_g3_loans_are_bounded_and_end_with_their_last_slice(
            steps in vec((0..4_u8, LARGE_BYTES + 1..4 * LARGE_BYTES), 0..100),
        ) {
            let account = Arc::new(OutboxAccount::new(BUDGET));
            let mut all = Share::new(Arc::clone(&account));
            all.set(BUDGET);
            let (mut input, mut output) = (Vec::new(), Vec::new());
            for (step, bytes) in steps {
                let read: usize = input.iter().map(|(_, bytes)| bytes).sum();
                let queued: usize = output.iter().map(|(_, bytes)| bytes).sum();
                prop_assert_eq!(account.budget().fits(bytes), queued <= BUDGET / 8);
                prop_assert!(account.budget().fits(LARGE_BYTES));
                match step {
                    0 => {
                        let may_lend = account.budget().may_lend_for_input(0, 0);
                        prop_assert_eq!(may_lend, read.max(queued) <= BUDGET / 8);
                        input.extend(may_lend.then(|| (account.lend_for_input(bytes), bytes)));
                    }
                    1 => output.push((account.lend(vec![0; bytes].into()).slice(..1), bytes)),
                    2 => drop(input.pop()),
                    _ => drop(output.pop()),
                }
            }
        }
    }
}
