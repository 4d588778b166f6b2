//! The latest addresses of the host names that a process dials.
//!
//! A lookup outlives the caller that started it, and only a name's first is awaited in full. A slow
//! or dead name server therefore delays a first connection, and no later one.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Callers share the outcome of a lookup for this long.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(250);
/// The previous outcome is used once a lookup has taken this long.
const LOOKUP_GRACE: Duration = Duration::from_millis(100);
/// A joining node can name any address, so the oldest name gives way.
const MAX_NAMES: usize = 1024;

/// The state of each `host:port`.
#[derive(Debug, Default)]
pub struct NameCache(Mutex<BTreeMap<String, watch::Sender<NameState>>>);

#[derive(Debug)]
struct NameState {
    /// The last addresses that were found. Without any, the last error. `None` before the first.
    outcome: Option<io::Result<Vec<SocketAddr>>>,
    /// The address that has accepted a connection last.
    accepted: Option<SocketAddr>,
    is_failing: bool,
    is_pending: bool,
    /// When the pending lookup started, or else when the last one ended.
    since: Instant,
}

/// A lookup that has yet to report its outcome.
#[derive(Debug)]
pub(super) struct PendingLookup {
    pub(super) name: String,
    state: watch::Sender<NameState>,
}

impl NameCache {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// The addresses of `name`. Calls `start` if a lookup is due.
    pub(super) async fn resolve(
        &self,
        name: &str,
        start: impl FnOnce(PendingLookup),
    ) -> io::Result<Vec<SocketAddr>> {
        let state = self.entry(name);
        let mut changes = state.subscribe();
        let is_due = state.send_if_modified(|state| {
            let is_old = state.outcome.is_none() || state.since.elapsed() >= LOOKUP_INTERVAL;
            let is_due = is_old && !state.is_pending;
            if is_due {
                (state.is_pending, state.since) = (true, Instant::now());
            }
            is_due
        });
        if is_due {
            let name = name.to_owned();
            start(PendingLookup { name, state });
        }
        let grace_ends = changes.borrow().since + LOOKUP_GRACE;
        if Instant::now() < grace_ends {
            drop(timeout_at(grace_ends, changes.wait_for(|state| !state.is_pending)).await);
        }
        let state = changes.wait_for(|state| state.outcome.is_some()).await;
        match &state.map_err(io::Error::other)?.outcome {
            Some(Ok(addresses)) => Ok(addresses.clone()),
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Err(ErrorKind::Interrupted.into()),
        }
    }

    /// The address of `name` that has accepted a connection last.
    pub(super) fn accepted(&self, name: &str) -> Option<SocketAddr> {
        self.0.lock().get(name)?.borrow().accepted
    }

    pub(super) fn set_accepted(&self, name: &str, address: SocketAddr) {
        if let Some(state) = self.0.lock().get(name) {
            state.send_modify(|state| state.accepted = Some(address));
        }
    }

    fn entry(&self, name: &str) -> watch::Sender<NameState> {
        let mut names = self.0.lock();
        if names.len() >= MAX_NAMES && !names.contains_key(name) {
            let oldest = names.values().map(|state| state.borrow().since).min();
            names.retain(|_, state| Some(state.borrow().since) != oldest);
        }
        let unknown = || {
            watch::Sender::new(NameState {
                outcome: None,
                accepted: None,
                is_failing: false,
                is_pending: false,
                since: Instant::now(),
            })
        };
        names.entry(name.to_owned()).or_insert_with(unknown).clone()
    }
}

impl PendingLookup {
    /// Stores the outcome. An error does not replace addresses.
    pub(super) fn finish(&self, found: io::Result<Vec<SocketAddr>>) {
        self.state.send_modify(|state| {
            let was_failing = std::mem::replace(&mut state.is_failing, found.is_err());
            match (found, &state.outcome) {
                (Err(_), Some(Ok(_))) if was_failing => {}
                (Err(error), Some(Ok(addresses))) => tracing::warn!(
                    event = "dns_lookup_failed",
                    name = self.name, ?addresses, %error,
                    "DNS lookup failed: using the last addresses"
                ),
                (found, _) => state.outcome = Some(found),
            }
            (state.is_pending, state.since) = (false, Instant::now());
        });
    }
}
