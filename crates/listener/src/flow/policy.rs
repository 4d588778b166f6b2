//! Every rule that depends on a memory budget, as a function of byte counts.

use std::time::Duration;

use crate::settings::OutboxLimits;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

// === The outbox budget ===

const CONNECTION_BYTES: usize = 4 * KIB;
const HALVINGS: usize = 16;
const MIN_PART: usize = KIB;
/// A smaller window would make a long round trip unusable.
const MIN_WINDOW: usize = 16 * KIB;
/// A stanza or delivery above this size is *large*.
pub(crate) const LARGE_BYTES: usize = 64 * KIB;

/// A snapshot of the budget for outboxes, read buffers, links and unacknowledged stanzas.
#[derive(Debug, Clone, Copy, Default)]
pub struct Budget {
    /// `node.max_outbox_bytes`.
    pub(crate) limit: usize,
    pub(crate) held: usize,
    pub(crate) connections: usize,
    pub(crate) lent_for_input: usize,
    pub(crate) lent_for_output: usize,
}

impl Budget {
    /// Rule 1, use: open connections count before they hold anything. Otherwise the first of
    /// thousands to stall would take large parts, and healthy stanzas would queue behind those.
    #[inline]
    fn used(self) -> usize {
        self.held + (self.connections * CONNECTION_BYTES).min(self.limit / 8 * 3)
    }

    #[inline]
    pub(crate) fn is_short(self) -> bool {
        self.used() > self.limit / 2
    }

    pub(crate) fn is_full(self) -> bool {
        self.held >= self.limit
    }

    pub(crate) fn excess(self) -> usize {
        self.held.saturating_sub(self.limit)
    }

    /// Rule 2, parts: each buffer's limit shrinks as the budget fills, so stalled connections share
    /// the budget and the others continue in small steps.
    #[inline]
    pub(crate) fn part(self) -> usize {
        let halvings = self.used() / (self.limit / HALVINGS).max(1);
        ((self.limit / 8) >> halvings.min(HALVINGS)).max(MIN_PART)
    }

    #[inline]
    pub(crate) fn window(self) -> usize {
        self.part().max(MIN_WINDOW)
    }

    /// Rule 3, loans: a large delivery cannot move in small steps, so it borrows beyond the budget.
    #[inline]
    pub(crate) fn needs_loan(self, bytes: usize) -> bool {
        bytes > LARGE_BYTES && bytes > self.limit.saturating_sub(self.held)
    }

    /// Input and output each have this limit, so that a stanza read on a loan can be delivered.
    pub(crate) fn may_lend_beyond(self, lent: usize) -> bool {
        lent <= self.limit / 8
    }

    pub(crate) fn fits(self, bytes: usize) -> bool {
        !self.needs_loan(bytes) || self.may_lend_beyond(self.lent_for_output)
    }
}

// === How much may a connection read? ===

const BATCH_STANZAS: usize = 256;
const SMALL_BATCH_STANZAS: usize = 16;
/// How many senders have a turn at once.
pub(crate) const TURNS: usize = 16;
/// A turn ends after this time, even if its sender is blocked.
pub(crate) const TURN_LENGTH: Duration = Duration::from_millis(5);
/// A burst of less than this needs no turn.
pub(crate) const FREE_BYTES: usize = KIB;
/// Each completed burst puts its sender this much further ahead of the bursts that begin later.
pub(crate) const HEAD_START: Duration = Duration::from_secs(1);
/// Socket buffers take a burst or two even if the receiver does not read, so more than that counts.
pub(crate) const MAX_HEAD_START: Duration = HEAD_START.saturating_mul(4);
/// A stanza is *long* if it is incomplete after this many bytes.
pub(crate) const LONG_STANZA: usize = 4 * KIB;
pub(crate) const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);

impl Budget {
    /// Rule 4, reads: input that may have to wait stays in the kernel.
    #[inline]
    pub(crate) fn read_limit(self) -> usize {
        self.part()
    }

