//! XEP-0114 as the server: components connect, prove their secret, and send and receive stanzas.
//!
//! - `listener`: a port for components; `connection`: the tasks of one of them
//! - `stream`: its stream as a state machine, without I/O; `handshake`, `authenticated`: its secret
//! - `registrar`, `router`: what the program does for the listener; `return_undelivered`: what it gets back

mod connection;
mod registrar;
mod resumption;
mod router;
mod stream;

pub(crate) use connection::{PingKey, PingReply};
pub use registrar::{ConnectionId, Permit, RegisterError, RegisterRequest, Registrar, Supervision};
pub(crate) use resumption::RS;
pub use resumption::{Admission, Arrival, ResumeToken, Resumption, Suspension};
pub use router::{RouteSession, Router};
pub(crate) use router::{bounce_unacknowledged, return_undelivered};
pub(crate) use stream::HANDSHAKE;
pub use stream::Stream;
