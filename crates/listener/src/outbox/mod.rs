//! Holds each stanza from its routing until the receiver acknowledges it, within a memory budget.
//!
//! | What | Owner | File |
//! |---|---|---|
//! | a stanza that is being routed | [`FramedDelivery`] | `framed.rs` |
//! | a stanza that waits for the writer | [`Outbox`], one per connection | `queue/` |
//! | an unacknowledged stanza | [`Ledger`], held by the writer | `ledger/` |
//! | a stanza that TCP has acknowledged, until a ping confirms it | [`Unconfirmed`] | `ledger/` |
//! | the duty to report to the sending node | [`Receipt`] | `receipt.rs` |
//! | how far a resumable sender is acknowledged | its [`Outbox`] | `fence.rs` |
//! | what a component has on the server behind its uplinks | its [`Outbox`] | `server_state.rs` |
//! | the memory budget | [`OutboxAccount`], one per node | `account.rs` |
//! | the order in which senders continue while that is short | [`Burst`], one per reader | `turns.rs` |
//!
//! Does no I/O: `wire` writes the stanzas and supplies the acknowledgements. Calls `flow`, `meter`,
//! `settings` and `xmpp`. Start at [`Outbox`] below.
//!
//! [`Outbox`], [`Delivery`], [`Origin`] and [`Sender`] are defined together here because they are
//! mutually recursive: a delivery refers to its sender's outbox, which receives its bounces. Their
//! operations are in `queue/` and `delivery.rs`.

mod account;
mod compactor;
mod delivery;
mod fence;
mod framed;
mod ledger;
mod queue;
mod receipt;
mod server_state;
mod turns;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::fence::Fence;
use self::server_state::ServerState;
use crate::meter::{Backlog, Meter, Timestamp};
use crate::settings::{AccessRule, ConnectionSettings, InstanceOptions, LiveConfig, OutboxLimits};
use crate::xmpp::{StreamCondition, StreamError};

pub(crate) use account::Loan;
pub use account::{OpenConnection, OutboxAccount, Share};
pub use compactor::Compactor;
pub use framed::{FramedDelivery, StanzaBuffer, stanzas_in};
pub(crate) use ledger::{Ledger, MAX_SLICES, Revoked, Unconfirmed};
pub(crate) use queue::DeliverySink;
pub use queue::PushError;
pub use receipt::{DeliveryPart, Progress, Receipt, ReceiptSink};
pub(crate) use server_state::GAP_TEXT;
pub use server_state::UplinkEpochs;
pub(crate) use turns::Burst;

/// The bounded queue between all senders to one connection and its single writer.
///
/// Every accepted stanza is in exactly one place (contract D1): queued here, taken by the writer,
/// or returned by [`Self::finish`].
///
/// Each kind of sender has its own bound (contract D4):
///
/// - [`Self::push`] is for local senders, which wait at the soft limit.
/// - [`Self::push_from_peer`] is for stanzas that have crossed a link, up to the hard limit.
/// - [`Self::push_reply`] is for error replies, which always fit.
///
/// The bounds shrink as the node's memory budget fills: see [`OutboxAccount`].
pub struct Outbox {
    limits: OutboxLimits,
    account: Arc<OutboxAccount>,
    /// `None` unless a listener accepted the connection.
    settings: Option<Arc<ConnectionSettings>>,
    state: Mutex<OutboxState>,
    /// Written under the `state` lock, and read without it.
    congested: AtomicBool,
    room: Notify,
    closed: Notify,
    /// See [`Self::is_settled`].
    settled: AtomicBool,
    /// See [`Self::is_silent`].
    silent: AtomicBool,
    /// See [`Self::note_needs_input`].
    needs_input: AtomicBool,
    fence: Fence,
    /// See [`Self::connection`].
    connection: OnceLock<u64>,
    /// See [`Self::resumable_stream`].
    resumable_stream: OnceLock<(u64, u64)>,
    /// See [`Self::note_awaited`].
    awaited: AtomicUsize,
    /// See [`Self::is_reader_busy`].
    reader_busy: AtomicBool,
    server_state: Mutex<ServerState>,
    is_strict: bool,
    meter: Arc<Meter>,
}