    /// The most stanzas that are routed before rule 8 applies again. Each may cause a reply of
    /// several hundred bytes.
    #[inline]
    pub(crate) fn batch_limit(self) -> usize {
        match self.is_short() {
            true => SMALL_BATCH_STANZAS,
            false => BATCH_STANZAS,
        }
    }

    /// Rule 5, turns: only a few senders continue their bursts at a time. If thousands took their
    /// small steps in rotation, each step of a healthy one would wait for all that will stall.
    #[inline]
    pub(crate) fn needs_turn(self, burst: usize) -> bool {
        burst >= FREE_BYTES && self.is_short()
    }

    /// Rule 6, long stanzas: a sender that rule 16 would block waits before it reads the rest.
    #[inline]
    pub(crate) fn checks_receiver_first(self, buffered: usize) -> bool {
        buffered >= LONG_STANZA && self.is_short()
    }

    /// Rule 7, large stanzas: whether a reader gets a loan to complete one while the budget is full.
    /// Its own connection has `queued` bytes to write, and `awaited` ones to acknowledge.
    pub(crate) fn may_lend_for_input(self, awaited: usize, queued: usize) -> bool {
        // The loans for output may be this connection's, and only its input can end them.
        let frees_output = awaited > 0 && awaited + queued > LARGE_BYTES;
        self.may_lend_beyond(self.lent_for_input)
            && (frees_output || self.may_lend_beyond(self.lent_for_output))
    }

    /// Thousands of connections could each send half of a large stanza, and then stop.
    pub(crate) fn has_waited_too_long(self, silence: Duration) -> bool {
        silence >= ARRIVAL_TIMEOUT && self.is_short()
    }

    /// Rule 8, unread replies: an outbox takes every reply, so its connection is not read while it
    /// has too many. A writer that `needs_input` for its acknowledgements gets more room.
    pub(crate) fn has_too_many_replies(self, outbox: OutboxLoad, needs_input: bool) -> bool {
        let (replies, limit) = match needs_input {
            true => (outbox.replies, self.window()),
            false => (outbox.replies + outbox.taken_replies, self.part()),
        };
        replies >= outbox.limits.hard.min(limit)
    }
}

// === May a delivery enter an outbox, a link or a room gate? ===

/// A flow with a lower limit would stall while the peer collects 32 KiB for one acknowledgement.
const SMALL_FLOW: usize = 64 * KIB;

/// What one outbox holds, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OutboxLoad {
    pub(crate) limits: OutboxLimits,
    pub(crate) is_congested: bool,
    /// The length of the queued stanzas.
    pub(crate) bytes: usize,
    /// Their charge to the budget.
    pub(crate) cost: usize,
    /// The replies among them.
    pub(crate) replies: usize,
    /// The charge for the writer's batch.
    pub(crate) taken: usize,
    /// The replies in that batch.
    pub(crate) taken_replies: usize,
}

/// Whether an outbox takes a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushVerdict {
    Take,
    TakeOnLoan,
    Refuse,
}

impl Budget {
    /// Rule 9, outboxes: a congested outbox refuses local senders until half of it has drained.
    pub(crate) fn admit_local(self, outbox: OutboxLoad, bytes: usize) -> PushVerdict {
        match outbox.is_congested || !self.fits(bytes) {
            true => PushVerdict::Refuse,
            false => self.admit_always(bytes),
        }
    }

    pub(crate) fn admit_always(self, bytes: usize) -> PushVerdict {
        match self.needs_loan(bytes) {
            true => PushVerdict::TakeOnLoan,
            false => PushVerdict::Take,
        }
    }

    pub(crate) fn congests(self, outbox: OutboxLoad) -> bool {
        outbox.bytes >= outbox.limits.soft || outbox.cost + outbox.taken >= self.part()
    }

    pub(crate) fn relieves(self, outbox: OutboxLoad) -> bool {
        outbox.bytes <= outbox.limits.soft / 2 && outbox.cost + outbox.taken <= self.part() / 2
    }

    /// Whether an outbox copies every slice, so that none keeps a read buffer alive.
    pub(crate) fn copies_slices(self) -> bool {
        self.is_short()
    }

