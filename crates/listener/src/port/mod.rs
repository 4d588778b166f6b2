//! The door: a port that accepts connections, whatever is spoken on them.
//!
//! - `listener`: the port as a whole; `shared`: what its connections have in common
//! - `acceptor`: accepts, always; `places`: who may come in, and who waits; `sockets`: their options
//! - `proxy_protocol`, `proxy_source`: who connects through a load balancer
//! - `handle`, `stop`: to change and to end a listener that serves
//! - `metrics`, `peer_log`: what it counts, and what operators are told

mod acceptor;
mod listener;
mod metrics;
mod peer_log;
pub(crate) mod proxy_protocol;
pub(crate) mod proxy_source;
mod slots;
pub(crate) mod sockets;

pub use acceptor::accept;
pub(crate) use acceptor::{Accepted, Port, Stop};
pub use listener::{BindError, Listener, ListenerHandle, ReloadError};
pub(crate) use metrics::Gauge;
pub use metrics::ListenerMetrics;
pub(crate) use peer_log::{Event, EventKind};
pub(crate) use proxy_protocol::ProxyFault;
pub(crate) use proxy_source::SourceError;
pub(crate) use slots::{Negotiating, Place};