struct OutboxState {
    /// Each with the lengths of its stanzas, if they are known and the writer may need them.
    queue: VecDeque<(Delivery, Box<[u32]>)>,
    /// Sum of the lengths in `queue`.
    bytes: usize,
    /// The part of `bytes` that is replies.
    replies: usize,
    /// The bytes that `queue` is charged in the account.
    cost: usize,
    /// The charge for the writer's latest batch. The batch is written when the writer polls again.
    taken: usize,
    /// The reply bytes in that batch.
    taken_replies: usize,
    /// The unwritten rest of that batch when the socket was last full.
    stalled: Backlog,
    /// False before the writer starts and while the socket is full.
    is_draining: bool,
    /// Some queued deliveries may share a read buffer.
    has_slices: bool,
    share: Share,
    closed: Option<CloseReason>,
    reset_text: Option<&'static str>,
    /// See [`Outbox::explain`].
    explanation: Option<Box<str>>,
    /// Set while the writer waits for deliveries.
    writer: Option<Waker>,
    compactor: Compactor,
}

/// A run of whole stanzas from one connection to one destination.
pub struct Delivery {
    /// The adjacent, self-contained stanzas (contract X5), ready to be written.
    pub bytes: Bytes,
    /// How many stanzas `bytes` holds.
    pub count: u32,
    /// The connection that sent them, if it is on this node.
    pub origin: Option<Origin>,
    /// Reports the outcome to the sending node, if the stanzas came from another one.
    pub receipt: Option<Receipt>,
    /// When the stanzas arrived at this node, or were created here.
    pub since: Timestamp,
    /// These are replies to stanzas of the connection that gets them, and precede their acknowledgement.
    pub is_direct_reply: bool,
}

/// The local source of a delivery, and its position in that source's order.
#[derive(Clone)]
pub struct Origin {
    /// The connection that sent the delivery.
    pub sender: Arc<Sender>,
    /// The sequence number of the run within its connection. Runs are [`Self::STEP`] apart, which
    /// leaves numbers for the parts of a split run.
    pub number: u64,
}

/// The sending side of a local connection. Each of its deliveries holds a reference until it has an
/// outcome.
#[derive(Debug)]
pub struct Sender {
    /// Receives error replies. If it is closed, they are routed by address.
    pub outbox: Arc<Outbox>,
    /// Counts the outcomes of the sender's stanzas.
    pub meter: Arc<Meter>,
    /// The sender is a remote server (contract F2).
    pub is_outside: bool,
}

impl Outbox {
    /// Creates an empty outbox with no access rule and a memory budget of its own.
    #[must_use]
    pub fn new(limits: OutboxLimits) -> Self {
        Self::within(limits, Arc::default())
    }