    /// Rule 10, peers: backpressure reaches another node later, and what is refused bounces. Its
    /// stanzas may therefore fill the budget a second time.
    pub(crate) fn admit_from_peer(self, outbox: OutboxLoad, bytes: usize) -> PushVerdict {
        let free = self.limit.saturating_mul(2).saturating_sub(self.held);
        if outbox.is_at_hard_limit() {
            PushVerdict::Refuse
        } else if outbox.cost < (free / 8).max(MIN_WINDOW) {
            self.admit_always(bytes)
        } else if self.may_lend_beyond(self.lent_for_output) {
            PushVerdict::TakeOnLoan
        } else {
            PushVerdict::Refuse
        }
    }

    /// Rule 11, links: the bytes in flight to one destination, of the link's own `limit`.
    #[inline]
    #[must_use]
    pub fn flow_limit(self, limit: usize) -> usize {
        limit.min(self.part())
    }

    /// Whether the peer must acknowledge each frame at once.
    #[inline]
    #[must_use]
    pub fn needs_prompt_acks(self, limit: usize) -> bool {
        self.flow_limit(limit) < SMALL_FLOW
    }
}

/// Rule 12, rooms: the size of all stanzas that wait for a join. They wait in place of an outbox, and
/// only if rule 9 does not find that congested or the sender is a peer.
pub const GATE_BYTES: usize = 4 * MIB;
const CLEAR_BYTES: usize = 64 * KIB;

impl OutboxLoad {
    /// Whether stanzas that can wait, such as the notices of rooms, may be sent now.
    pub(crate) fn is_clear(self) -> bool {
        !self.is_congested && self.bytes < CLEAR_BYTES
    }

    pub(crate) fn is_at_hard_limit(self) -> bool {
        self.bytes >= self.limits.hard
    }
}

// === May a delivery enter a pending queue? ===

const RESERVE: usize = 64 * KIB;
/// The approximate memory of a queue's worker and tables.
const QUEUE_OVERHEAD: usize = 6 * KIB;
/// The approximate memory of a stalled connection beyond a full outbox budget, besides one stanza.
const STALL_COST: usize = 8 * KIB;

/// A snapshot of the budget for the pending queues.
#[derive(Debug, Clone, Copy)]
pub struct PendingBudget {
    /// `waiting.max_bytes`.
    pub limit: usize,
    /// `waiting.max_bytes_per_domain`.
    pub domain_limit: usize,
    /// `waiting.max_bytes_per_sender`.
    pub sender_limit: usize,
    /// The bytes in all queues.
    pub queued: usize,
    /// How many queues have found their receiver full.
    pub blocked_queues: usize,
    /// The other budget, whose excess counts against a [`Ceiling`].
    pub outboxes: Budget,
}

/// What one sender and one pending queue hold. The router's own replies count as one sender.
#[derive(Debug, Clone, Copy, Default)]
pub struct PendingLoad {
    /// The bytes of all senders in this queue.
    pub queue: usize,
    /// The bytes of this sender in all queues.
    pub sender: usize,
    /// The bytes of this sender in this queue.
    pub lane: usize,
    /// The queue's receiver is full, or has not been tried yet.
    pub may_be_full: bool,
}

/// How much of the pending budget may be in use when a sender queues more for a full receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ceiling {
    /// For a sender with one receiver, and stanzas of this size.
    Low(usize),
    /// For a sender with several receivers.
    High,
    /// For a sender that cannot wait.
    None,
}

/// One batch always fits, however long it is.
fn fits(used: usize, bytes: usize, limit: usize) -> bool {
    used == 0 || used + bytes <= limit
}

impl PendingBudget {
    /// Whether a queue takes `bytes` from a connection, by rules 13 and 15.
    #[must_use]
    pub fn admits(self, load: PendingLoad, bytes: usize, ceiling: Ceiling) -> bool {
        let has_share = fits(load.sender, bytes, self.share(self.sender_limit));
        let is_behind = load.may_be_full && load.lane > 0;
        self.is_within_limits(load, bytes)
            && (has_share || self.has_reserve(load, bytes))
            && !(is_behind && self.is_above(ceiling))
    }

