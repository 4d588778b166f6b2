//! What keeps those who connect from harming others, on any port of the program (contract G): nothing
//! here knows XMPP.
//!
//! - `crowd`: strangers make room for each other; `refusal_delays`: whoever fails often waits longer;
//!   `source_network`: who counts as one source
//! - `fair_share`: connections that cause much work wait for each other
//! - `log_limit`, `printable`, `secret`: what a log may hold

mod fair_share;
mod limiter;
mod log_limit;
mod refusal_delays;
mod secret;
mod source_network;

pub(crate) use fair_share::{FairShare, is_turn_over};
pub use limiter::{Crowd, Guest, Source};
pub use log_limit::LogLimit;
pub(crate) use log_limit::Printable;
pub(crate) use refusal_delays::RefusalDelays;
pub use secret::Secret;
pub use source_network::SourceNetwork;
