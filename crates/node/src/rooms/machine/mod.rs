//! The rules of contract J, as a state machine without I/O. Stanzas, views and the time are inputs, and
//! the caller takes the [`Output`].
//!
//! | Rule | File |
//! |---|---|
//! | J1, the record follows the traffic | `traffic.rs`, `requests.rs` |
//! | J2, which stream gets a join | `service.rs` |
//! | J2, leaves for a stream that resumes | `leaves.rs` |
//! | J2, J3 and J5, questions, replays and crashes | `takeover.rs` |
//! | J4, waiting stanzas | `stream.rs`, `waiting.rs` |
//! | J6, session checks | `doubt.rs` |

mod context;
mod doubt;
mod leaves;
mod requests;
mod service;
mod state;
mod stream;
mod takeover;
#[cfg(test)]
mod tests;
mod traffic;
mod waiting;

pub(crate) use self::context::{Output, Recipient};
pub(crate) use self::state::Rooms;
pub(crate) use self::waiting::Wait;