    fn is_within_limits(self, load: PendingLoad, bytes: usize) -> bool {
        fits(load.queue, bytes, self.domain_limit) && fits(self.queued, bytes, self.limit)
    }

    /// Rule 13, shares: they shrink as the budget fills, so that senders to dead receivers leave
    /// room for others.
    fn share(self, limit: usize) -> usize {
        let left = (self.limit / 4 * 3).saturating_sub(self.queued);
        limit.min(left / 2).max(RESERVE)
    }

    /// A sender whose share is used up still reaches other domains.
    fn has_reserve(self, load: PendingLoad, bytes: usize) -> bool {
        let eighth = self.limit / 8;
        fits(load.lane, bytes, RESERVE)
            && load.sender < self.sender_limit + eighth
            && self.queued < 7 * eighth
    }

    /// Rule 14, queued replies: components that send requests and disconnect cannot fill the budget.
    #[must_use]
    pub fn admits_reply(self, load: PendingLoad, bytes: usize) -> bool {
        let left = (self.limit / 2).saturating_sub(load.sender);
        self.is_within_limits(load, bytes)
            && self.takes_reply_back(load, bytes)
            && fits(load.queue, bytes, self.share(left / 2))
    }

    /// Whether a queue takes a reply that has returned from a connection or a link.
    #[must_use]
    pub fn takes_reply_back(self, load: PendingLoad, bytes: usize) -> bool {
        load.sender + bytes <= self.limit / 2
    }

    /// Rule 15, ceilings: stanzas for full receivers leave room for domains that are away or moving.
    /// Queued stanzas cannot be evicted, because their senders may not read bounces, so the low
    /// ceiling also leaves room for every open connection to stall.
    #[must_use]
    pub fn is_above(self, ceiling: Ceiling) -> bool {
        let sixteenth = self.limit / 16;
        let (limit, reserved) = match ceiling {
            Ceiling::Low(stanza) => {
                let connections = self.outboxes.connections;
                let stalls = connections.saturating_mul(STALL_COST + stanza);
                (12 * sixteenth, stalls.min(11 * sixteenth))
            }
            Ceiling::High => (14 * sixteenth, 0),
            Ceiling::None => return false,
        };
        let queued = self.queued + self.blocked_queues * QUEUE_OVERHEAD;
        queued + self.outboxes.excess().max(reserved) >= limit
    }
}

// === Does a refused sender wait? ===

const EXCLUSIVE_BYTES: usize = 256 * KIB;
const EXCLUSIVE_TIME: Duration = Duration::from_secs(10);
/// A receiver that reads nothing for this long no longer blocks a sender. Socket buffers make slow
/// reading show in steps of a megabyte or more.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// To how many receivers a connection has been sending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrafficPattern {
    /// To several.
    Mixed,
    /// To one, but not much yet.
    Single,
    /// Much to one.
    Exclusive,
}

/// What a sender does with a delivery that an outbox or a link has refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFull {
    /// Offer it to the pending queue.
    Queue,
    /// Wait for as long as the receiver reads.
    Block,
    /// Bounce it.
    Bounce,
}

impl TrafficPattern {
    /// The pattern of a connection that has sent `bytes` to one receiver since it last wrote to
    /// another, which was `since_switch` ago.
    #[must_use]
    pub fn of(bytes: usize, since_switch: Option<Duration>, sender_limit: usize) -> Self {
        let has_switched = since_switch.is_some_and(|time| time < EXCLUSIVE_TIME);
        if bytes >= (sender_limit / 2).max(EXCLUSIVE_BYTES) {
            Self::Exclusive
        } else if bytes < MIN_PART || has_switched {
            Self::Mixed
        } else if bytes < EXCLUSIVE_BYTES {
            Self::Single
        } else {
            Self::Exclusive
        }
    }

