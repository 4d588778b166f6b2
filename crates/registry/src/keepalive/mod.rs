//! The one rule by which an HTTP/2 connection is alive: it carries bytes.
//!
//! The round trip of a ping cannot decide that, because a ping waits behind all that is buffered.
//! Instead, a [`Watchdog`] below TLS ends a connection that is silent. Pings make an idle peer
//! speak, and [`Heartbeats`] tell a sender whose ping is stuck that its receiver still runs.

mod heartbeats;
mod watchdog;

use std::time::Duration;

use tonic::transport::Endpoint;

pub use self::heartbeats::Heartbeats;
pub use self::watchdog::{SocketState, Watchdog};

/// How long a connection between nodes is idle before it sends a ping.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection between nodes may be silent. After packet loss or a reboot, a longer wait
/// for TCP's backoff would delay the return of a quorum.
pub const PEER_SILENCE: Duration = Duration::from_secs(4);
/// The value for hyper's ping timeout, which cannot be turned off.
pub const NO_PING_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Makes the connections of `endpoint` ping their peer when they are idle.
#[must_use]
pub fn with_pings(endpoint: Endpoint) -> Endpoint {
    endpoint
        .http2_keep_alive_interval(PEER_PING_INTERVAL)
        .keep_alive_timeout(NO_PING_TIMEOUT)
        .keep_alive_while_idle(true)
}
