//! The node's memory budget for stanzas, and the shares and loans that are charged to it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::turns::Turns;

/// A part starts at an eighth of the budget.
const PART_DIVISOR: usize = 8;
/// It halves this many times while the budget fills.
const HALVINGS: usize = 16;
const MIN_PART: usize = 1024;
/// Minimum unacknowledged bytes per connection, so that a long round trip stays usable.
const MIN_WINDOW: usize = 16 * 1024;
/// A larger stanza or delivery needs free space or a [`Loan`].
pub(crate) const LARGE_BYTES: usize = 64 * 1024;
/// Loans for input and for output are each limited to an eighth of the budget.
const LOAN_DIVISOR: usize = 8;
/// A share reports smaller changes late, so that single stanzas do not touch the shared counter.
const REPORT_STEP: usize = 1024;
/// An open connection counts as using this much. Otherwise the first of thousands to stall would
/// take large parts, and healthy stanzas would queue behind those.
const CONNECTION_BYTES: usize = 4 * 1024;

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

    /// How far [`Self::held`] exceeds the budget.
    #[must_use]
    pub fn excess(&self) -> usize {
        self.held().saturating_sub(self.max_bytes)
    }

    /// The held bytes, and up to three eighths of the budget for the open connections.
    fn used(&self) -> usize {
        self.held() + (self.connections() * CONNECTION_BYTES).min(self.max_bytes / 8 * 3)
    }

    /// Whether memory is short: more than half of the budget is used.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.used() > self.max_bytes / 2
    }

    /// The current byte limit for one queue, and for one read.
    #[must_use]
    pub fn part(&self) -> usize {
        let halvings = self.used() / (self.max_bytes / HALVINGS).max(1);
        ((self.max_bytes / PART_DIVISOR) >> halvings.min(HALVINGS)).max(MIN_PART)
    }

    /// The current limit on one connection's unacknowledged bytes.
    pub(crate) fn window(&self) -> usize {
        self.part().max(MIN_WINDOW)
    }

    /// The bytes that one outbox accepts from other nodes without a loan.
    pub(super) fn part_for_peers(&self) -> usize {
        let free = self.max_bytes.saturating_mul(2).saturating_sub(self.held());
        (free / PART_DIVISOR).max(MIN_WINDOW)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.held() >= self.max_bytes
    }

    /// Whether a writer may exceed its [window](Self::window) because the node is not reading its
    /// acknowledgements.
    pub(crate) fn may_overdraw(&self) -> bool {
        self.excess() < self.max_bytes / 2
    }

    /// Whether a delivery of this size is large and exceeds the free space.
    #[must_use]
    pub fn needs_loan(&self, bytes: usize) -> bool {
        bytes > LARGE_BYTES && bytes > self.max_bytes.saturating_sub(self.held())
    }

    /// Whether an outbox may take a delivery of this size, if need be on a loan.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        !self.needs_loan(bytes) || self.may_lend()
    }

    /// Whether the loans for output are below their limit.
    pub(super) fn may_lend(&self) -> bool {
        self.is_below_limit(LoanKind::Output)
    }

    /// Counts `bytes` as a loan until they are freed. Above the limit, a full node reads no further
    /// large stanzas.
    #[must_use]
    pub fn lend(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let _loan = self.loan(LoanKind::Output, bytes.len());
        Bytes::from_owner(LoanedBytes { bytes, _loan })
    }

    /// A loan for reading a stanza of up to `bytes`, unless a limit is reached.
    pub(crate) fn lend_for_input(self: &Arc<Self>, bytes: usize) -> Option<Loan> {
        self.may_lend().then(|| self.lend_for_acks(bytes))?
    }

    /// Like [`Self::lend_for_input`], for a stanza in front of acknowledgements that free memory.
    pub(super) fn lend_for_acks(self: &Arc<Self>, bytes: usize) -> Option<Loan> {
        self.is_below_limit(LoanKind::Input)
            .then(|| self.loan(LoanKind::Input, bytes))
    }

    fn is_below_limit(&self, kind: LoanKind) -> bool {
        self.lent[kind as usize].load(Ordering::Relaxed) <= self.max_bytes / LOAN_DIVISOR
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
        let held = &self.account.held;
        match bytes.checked_sub(self.counted) {
            Some(more) if more >= REPORT_STEP => held.fetch_add(more, Ordering::Relaxed),
            None if bytes == 0 || self.counted - bytes >= REPORT_STEP => {
                held.fetch_sub(self.counted - bytes, Ordering::Relaxed)
            }
            _ => return,
        };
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
        self.account.lent[self.kind as usize].fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for LoanedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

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
        assert_eq!((account.part(), account.window()), (MIN_PART, MIN_WINDOW));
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
            assert!(!account.is_under_pressure());
            account.part() / 1024
        };
        assert_eq!([0, 256, 10_000, 0].map(part_with), [512, 32, 8, 512]);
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
                prop_assert_eq!(account.fits(bytes), queued <= BUDGET / LOAN_DIVISOR);
                prop_assert!(account.fits(LARGE_BYTES));
                match step {
                    0 => {
                        let loan = account.lend_for_input(bytes);
                        prop_assert_eq!(loan.is_some(), read.max(queued) <= BUDGET / LOAN_DIVISOR);
                        input.extend(loan.map(|it| (it, bytes)));
                    }
                    1 => output.push((account.lend(vec![0; bytes].into()).slice(..1), bytes)),
                    2 => drop(input.pop()),
                    _ => drop(output.pop()),
                }
            }
        }
    }
}
