//! Resource limits that keep one client from harming others, on any port (contract G).
//!
//! Owns connection limits (`limiter`), CPU sharing (`fair_share`), delays after failed handshakes
//! (`refusal_delays`), and what logs may contain (`log_limit`, `secret`). Calls no other module and
//! knows nothing of XMPP. Start at [`ConnectionLimiter`] in `limiter.rs`.

mod fair_share;
mod limiter;
mod log_limit;
mod refusal_delays;
mod secret;
mod source_network;

pub(crate) use fair_share::{FairShare, is_turn_over};
pub use limiter::{ConnectionLimiter, ConnectionPermit, LimiterKey};
pub use log_limit::LogLimit;
pub(crate) use log_limit::Printable;
pub(crate) use refusal_delays::RefusalDelays;
pub use secret::{Secret, decode_text};
pub use source_network::SourceNetwork;