    /// Like [`Self::new`], but charged to `account`.
    #[must_use]
    pub fn within(limits: OutboxLimits, account: Arc<OutboxAccount>) -> Self {
        Self {
            limits,
            settings: None,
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
                explanation: None,
                writer: None,
                compactor: Compactor::default(),
            }),
            congested: AtomicBool::new(false),
            room: Notify::new(),
            closed: Notify::new(),
            settled: AtomicBool::new(false),
            silent: AtomicBool::new(false),
            needs_input: AtomicBool::new(false),
            fence: Fence::default(),
            connection: OnceLock::new(),
            resumable_stream: OnceLock::new(),
            awaited: AtomicUsize::new(0),
            reader_busy: AtomicBool::new(false),
            server_state: Mutex::default(),
            is_strict: false,
            meter: Arc::default(),
            account,
        }
    }

    /// Creates the outbox of a component or server that has connected to `listener`.
    #[must_use]
    pub fn of_listener(listener: Arc<LiveConfig>, account: Arc<OutboxAccount>) -> Self {
        Self::of_connection(ConnectionSettings::of_listener(listener), account)
    }

    pub(crate) fn of_connection(
        settings: Arc<ConnectionSettings>,
        account: Arc<OutboxAccount>,
    ) -> Self {
        let limits = settings.fixed().outbox;
        Self {
            is_strict: settings.fixed().strict,
            settings: Some(settings),
            ..Self::within(limits, account)
        }
    }

    /// The current rule on who may send to the component (contract L2), or `None` if all may.
    /// Callers must apply it before they push, because the outbox does not inspect stanzas.
    #[must_use]
    pub fn access(&self) -> Option<Arc<AccessRule>> {
        self.settings.as_ref()?.access()
    }

    /// Whether the component connected to a `strict` listener (contract G2).
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        self.is_strict
    }

    /// Whether the component may exchange stanzas with remote servers (contract F2).
    #[must_use]
    pub fn is_federated(&self) -> bool {
        self.settings
            .as_deref()
            .is_none_or(ConnectionSettings::is_federated)
    }

    /// See [`ListenerConfig::flood_rate`](crate::ListenerConfig::flood_rate).
    #[must_use]
    pub fn flood_rate(&self) -> Option<u64> {
        self.settings.as_ref()?.flood_rate()
    }

    /// The options for the connection's instance. A reload does not change their `rejoin`.
    #[must_use]
    pub fn instance_options(&self) -> InstanceOptions {
        self.settings
            .as_deref()
            .map(ConnectionSettings::instance_options)
            .unwrap_or_default()
    }

    /// Records the node's ids for the connection and its stream. Later calls do not change them.
    pub fn identify(&self, connection: u64, resumable_stream: Option<(u64, u64)>) {
        self.connection.get_or_init(|| connection);
        if let Some(stream) = resumable_stream {
            self.resumable_stream.get_or_init(|| stream);
        }
    }

    /// The id of the connection, once the node has registered it.
    #[must_use]
    pub fn connection(&self) -> Option<u64> {
        self.connection.get().copied()
    }

    /// The id of the stream, if another connection can resume it.
    #[must_use]
    pub fn resumable_stream(&self) -> Option<(u64, u64)> {
        self.resumable_stream.get().copied()
    }

    /// Leaves the connection's unacknowledged stanzas to its client, and acknowledges no more.
    pub fn fence(&self) {
        self.fence.set();
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.covers(u64::MAX)
    }

    /// Fences only the deliveries with these origin numbers, in ascending order. It works once.
    pub fn fence_ranges(&self, ranges: impl Iterator<Item = Range<u64>>) {
        self.fence.set_ranges(ranges.collect());
    }

    /// Must precede the acknowledgement of the connection's deliveries that are numbered below
    /// `end`. False if the connection is fenced, and must not get it.
    pub(crate) fn acknowledge_input(&self, end: u64) -> bool {
        self.fence.advance(end)
    }

    /// The component has asked to join a room outside the cluster.
    pub fn note_room_join(&self) {
        self.server_state.lock().note_join();
    }

    /// Call it after each change of the uplinks of the component's domain (contract U6).
    pub fn observe_uplinks(&self, uplinks: &UplinkEpochs) {
        let must_reset = self.server_state.lock().update(uplinks);
        if must_reset {
            self.reset(GAP_TEXT);
        }
    }

    /// Takes the `rooms` attribute of a client's `<enable/>` or `<resume/>`.
    pub(crate) fn restore_rooms(&self, rooms: &str, runs_command: bool) {
        self.server_state.lock().restore(rooms, runs_command);
    }

    /// The elements that tell the client what has changed since the last call.
    pub(crate) fn take_server_news(&self) -> String {
        self.server_state.lock().take_news()
    }

    pub(crate) fn account(&self) -> &Arc<OutboxAccount> {
        &self.account
    }

    /// The connection's traffic counters.
    #[must_use]
    pub fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Whether the component's host has owed a TCP acknowledgement for more than about a second, or
    /// the connector that runs it has stopped sending heartbeats. A component that only reads slowly,
    /// or that is not written to, is not silent.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed) || self.meter.is_connector_silent()
    }

    pub(crate) fn set_silent(&self, is_silent: bool) {
        self.silent.store(is_silent, Ordering::Relaxed);
    }

    /// Whether the connection's reader does anything but wait for input. Replies may be unread
    /// then, so that time does not count as the peer's silence (contract B6, U7).
    pub(crate) fn is_reader_busy(&self) -> bool {
        self.reader_busy.load(Ordering::Relaxed)
    }

    pub(crate) fn set_reader_busy(&self, is_busy: bool) {
        self.reader_busy.store(is_busy, Ordering::Relaxed);
    }
}

/// Why an outbox was closed, which ends its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// An operator requested the disconnect.
    Disconnected,
    /// The connection ended by itself: the component left, broke the stream or was lost.
    Ended,
    /// Another connection took the name over (contract S8, `kick_old`).
    Replaced,
    /// The secret, certificate or listener that the connection relied on is gone (contract A4).
    Reset,
    /// The node is shutting down (contract S12).
    SystemShutdown,
}

impl CloseReason {
    /// The stream error to send before `</stream:stream>`, if any.
    pub(crate) fn stream_error(self) -> Option<StreamError> {
        let (condition, text) = match self {
            Self::Disconnected => (
                StreamCondition::PolicyViolation,
                "Disconnected by an operator",
            ),
            Self::Ended => return None,
            Self::Replaced => (StreamCondition::Conflict, "Replaced by new connection"),
            Self::Reset => (
                StreamCondition::Reset,
                "The configuration of this listener has changed, please connect again",
            ),
            Self::SystemShutdown => (
                StreamCondition::SystemShutdown,
                "This node is shutting down, please connect again",
            ),
        };
        Some(StreamError::new(condition, text))
    }
}
