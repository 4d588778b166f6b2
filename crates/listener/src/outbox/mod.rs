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
mod split;

pub(crate) use account::{LARGE, Loan};
pub use account::{OpenConnection, OutboxAccount, Share};
pub use close_reason::CloseReason;
pub use compactor::Compactor;
pub(crate) use ledger::{Ledger, MAX_SLICES, Revoked, Unconfirmed};
pub(crate) use queue::Sink;
pub use queue::{Delivery, Origin, Outbox, PushError, Sender};
pub use receipt::{Consignor, Portion, Progress, Receipt};
