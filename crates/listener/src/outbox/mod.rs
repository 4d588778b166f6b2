//! What waits to be written to a component.
//!
//! - `queue`: the [`Outbox`] and its entries; `delivery`, `split`: split entries
//! - `receipt`: tells who sent a delivery from afar what became of it
//! - `ledger`: what its writer has taken, until the peer acknowledges it
//! - `account`: what all connections of a node may hold together

mod account;
mod close_reason;
mod compactor;
mod delivery;
mod ledger;
mod queue;
mod receipt;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::meter::{Backlog, Meter, Timestamp};
use crate::settings::{AccessRule, InstanceOptions, LiveConfig, OutboxLimits};

pub(crate) use account::{LARGE_BYTES, Loan};
pub use account::{OpenConnection, OutboxAccount, Share};
pub use close_reason::CloseReason;
pub use compactor::Compactor;
pub(crate) use ledger::{Ledger, MAX_SLICES, Revoked, Unconfirmed};
pub use queue::PushError;
pub(crate) use queue::Sink;
pub use receipt::{Consignor, Portion, Progress, Receipt};

/// The bounded queue between everybody who sends to one component and its one writer.
///
/// Every stanza that was accepted is in exactly one place (contract D1): in the queue, in the
/// batch of the writer, written, or in what [`Self::finish`] gave back.
///
/// Three ways lead in, with three bounds (contract D4): [`Self::push`] for senders of this node,
/// who wait when it is full; [`Self::push_from_peer`] for stanzas that already crossed a link,
/// which get some room beyond; [`Self::push_reply`] for error replies, which always fit. The bounds
/// are lower while the outboxes of the node hold much together: see [`OutboxAccount`].
pub struct Outbox {
    limits: OutboxLimits,
    account: Arc<OutboxAccount>,
    /// The configuration of its component's listener; none in tests.
    listener: Option<Arc<LiveConfig>>,
    state: Mutex<OutboxState>,
    /// Mirrors the state's condition, written under its lock, so that asking takes no lock.
    congested: AtomicBool,
    room: Notify,
    closed: Notify,
    /// See [`Self::is_settled`].
    settled: AtomicBool,
    /// See [`Self::is_silent`].
    silent: AtomicBool,
    /// See [`Self::note_needs_input`].
    needs_input: AtomicBool,
    is_strict: bool,
    meter: Arc<Meter>,
}

struct OutboxState {
    queue: VecDeque<Delivery>,
    /// Sum of the lengths in `queue`.
    bytes: usize,
    /// The part of `bytes` that is replies.
    replies: usize,
    /// What `queue` counts with in the account.
    cost: usize,
    /// What the writer took last counts with: it is written when the writer comes again.
    taken: usize,
    /// The bytes of the replies in that.
    taken_replies: usize,
    /// What the writer still had of that when the socket last took no more.
    stalled: Backlog,
    /// False before the writer starts and while the socket is full.
    is_draining: bool,
    /// Some queued deliveries may share a read buffer.
    has_slices: bool,
    share: Share,
    closed: Option<CloseReason>,
    reset_text: Option<&'static str>,
    /// The writer, if it waits for something to write.
    writer: Option<Waker>,
    compactor: Compactor,
}

/// Whole stanzas on their way to one component: a run that came from one connection.
pub struct Delivery {
    /// The stanzas, adjacent, self-contained (contract X5), ready to be written.
    pub bytes: Bytes,
    /// How many stanzas `bytes` holds.
    pub count: u32,
    /// The connection that sent them, if it is on this node.
    pub origin: Option<Origin>,
    /// For what came from another node: tells it what became of the stanzas.
    pub receipt: Option<Receipt>,
    /// When the stanzas came to this node, or were made here.
    pub since: Timestamp,
}

/// Where a run of stanzas came from.
#[derive(Clone)]
pub struct Origin {
    /// The connection that sent it.
    pub sender: Arc<Sender>,
    /// Counts the runs that the connection has sent, in steps of [`Self::STEP`]: a larger number is later. Those
    /// between are for the parts of a run that is split.
    pub number: u64,
}

/// A connection of this node as one that sends. It is held by each delivery from it that has no outcome yet.
#[derive(Debug)]
pub struct Sender {
    /// Error replies go there. Closed: they are routed as other stanzas are, by their address.
    pub outbox: Arc<Outbox>,
    /// What becomes of its stanzas is counted there.
    pub meter: Arc<Meter>,
    /// The sender is a remote server (contract F2).
    pub is_outside: bool,
}

impl Outbox {
    /// An empty, open outbox that everybody may send to.
    #[must_use]
    pub fn new(limits: OutboxLimits) -> Self {
        Self::within(limits, Arc::default())
    }

    /// The same, within what the outboxes of `account` may hold together.
    #[must_use]
    pub fn within(limits: OutboxLimits, account: Arc<OutboxAccount>) -> Self {
        Self {
            limits,
            listener: None,
            state: Mutex::new(OutboxState {
                queue: VecDeque::new(),
                bytes: 0,
                replies: 0,
                cost: 0,
                taken: 0,
                taken_replies: 0,
                stalled: Backlog::default(),
                is_draining: false,
                has_slices: false,
                share: Share::new(Arc::clone(&account)),
                closed: None,
                reset_text: None,
                writer: None,
                compactor: Compactor::default(),
            }),
            congested: AtomicBool::new(false),
            room: Notify::new(),
            closed: Notify::new(),
            settled: AtomicBool::new(false),
            silent: AtomicBool::new(false),
            needs_input: AtomicBool::new(false),
            is_strict: false,
            meter: Arc::default(),
            account,
        }
    }

    /// The outbox of a component, or a server, that is connected to the listener with this configuration.
    #[must_use]
    pub fn of_listener(listener: Arc<LiveConfig>, account: Arc<OutboxAccount>) -> Self {
        let limits = listener.load().outbox;
        let is_strict = listener.load().strict;
        Self {
            is_strict,
            listener: Some(listener),
            ..Self::within(limits, account)
        }
    }

    /// The rule in force about who may send to the component (contract L2); `None`: everybody.
    /// Whoever pushes asks it first: the outbox itself does not look into what it is given.
    #[must_use]
    pub fn access(&self) -> Option<Arc<AccessRule>> {
        let config = self.listener.as_ref()?.load();
        (!config.access.admits_all()).then(|| Arc::clone(&config.access))
    }

    /// Whether the component connected to a `strict` listener (contract G2).
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Whether its component may be reached by servers of elsewhere, and reach them (contract F2).
    #[must_use]
    pub fn is_federated(&self) -> bool {
        self.listener
            .as_ref()
            .is_none_or(|listener| listener.load().s2s)
    }

    /// See [`ListenerConfig::flood_rate`](crate::ListenerConfig::flood_rate).
    #[must_use]
    pub fn flood_rate(&self) -> Option<u64> {
        self.listener.as_ref()?.load().flood_rate
    }

    /// The current options of its component's listener.
    #[must_use]
    pub fn instance_options(&self) -> InstanceOptions {
        let listener = self.listener.as_ref();
        listener.map(|it| it.instance_options()).unwrap_or_default()
    }

    /// What it is counted in.
    pub(crate) fn account(&self) -> &Arc<OutboxAccount> {
        &self.account
    }

    /// What its connection has carried.
    #[must_use]
    pub fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Whether the component's host has owed a TCP acknowledgement for more than about a second. A component that only
    /// reads slowly, or that is not written to, is not silent.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed)
    }

    pub(crate) fn set_silent(&self, is_silent: bool) {
        self.silent.store(is_silent, Ordering::Relaxed);
    }
}
