//! What keeps those who connect from harming others, on any port of the program (contract G): nothing
//! here knows XMPP.
//!
//! - `crowd`: strangers make room for each other; `refusal_delays`: whoever fails often waits longer;
//!   `source_network`: who counts as one source
//! - `fair_share`: connections that cause much work wait for each other
//! - `log_limit`, `printable`, `secret`: what a log may hold

mod crowd;
mod fair_share;
mod log_limit;
mod printable;
mod refusal_delays;
mod secret;
mod source_network;
pub(crate) mod text_file;

pub use crowd::{Crowd, Guest, Source};
pub(crate) use fair_share::{FairShare, is_turn_over};
pub use log_limit::LogLimit;
pub(crate) use printable::Printable;
pub(crate) use refusal_delays::RefusalDelays;
pub use secret::Secret;
pub use source_network::SourceNetwork;
