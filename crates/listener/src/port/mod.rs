//! The door: a port that accepts connections, whatever is spoken on them.
//!
//! - `listener`: the port as a whole; `shared`: what its connections have in common
//! - `acceptor`: accepts, always; `places`: who may come in, and who waits; `sockets`: their options
//! - `proxy_protocol`, `proxy_source`: who connects through a load balancer
//! - `handle`, `stop`: to change and to end a listener that serves
//! - `metrics`, `peer_log`: what it counts, and what operators are told

mod acceptor;
mod bind_error;
mod handle;
mod listener;
mod metrics;
mod peer_log;
mod places;
pub(crate) mod proxy_protocol;
pub(crate) mod proxy_source;
mod shared;
pub(crate) mod sockets;
mod stop;

pub(crate) use acceptor::Accepted;
pub use acceptor::accept;
pub use bind_error::BindError;
pub use handle::{ListenerHandle, ReloadError};
pub use listener::Listener;
pub(crate) use metrics::Gauge;
pub use metrics::ListenerMetrics;
pub(crate) use peer_log::{Event, EventKind};
pub(crate) use places::{Negotiating, Place};
pub(crate) use proxy_protocol::ProxyFault;
pub(crate) use proxy_source::SourceError;
pub(crate) use shared::Port;
pub(crate) use stop::Stop;
