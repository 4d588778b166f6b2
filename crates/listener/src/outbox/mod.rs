//! What waits to be written to a component.
//!
//! - `queue`: the [`Outbox`] and its entries; `delivery`: splits entries; `write_batch`: what its writer takes out
//! - `receipt`: tells who sent a delivery from afar what became of it
//! - `unacknowledged`: what a server that was written to has not acknowledged
//! - `retained`: what the peer's TCP has not acknowledged
//! - `account`: what all outboxes of a node may hold together

mod account;
mod close_reason;
mod compactor;
mod delivery;
mod queue;
mod receipt;
mod retained;
mod unacknowledged;
mod write_batch;

pub use account::OutboxAccount;
pub(crate) use account::Share;
pub use close_reason::CloseReason;
pub use compactor::Compactor;
pub(crate) use queue::Sink;
pub use queue::{Delivery, Origin, Outbox, PushError, Sender};
pub use receipt::{Consignor, Portion, Progress, Receipt};
pub(crate) use retained::Retained;
pub(crate) use unacknowledged::Unacknowledged;
pub(crate) use write_batch::{MAX_SLICES, Revoked, Unwritten, WriteBatch};