    /// Rule 16, blocking: it delays all of a sender's traffic, so it is for those with one receiver.
    #[must_use]
    pub fn blocks(self, is_above_ceiling: bool) -> bool {
        match self {
            Self::Mixed => false,
            Self::Single => is_above_ceiling,
            Self::Exclusive => true,
        }
    }

    /// A sender that `has_timed_out` on this receiver does not wait for it again.
    #[must_use]
    pub fn on_full(self, is_above_ceiling: bool, has_timed_out: bool) -> OnFull {
        match (is_above_ceiling, has_timed_out) {
            (_, false) if self.blocks(is_above_ceiling) => OnFull::Block,
            (false, _) => OnFull::Queue,
            (true, _) => OnFull::Bounce,
        }
    }

    /// The ceiling of rule 15 for a sender whose stanzas have the size `stanza`.
    #[must_use]
    pub fn ceiling(self, stanza: usize) -> Ceiling {
        match self {
            Self::Single | Self::Exclusive => Ceiling::Low(stanza),
            Self::Mixed => Ceiling::High,
        }
    }
}

// === How much may be unacknowledged? ===

const WINDOWS_WHEN_BEHIND: usize = 4;
/// Only a single stanza makes a delivery larger than this.
const HUGE_DELIVERY: usize = 512 * KIB;
pub(crate) const MAX_UNCONFIRMED: usize = 4 * MIB;

impl Budget {
    /// Rule 18, TCP: whether a writer may continue while TCP has not acknowledged `retained` bytes.
    #[inline]
    pub(crate) fn may_retain(self, retained: usize) -> bool {
        retained < self.window()
    }

    /// Bytes beyond the peer's receive window would stay retained, and in the kernel, for as long
    /// as the peer does not read.
    #[inline]
    pub(crate) fn stops_at_receive_window(self) -> bool {
        self.is_short()
    }

    /// Rule 19, XEP-0198: the unacknowledged bytes of a stream whose own limit is `limit`.
    pub(crate) fn ack_window(self, limit: usize) -> usize {
        limit.min(self.window())
    }

    /// The same while the stream's reader is behind, so that acknowledgements reach it late. Without
    /// a larger window, two clients that block each other would deadlock. `largest` finds the
    /// largest delivery among the `retained` bytes.
    pub(crate) fn ack_window_when_behind(
        self,
        limit: usize,
        is_behind_replies: bool,
        retained: usize,
        largest: impl FnOnce() -> usize,
    ) -> usize {
        let window = match is_behind_replies && self.may_overdraw() {
            true => limit * WINDOWS_WHEN_BEHIND,
            false => self.ack_window(limit * WINDOWS_WHEN_BEHIND),
        };
        // Acknowledgements wait behind whole stanzas, so the window must hold several of any size.
        match (retained >= window).then(largest) {
            Some(largest) if largest > HUGE_DELIVERY => (limit + largest) * WINDOWS_WHEN_BEHIND,
            _ => window,
        }
    }

    /// Rule 20, pings: whether a writer may continue while `bytes` wait for the reply to a ping.
    pub(crate) fn may_await_ping(self, bytes: u64) -> bool {
        bytes <= self.ack_window(MAX_UNCONFIRMED) as u64 / 2
    }

    /// The same for an uplink's probe, where only what TCP has acknowledged is counted.
    pub(crate) fn may_await_probe(self, bytes: usize) -> bool {
        bytes <= self.ack_window(MAX_UNCONFIRMED) / 4 * 3
    }

    /// Above this size, the oldest unconfirmed stanzas count as delivered. A stream `is_lossy` while
    /// its writer can neither pause nor overdraw.
    pub(crate) fn unconfirmed_limit(self, is_lossy: bool) -> usize {
        match is_lossy {
            true => self.ack_window(MAX_UNCONFIRMED),
            false => MAX_UNCONFIRMED,
        }
    }

    /// Rule 21, overdraft: a writer exceeds its window while the node does not read the connection,
    /// because waiting for an acknowledgement could deadlock then.
    pub(crate) fn may_overdraw(self) -> bool {
        self.excess() < self.limit / 2
    }
}
