//! Released names that have a successor.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_util::sync::WaitForCancellationFuture;

use crate::tls::{Identity, ServerProof, Validity};
use crate::{
    BlockReason, BlockedGuard, Claim, ConnectionLimiter, ConnectionPermit, Counts, DeliveryPart,
    Dial, DialError, HostHandshake, InboundSession, LimiterKey, Listener, Meter, OutboxAccount,
    Probes, Receipt, ReceiptSink, RegexpError, SourceNetwork, Stanza, StreamTimings, Tree, Verdict,
    may_bounce, verify_dialback,
};

/// Why a glob pattern is invalid.
#[deprecated(note = "use `RegexpError`")]
pub type GlobError = RegexpError;

/// Traffic counters of one connection.
#[deprecated(
    note = "use `Counts`; `stanzas()` and `bytes()` are now `stanzas_out` and `bytes_out`"
)]
pub type OutboxCounters = Counts;

/// The former name of [`ConnectionLimiter`].
#[deprecated(note = "use `ConnectionLimiter`")]
pub type Crowd<S = SourceNetwork> = ConnectionLimiter<S>;

/// The former name of [`ConnectionPermit`].
#[deprecated(note = "use `ConnectionPermit`")]
pub type Guest<S = SourceNetwork> = ConnectionPermit<S>;

/// The former name of [`DeliveryPart`].
#[deprecated(note = "use `DeliveryPart`")]
pub type Portion = DeliveryPart;

/// The former name of [`BlockedGuard`].
#[deprecated(note = "use `BlockedGuard`")]
pub type HeldUp = BlockedGuard;

/// The former name of [`InboundSession`].
#[deprecated(note = "use `InboundSession`")]
pub type Visit = InboundSession;

/// The former name of [`HostHandshake`].
#[deprecated(note = "use `HostHandshake`")]
pub type Joining = HostHandshake;

/// The former name of [`StreamTimings`].
#[deprecated(note = "use `StreamTimings`")]
pub type Pace = StreamTimings;

/// The former name of [`may_bounce`].
#[deprecated(note = "use `may_bounce`")]
#[must_use]
pub fn may_be_answered(buffer: &[u8], stanza: &Stanza) -> bool {
    may_bounce(buffer, stanza)
}

/// The former name of [`verify_dialback`].
#[deprecated(note = "use `verify_dialback`")]
pub async fn ask(socket: TcpStream, dial: &Dial, claim: Claim) -> Result<Verdict, DialError> {
    verify_dialback(socket, dial, claim).await
}

impl ConnectionLimiter {
    /// The former name of [`Self::with_spare`].
    #[deprecated(note = "use `with_spare`")]
    #[must_use]
    pub fn sharing(
        purpose: &'static str,
        max: usize,
        spare: &Arc<Semaphore>,
        bound: usize,
    ) -> Arc<Self> {
        Self::with_spare(purpose, max, spare, bound)
    }
}

impl<S: LimiterKey> ConnectionLimiter<S> {
    /// The former name of [`Self::keyed`].
    #[deprecated(note = "use `keyed`")]
    #[must_use]
    pub fn of(purpose: &'static str, max: usize) -> Arc<Self> {
        Self::keyed(purpose, max)
    }
}

impl<S: LimiterKey> ConnectionPermit<S> {
    /// The former name of [`Self::evicted`].
    #[deprecated(note = "use `evicted`")]
    pub fn sent_away(&self) -> WaitForCancellationFuture<'_> {
        self.evicted()
    }

    /// The former name of [`Self::set_source`].
    #[deprecated(note = "use `set_source`")]
    pub fn comes_from(&self, source: impl Into<S>) {
        self.set_source(source);
    }

    /// The former name of [`Self::transfer_to`].
    #[deprecated(note = "use `transfer_to`")]
    pub fn join(&self, limiter: &Arc<ConnectionLimiter<S>>) {
        self.transfer_to(limiter);
    }
}

impl Identity {
    /// The former name of [`Self::key_warning`].
    #[deprecated(note = "use `key_warning`")]
    #[must_use]
    pub fn concern(&self) -> Option<String> {
        self.key_warning()
    }
}

impl Listener {
    /// The former name of [`Self::with_budget`].
    #[deprecated(note = "use `with_budget`")]
    #[must_use]
    pub fn within(self, budget: Arc<Semaphore>) -> Self {
        self.with_budget(budget)
    }

    /// The former name of [`Self::with_unauthenticated_limiter`].
    #[deprecated(note = "use `with_unauthenticated_limiter`")]
    #[must_use]
    pub fn beside(self, limiter: Arc<ConnectionLimiter>) -> Self {
        self.with_unauthenticated_limiter(limiter)
    }

    /// The former name of [`Self::with_server_limiter`].
    #[deprecated(note = "use `with_server_limiter`")]
    #[must_use]
    pub fn knowing(self, limiter: Arc<ConnectionLimiter>) -> Self {
        self.with_server_limiter(limiter)
    }

    /// The former name of [`Self::with_outbox_account`].
    #[deprecated(note = "use `with_outbox_account`")]
    #[must_use]
    pub fn accounted(self, account: Arc<OutboxAccount>) -> Self {
        self.with_outbox_account(account)
    }
}

impl Meter {
    /// The former name of [`Self::mark_blocked`].
    #[deprecated(note = "use `mark_blocked`")]
    #[must_use]
    pub fn hold_up(self: &Arc<Self>, reason: BlockReason) -> BlockedGuard {
        self.mark_blocked(reason)
    }

    /// The former name of [`Self::block_reason`].
    #[deprecated(note = "use `block_reason`")]
    #[must_use]
    pub fn holdup(&self) -> Option<BlockReason> {
        self.block_reason()
    }
}

impl Probes {
    /// The former name of [`Self::has_replied`].
    #[deprecated(note = "use `has_replied`")]
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.has_replied()
    }
}

impl Receipt {
    /// The former name of [`Self::sink`].
    #[deprecated(note = "use `sink`")]
    #[must_use]
    pub fn consignor(&self) -> Option<&Arc<dyn ReceiptSink>> {
        self.sink()
    }
}

impl ServerProof {
    /// The former name of [`Self::empty`].
    #[deprecated(note = "use `empty`")]
    #[must_use]
    pub const fn nobody() -> Self {
        Self::empty()
    }
}

impl Tree {
    /// The former name of [`Self::error_summary`].
    #[deprecated(note = "use `error_summary`")]
    #[must_use]
    pub fn error_words(&self) -> String {
        self.error_summary()
    }
}

impl Validity {
    /// The former name of [`Self::warning`].
    #[deprecated(note = "use `warning`")]
    #[must_use]
    pub fn concern(self, now: UnixTime, soon: Duration) -> Option<String> {
        self.warning(now, soon)
    }
}
